//! Deferred writes: a strong namespace accepts work without its quorum.

use std::collections::{BTreeMap, VecDeque};

use duet_proto::{
    Action, ActionResult, BatchResult, Error, NodeId, Op, Outcome, TypedAction,
    deferred::{DeferredWrite, OutboxRequest, Ticket},
};
use futures::future::join_all;

use crate::{Batch, ClientError, Namespace};

/// The number of writes that one request lists.
const PAGE: u32 = 1000;

/// The result of [`Batch::run_or_defer`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use = "a deferred write has not run yet, and may be refused"]
pub enum Submitted {
    /// The batch has run, as with [`Batch::run`].
    Committed(BatchResult),
    /// One node has synced the batch. When it has a quorum again, the batch runs once, or is [listed](Namespace::deferred) as refused.
    Deferred(Ticket),
}

impl Batch {
    /// Runs the batch. If a strong namespace has no quorum and [allows](crate::SettingsChange::deferred) it, one node stores the batch instead.
    ///
    /// ```no_run
    /// # async fn example(stock: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
    /// use duet_client::{Check, Element, Submitted};
    ///
    /// let in_stock = [(Element::counter("tea"), Check::AtLeast(2))];
    /// match stock.batch().when_elements(in_stock, |then| then.add("tea", -2), |none| none).run_or_defer().await? {
    ///     Submitted::Committed(result) => println!("{result:?}"),
    ///     Submitted::Deferred(ticket) => println!("the sale {ticket} will be booked or refused"),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Batch::run`]. `Unsupported` for a lease, the delete of a range, or a change that runs if a condition fails, also with a quorum.
    /// `CompareFailed` if the batch would be deferred, but a condition fails on the data that the node has.
    pub async fn run_or_defer(self) -> Result<Submitted, ClientError> {
        let (namespace, op) = self.into_op();
        match namespace.handle.run_or_defer(op).await?.outcome {
            Outcome::Batch(result) => Ok(Submitted::Committed(result)),
            Outcome::Deferred(ticket) => Ok(Submitted::Deferred(ticket)),
            other => Err(namespace.unexpected(&other)),
        }
    }
}

/// The deferred writes of a namespace that wait or were refused, in the order of their tickets.
#[derive(Debug)]
pub struct DeferredWrites {
    namespace: Namespace,
    only_refused: bool,
    from: Ticket,
    /// The nodes that have more writes, each with the next number. `None` before the first request.
    rest: Option<VecDeque<Ticket>>,
    fetched: VecDeque<DeferredWrite>,
    silent: BTreeMap<NodeId, ClientError>,
}

impl DeferredWrites {
    /// Leaves out the writes that wait.
    #[must_use]
    pub fn only_refused(self) -> DeferredWrites {
        DeferredWrites { only_refused: true, ..self }
    }

    /// Leaves out the writes before a ticket.
    #[must_use]
    pub fn from(self, from: Ticket) -> DeferredWrites {
        DeferredWrites { from, ..self }
    }

    /// Returns the next write, or `None` at the end. Check [`DeferredWrites::silent`] then.
    pub async fn next(&mut self) -> Option<Result<DeferredWrite, ClientError>> {
        while self.fetched.is_empty() {
            match self.fetch().await {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => return Some(Err(error)),
            }
        }
        self.fetched.pop_front().map(Ok)
    }

    /// Returns all remaining writes.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn all(&mut self) -> Result<Vec<DeferredWrite>, ClientError> {
        let mut all = Vec::new();
        while let Some(write) = self.next().await {
            all.push(write?);
        }
        Ok(all)
    }

    /// Returns the nodes that have not answered, each with the reason. Their writes are missing from the list.
    #[must_use]
    pub fn silent(&self) -> &BTreeMap<NodeId, ClientError> {
        &self.silent
    }

    /// Fetches a page. Returns `false` if none is left.
    async fn fetch(&mut self) -> Result<bool, ClientError> {
        let Some(rest) = &mut self.rest else {
            self.rest = Some(self.find_outboxes().await?);
            return Ok(true);
        };
        let Some(next) = rest.front_mut() else { return Ok(false) };
        let request = OutboxRequest::List { from: next.number, limit: PAGE, only_refused: self.only_refused };
        let page = self.namespace.handle.outbox(next.node, request).await?;
        match page.next {
            Some(number) => next.number = number,
            None => drop(rest.pop_front()),
        }
        self.fetched = page.writes.into();
        Ok(true)
    }

    /// Asks all nodes at once whether they have writes. An outbox outlives the replica of its node.
    async fn find_outboxes(&mut self) -> Result<VecDeque<Ticket>, ClientError> {
        let cluster = &self.namespace.handle.cluster;
        let topology = cluster.topology().await?;
        let started = topology.nodes.iter().filter(|node| node.boot.0 > 0 && node.id >= self.from.node);
        let firsts = Vec::from_iter(started.map(|node| self.from.max(Ticket { node: node.id, number: 0 })));

        let brief = self.namespace.timeout(cluster.options().status_patience);
        let probe = |first: &Ticket| {
            let request = OutboxRequest::List { from: first.number, limit: 1, only_refused: self.only_refused };
            brief.handle.outbox(first.node, request)
        };
        let answers = join_all(firsts.iter().map(probe)).await;
        let mut outboxes = VecDeque::new();
        for (first, answer) in firsts.into_iter().zip(answers) {
            match answer {
                Ok(page) if page.writes.is_empty() && page.next.is_none() => {}
                Ok(_) => outboxes.push_back(first),
                Err(error) if error.cluster().is_some() && error.class() == crate::Class::Caller => {
                    return Err(error);
                }
                Err(error) => drop(self.silent.insert(first.node, error)),
            }
        }
        Ok(outboxes)
    }
}

