//! Deferred writes: a strong namespace accepts work without its quorum.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    time::Duration,
};

use duet_proto::{
    Action, ActionResult, BatchResult, Condition, Error, NodeId, Op, Outcome, RequestOptions, TypedAction,
    deferred::{DeferredWrite, Fate, OutboxPage, OutboxRequest, Ticket},
    limits,
    sites::{self, Series},
};
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use crate::{Batch, ClientError, Namespace};

/// The number of writes that one request lists.
const PAGE: u32 = 1000;
/// The pause between two looks for news.
const LOOK: Duration = Duration::from_millis(250);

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
    /// As [`Batch::run`]. `Unsupported` for a lease or the delete of a range, also with a quorum. `CompareFailed` if the batch would
    /// be deferred, but a condition fails on the data that the node has, and the batch has no changes for that case.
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
    /// The first numbers of single nodes.
    starts: BTreeMap<NodeId, u64>,
    /// The next tickets, each with the node to ask for it. `None` before the first request.
    rest: Option<VecDeque<(Ticket, NodeId)>>,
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

    /// Returns the nodes that have not answered, each with the reason. Their waiting writes are missing from the list.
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
        let Some((next, asked)) = rest.front_mut() else { return Ok(false) };
        let request = OutboxRequest::List { from: next.number, limit: PAGE, only_refused: self.only_refused };
        let page = self.namespace.handle.outbox(*asked, next.node, request).await?;
        match page.next {
            Some(number) => next.number = number,
            None => drop(rest.pop_front()),
        }
        self.fetched = page.writes.into();
        Ok(true)
    }

    /// Asks all nodes at once whether they have writes. An outbox outlives the replica of its node.
    async fn find_outboxes(&mut self) -> Result<VecDeque<(Ticket, NodeId)>, ClientError> {
        let cluster = &self.namespace.handle.cluster;
        let topology = cluster.topology().await?;
        let first =
            |node: NodeId| self.from.max(Ticket { node, number: self.starts.get(&node).copied().unwrap_or(0) });
        let started = Vec::from_iter(topology.nodes.iter().filter(|node| node.boot.0 > 0).map(|node| node.id));

        let brief = self.namespace.timeout(cluster.options().status_patience);
        let probe = async |node: NodeId| {
            let request = OutboxRequest::List { from: first(node).number, limit: 1, only_refused: self.only_refused };
            brief.handle.outbox(node, node, request).await
        };
        let answers = join_all(started.iter().copied().map(probe)).await;
        let mut outboxes = BTreeMap::new();
        let mut answering = BTreeSet::new();
        let mut silent = BTreeMap::new();
        for (node, answer) in started.into_iter().zip(answers) {
            match answer {
                Ok(page) => {
                    answering.insert(node);
                    outboxes.extend((!page.writes.is_empty() || page.next.is_some()).then_some((node, node)));
                }
                Err(error) if error.cluster().is_some() && error.class() == crate::Class::Caller => {
                    return Err(error);
                }
                Err(error) => drop(silent.insert(node, error)),
            }
        }

        // The replicas have the refusals of nodes that are silent or lost.
        let members = topology
            .namespaces
            .iter()
            .filter(|info| info.name == *self.namespace.name())
            .flat_map(|info| &info.members);
        if let Some(member) = members.copied().find(|member| answering.contains(member))
            && let Ok(page) = brief.handle.outbox(member, member, OutboxRequest::Owners).await
        {
            outboxes.extend(
                page.summary.owners.into_iter().filter(|node| !answering.contains(node)).map(|node| (node, member)),
            );
        }

        silent.retain(|node, _| *node >= self.from.node);
        let outboxes =
            outboxes.split_off(&self.from.node).into_iter().map(|(node, asked)| (first(node), asked)).collect();
        self.silent = silent;
        Ok(outboxes)
    }
}

/// The refused writes of a namespace: first those that are listed, and then each new one.
#[derive(Debug)]
pub struct Refusals {
    listed: DeferredWrites,
    /// The last refusal of each node that was returned.
    seen: BTreeMap<NodeId, u64>,
}