/// Returns the batch of a write, with an id for each addition.
fn repeatable(write: &DeferredWrite) -> Op {
    let mut intent = write.intent.clone();
    for (at, change) in intent.changes.iter_mut().enumerate() {
        if let Action::Typed(TypedAction::Add(element, amount)) = change {
            let id = format!("deferred/{}/{}/{at}", write.ticket, write.deferred_ms);
            *change = Action::Typed(TypedAction::addition(element.clone(), *amount, Some(id.into())));
        }
    }
    intent.to_op()
}

impl Namespace {
    /// Returns a handle that reads one node's copy together with the writes that wait there. It reads single keys and elements.
    /// A value that a waiting write has changed has no version yet.
    #[must_use]
    pub fn with_deferred(&self) -> Namespace {
        let mut handle = self.handle.clone();
        handle.with_deferred = true;
        handle.into()
    }

    /// Returns the deferred writes on all nodes, as far as the client may read their keys. The namespace need not exist any more.
    #[must_use]
    pub fn deferred(&self) -> DeferredWrites {
        DeferredWrites {
            namespace: self.clone(),
            only_refused: false,
            from: Ticket { node: NodeId(0), number: 0 },
            rest: None,
            fetched: VecDeque::new(),
            silent: BTreeMap::new(),
        }
    }

    /// Returns the write of a ticket, or `None` if it has run or was dismissed.
    ///
    /// # Errors
    /// [`ClientError`], also if the node of the ticket does not answer. `Denied` if the client may not read the keys of the write.
    pub async fn deferred_write(&self, ticket: Ticket) -> Result<Option<DeferredWrite>, ClientError> {
        Ok(self.handle.outbox(ticket.node, OutboxRequest::Find(ticket.number)).await?.writes.pop())
    }

    /// Runs a refused write as an ordinary one of this client, and dismisses it. It replaces the present values, and its TTLs begin now.
    /// Its additions count once, also if several clients run it within an hour.
    ///
    /// # Errors
    /// As [`Batch::run`]. `CompareFailed` if a condition of the write does not hold, and `InvalidRequest` if the write still waits.
    pub async fn run_again(&self, write: &DeferredWrite) -> Result<BatchResult, ClientError> {
        let ticket = write.ticket;
        // This also shows that its node answers.
        let present = self.deferred_write(ticket).await?;
        let Some(refused) = present.as_ref().filter(|present| present.refusal.is_some()) else {
            let state = if present.is_some() { "still waits" } else { "has run, or was dismissed" };
            return Err(Error::InvalidRequest { why: format!("the write {ticket} {state}") }.into());
        };
        let result = match self.call(repeatable(refused)).await? {
            Outcome::Batch(result) => result,
            other => return Err(self.unexpected(&other)),
        };
        if let Some(ActionResult::If { held: false }) = result.results.first() {
            return Err(Error::CompareFailed { found: None }.into());
        }
        match self.dismiss_deferred(ticket).await {
            Ok(()) => Ok(result),
            Err(error) => {
                let why = format!("the write has run, but may still be listed; dismiss {ticket}: {error}");
                Err(Error::OutcomeUnknown { why }.into())
            }
        }
    }

    /// Deletes a refused write from the list, if it is there. It needs the permissions that the write needs.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` if the write still waits.
    pub async fn dismiss_deferred(&self, ticket: Ticket) -> Result<(), ClientError> {
        self.handle.outbox(ticket.node, OutboxRequest::Dismiss(ticket.number)).await.map(drop)
    }
}