impl Refusals {
    /// Leaves out the refusals of a node up to a ticket. A node refuses its writes in the order of their tickets.
    #[must_use]
    pub fn after(mut self, ticket: Ticket) -> Refusals {
        self.seen.insert(ticket.node, ticket.number);
        self.look_again();
        self
    }

    /// Waits for the next refusal. It is safe to cancel, and outlasts outages.
    ///
    /// # Errors
    /// [`ClientError`], unless a retry may help.
    pub async fn next(&mut self) -> Result<DeferredWrite, ClientError> {
        loop {
            match self.listed.next().await {
                Some(Ok(write)) => {
                    self.seen.insert(write.ticket.node, write.ticket.number);
                    return Ok(write);
                }
                Some(Err(error)) if error.class() != crate::Class::Retry => return Err(error),
                _ => {
                    self.look_again();
                    sleep(LOOK).await;
                }
            }
        }
    }

    /// Returns a refusal that is at hand without a request.
    pub fn try_next(&mut self) -> Option<DeferredWrite> {
        let write = self.listed.fetched.pop_front()?;
        self.seen.insert(write.ticket.node, write.ticket.number);
        Some(write)
    }

    fn look_again(&mut self) {
        self.listed.starts = self.seen.iter().map(|(node, number)| (*node, number.saturating_add(1))).collect();
        self.listed.rest = None;
    }
}

/// Returns the batch of a write, with an id for each addition, which is known for `kept_ms`.
fn repeatable(write: &DeferredWrite, conditions: &[Condition], kept_ms: u64) -> Op {
    let mut intent = write.intent.clone();
    intent.otherwise.clear();
    intent.conditions.extend_from_slice(conditions);
    // The write of a site has another node in its ticket at the centre.
    let is_of_site = Series::of(write.ticket.number) > Series::default();
    let ticket = if is_of_site { Ticket { node: NodeId(0), ..write.ticket } } else { write.ticket };
    for (at, change) in intent.changes.iter_mut().enumerate() {
        if let Action::Typed(TypedAction::Add(element, amount)) = change {
            let id = format!("deferred/{ticket}/{}/{at}", write.deferred_ms);
            *change = Action::Typed(TypedAction::addition(element.clone(), *amount, Some(id.into())));
        }
        if let Action::Typed(TypedAction::AddOnce { keep_ms, .. }) = change {
            *keep_ms = kept_ms;
        }
    }
    intent.to_op()
}

impl Namespace {
    /// Returns a handle that reads one node's copy together with the writes that wait there. That holds for lists, watches and
    /// mirrors, too. A value that a waiting write has changed has no version yet.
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
            starts: BTreeMap::new(),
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
        Ok(self.find_listed(ticket).await?.writes.pop())
    }

    /// Returns a page with the write of a ticket, if it is listed. At the centre, no site can be asked.
    async fn find_listed(&self, ticket: Ticket) -> Result<OutboxPage, ClientError> {
        if sites::is_site(ticket.node)
            && let Some(Ok(page)) = self.ask_replicas(ticket.node, OutboxRequest::Find(ticket.number)).await
        {
            return Ok(page);
        }
        self.find_fate(ticket).await
    }

    /// Returns what has become of a ticket, or `None` if its node has given out no such ticket.
    ///
    /// # Errors
    /// As [`Namespace::deferred_write`]. If the node of the ticket is silent or lost, only a refusal can be told.
    pub async fn fate(&self, ticket: Ticket) -> Result<Option<Fate>, ClientError> {
        Ok(self.find_fate(ticket).await?.into_fate())
    }

    async fn find_fate(&self, ticket: Ticket) -> Result<OutboxPage, ClientError> {
        let request = OutboxRequest::Find(ticket.number);
        match self.handle.outbox(ticket.node, ticket.node, request).await {
            Err(error) if error.class() == crate::Class::Retry || error.code() == "node_not_found" => {
                match self.ask_replicas(ticket.node, request).await {
                    Some(Ok(page)) if !page.writes.is_empty() || page.summary.was_dismissed.is_some() => Ok(page),
                    Some(Err(error)) if sites::is_site(ticket.node) => Err(error),
                    Some(Ok(_)) if sites::is_site(ticket.node) => {
                        let why = format!("{ticket} is not listed as refused; only its site knows more about it");
                        Err(Error::InvalidRequest { why }.into())
                    }
                    _ => Err(error),
                }
            }
            page => page,
        }
    }

    /// Waits until a ticket is decided, and returns its fate. After `patience`, that is [`Fate::Waiting`].
    ///
    /// # Errors
    /// As [`Namespace::fate`].
    pub async fn await_fate(&self, ticket: Ticket, patience: Duration) -> Result<Option<Fate>, ClientError> {
        let began = Instant::now();
        loop {
            let fate = self.fate(ticket).await;
            let may_change = match &fate {
                Ok(fate) => matches!(fate, Some(Fate::Waiting(_))),
                Err(error) => error.class() == crate::Class::Retry,
            };
            let left = patience.saturating_sub(began.elapsed());
            if !may_change || left.is_zero() {
                return fate;
            }
            sleep(LOOK.min(left)).await;
        }
    }

    /// Follows the refused writes of all nodes, as far as the client may read their keys.
    #[must_use]
    pub fn refusals(&self) -> Refusals {
        Refusals { listed: self.deferred().only_refused(), seen: BTreeMap::new() }
    }

    /// Asks the members for the copied refusals of another node. Returns the first answer, or else the last error.
    async fn ask_replicas(&self, of: NodeId, request: OutboxRequest) -> Option<Result<OutboxPage, ClientError>> {
        let cluster = &self.handle.cluster;
        let topology = cluster.topology().await.ok()?;
        let info = topology.namespaces.iter().find(|info| info.name == *self.name())?;
        let brief = self.timeout(cluster.options().status_patience);

        // The members at hand come first, because the others may be behind the same broken link.
        let mut members = Vec::from_iter(info.members.iter().copied().filter(|member| *member != of));
        members.sort_by_key(|member| !cluster.reaches(*member));
        let mut last = None;
        for member in members {
            match brief.handle.outbox(member, of, request).await {
                Err(error) if error.class() != crate::Class::Caller => last = Some(Err(error)),
                answer => return Some(answer),
            }
        }
        last
    }

    /// Runs a refused write as an ordinary one of this client, and dismisses it. It replaces the present values, and its TTLs begin now.
    /// If another client runs it at the same time, it counts once, and one of them gets no results.
    ///
    /// # Errors
    /// As [`Batch::run`]. `CompareFailed` if a condition of the write does not hold. `InvalidRequest` if the write still waits,
    /// or if a restore has replaced the namespace meanwhile.
    pub async fn run_again(&self, write: &DeferredWrite) -> Result<BatchResult, ClientError> {
        self.run_again_if(write, Vec::new()).await
    }

    /// The same with further conditions, such as the versions that a user has looked at. In an eventual namespace, one replica
    /// decides these.
    ///
    /// # Errors
    /// As [`Namespace::run_again`].
    pub async fn run_again_if(
        &self,
        write: &DeferredWrite,
        conditions: Vec<Condition>,
    ) -> Result<BatchResult, ClientError> {
        let ticket = write.ticket;
        // This also shows that its node answers.
        let OutboxPage { writes, summary, .. } = self.find_listed(ticket).await?;
        let Some(refused) = writes.first().filter(|present| present.refusal.is_some()) else {
            let state = if writes.is_empty() { "has run, or was dismissed" } else { "still waits" };
            return Err(Error::InvalidRequest { why: format!("the write {ticket} {state}") }.into());
        };
        // Two eventual members may both run the write, if neither has heard of the other run.
        let (kept_ms, dismissal) = match summary.namespace {
            Some(id) => (limits::LONGEST_ADDITION_ID_MS, OutboxRequest::DismissAsRun(ticket.number, id)),
            None => (limits::ADDITION_ID_MS, OutboxRequest::Dismiss(ticket.number)),
        };
        // Both steps name the namespace of the list. A restore may bring the first run back, or undo this one.
        let explain = |error| match error {
            ClientError::Cluster(Error::Compacted { .. }) => {
                let why = format!("a restore has just replaced {}; see whether it still lists {ticket}", self.name());
                Error::InvalidRequest { why }.into()
            }
            error => error,
        };

        let options = RequestOptions {
            compares_locally: refused.intent.conditions.is_empty() && !conditions.is_empty(),
            runs_again: summary.namespace.map(|_| ticket.into()),
            namespace_id: summary.namespace,
            ..RequestOptions::default()
        };
        let ran = self.handle.run_with(repeatable(refused, &conditions, kept_ms), &options).await;
        let result = match ran.map_err(explain)?.outcome {
            Outcome::Batch(result) => result,
            other => return Err(self.unexpected(&other)),
        };
        if let Some(ActionResult::If { held: false }) = result.results.first() {
            return Err(Error::CompareFailed { found: None }.into());
        }
        match self.ask_to_dismiss(ticket.node, dismissal).await {
            Ok(_) => Ok(result),
            Err(error @ ClientError::Cluster(Error::Compacted { .. })) => Err(explain(error)),
            Err(error) => {
                let why = format!("if {ticket} is still listed, run it again, which counts once: {error}");
                Err(Error::OutcomeUnknown { why }.into())
            }
        }
    }

    /// Deletes a refused write from the list, if it is there. It needs the permissions that the write needs.
    ///
    /// # Errors
    /// [`ClientError`]; `InvalidRequest` if the write still waits.
    pub async fn dismiss_deferred(&self, ticket: Ticket) -> Result<(), ClientError> {
        self.ask_to_dismiss(ticket.node, OutboxRequest::Dismiss(ticket.number)).await.map(drop)
    }

    /// Deletes the refused writes of one node from a ticket up to a number, as far as the client may. Returns how many they were.
    ///
    /// # Errors
    /// [`ClientError`].
    pub async fn dismiss_deferred_range(&self, first: Ticket, last: u64) -> Result<u64, ClientError> {
        let mut dismissed = 0;
        let mut next = Some(first.number);
        while let Some(from) = next {
            let page = self.ask_to_dismiss(first.node, OutboxRequest::DismissRange { from, to: last }).await?;
            dismissed += page.summary.dismissed;
            next = page.next;
        }
        Ok(dismissed)
    }

    async fn ask_to_dismiss(&self, of: NodeId, request: OutboxRequest) -> Result<OutboxPage, ClientError> {
        match self.handle.outbox(of, of, request).await {
            Err(error) if error.code() == "node_not_found" => {
                self.ask_replicas(of, request).await.unwrap_or(Err(error))
            }
            page => page,
        }
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{
        Element,
        deferred::{Intent, Refusal},
    };

    use super::*;

    #[test]
    fn each_addition_of_a_second_run_has_an_id_for_30_days() {
        let add = |id: Option<&'static str>| TypedAction::addition(Element::counter("tea"), -2, id.map(Into::into));
        let intent =
            Intent { changes: [None, Some("order-7")].map(add).map(Action::Typed).into(), ..Intent::default() };
        let write =
            DeferredWrite::new(Ticket { node: NodeId(3), number: 17 }, None, 5, intent, Some(Refusal::Changed));

        let op = repeatable(&write, &[], limits::LONGEST_ADDITION_ID_MS);
        let id = |action: &Action| match action {
            Action::Typed(TypedAction::AddOnce { id, keep_ms, .. }) => {
                Some((id.clone(), keep_ms / (24 * 3600 * 1000)))
            }
            _ => None,
        };
        let ids = Vec::from_iter(op.actions().iter().filter_map(id));
        assert_eq!(ids, [("deferred/3-17/5/0".into(), 30), ("order-7".into(), 30)]);
        assert_eq!(op.validate(limits::VALUE_DEFAULT), Ok(()));
    }
}
