//! The checks of a site's replay. The log trusts the replay of a node, so nothing in it may rest on the site's word.

use std::collections::BTreeMap;

use bytes::Bytes;
use duet_proto::{
    Action, Answer, Class, DataRequest, Error, NamespaceName, NodeId, Op, Outcome, Recorded, Request, Response,
    deferred::{
        DetailedPage, Form, Handling, Intent, Mark, MarkId, OutboxPage, Refusal, Replay, ReplayedWrite, Ticket,
    },
    frame, idempotency, limits,
    sites::{self, Series},
};

use super::{SiteCall, turns::Turn};

impl SiteCall<'_> {
    /// Runs a replay under the id of the site. A site without a grant may still ask for the fates of its writes.
    pub(super) async fn replay(self, request: &DataRequest, sent: &Replay) -> Result<Response, Error> {
        let name = &request.namespace;
        let is_trusted = self.service.node.router().has_planted(duet_router::Planted::SitesNameTheirMarks);
        let node = if is_trusted && sites::is_site(sent.node) { sent.node } else { sites::id_of(self.site) };
        check_order(sent)?;
        let _turn = self.take_turn(name, sent).await?;
        let mut replay =
            Replay { node, mark: MarkId::of_series(node, sent.mark.series()), writes: Vec::new(), ..*sent };

        let mut permit = None;
        if !sent.writes.is_empty() {
            // It needs any grant, and has the latest ones afterwards.
            self.enter(name, &Op::Batch { actions: Vec::new() }).await.map_err(as_overload)?.end(None);
            replay.writes = self.all_checked(name, node, sent)?;
            let changes = Op::Batch { actions: replay.changes().cloned().collect() };
            permit = Some(self.enter(name, &changes).await.map_err(as_overload)?);
        }

        let id = request.options.namespace_id.ok_or_else(|| invalid("a replay must name the id of its namespace"))?;
        let mut checked = DataRequest { tokens: request.tokens.clone(), ..replay.into_request(name.clone(), id) };
        checked.options.is_series_closed = request.options.is_series_closed;
        let result = self.at_member(name, None, &Request::Data(checked)).await;
        match (permit, &result) {
            (Some(permit), Ok(Response::Data(Answer { outcome: Outcome::Value(found), .. })))
                if !sent.copies_refusals() =>
            {
                permit.end_deferred();
                if self.service.node.router().view().settings_of(id).recorded != Recorded::Off {
                    self.record(name, sent, Mark::of(found.as_ref().map(|(_, value)| value))?);
                }
            }
            (permit, _) => permit.into_iter().for_each(|permit| permit.end(result.as_ref().err())),
        }
        result
    }

    /// Records the outcome of each write that a mark covers.
    fn record(self, name: &NamespaceName, sent: &Replay, mark: Mark) {
        let refused = BTreeMap::from_iter(mark.refused);
        for write in sent.writes.iter().filter(|write| write.number <= mark.number) {
            let outcome = refused.get(&write.number).copied().map_or("ok", Refusal::code);
            self.client.record_replay(name, &write.intent.to_op(), outcome);
        }
    }

    async fn take_turn(&self, name: &NamespaceName, replay: &Replay) -> Result<Turn<'_>, Error> {
        let node = self.service.node;
        let view = node.router().view();
        let mode = view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?.record.mode;
        // The client of a fresh write waits.
        let backlog = replay.writes.iter().filter(|write| !matches!(write.handling, Handling::Fresh { .. })).count();
        let nodes = node.endpoint().peers().connected().len() as u32 + 1;
        node.site_turns().take(mode, backlog, nodes, self.deadline.at - self.deadline.timeout / 4).await
    }

    fn all_checked(self, name: &NamespaceName, node: NodeId, sent: &Replay) -> Result<Vec<ReplayedWrite>, Error> {
        let writes: Vec<_> =
            sent.writes.iter().map(|write| self.checked(name, node, write)).collect::<Result<_, _>>()?;
        let is_denied = |write: &ReplayedWrite| write.handling == Handling::Refused(Refusal::Denied);
        if writes.iter().any(is_denied) && self.is_removed() {
            return Err(Error::Unavailable {
                node: self.service.node.config().node,
                why: "this site was removed".into(),
            });
        }
        Ok(writes)
    }

    /// Returns a write as it may run, or its refusal. The client of a fresh write still waits, and gets an error.
    fn checked(self, name: &NamespaceName, node: NodeId, sent: &ReplayedWrite) -> Result<ReplayedWrite, Error> {
        let attempt = sent.attempt.filter(|attempt| !idempotency::is_owner(attempt.session));
        let bare = ReplayedWrite { number: sent.number, attempt, ..ReplayedWrite::default() };
        let refused = |refusal| Ok(ReplayedWrite { handling: Handling::Refused(refusal), ..bare.clone() });

        match &sent.handling {
            Handling::Plain => return Err(invalid("the write of a site must say what the site has seen")),
            Handling::Refused(refusal) => return refused(*refusal),
            Handling::Copy(copy) => {
                let ticket = Ticket { node, number: sent.number };
                let copy = copy.as_ref().map(|copy| self.own_copy(name, ticket, copy)).transpose()?;
                return Ok(ReplayedWrite { handling: Handling::Copy(copy), ..bare });
            }
            Handling::Fresh { form, .. } => {
                let op = sent.intent.to_op();
                let is_single = sent.intent.changes.len() == 1 && sent.intent.conditions.len() <= 1;
                if !(if *form == Form::Batch { sent.intent.conditions.is_empty() } else { is_single }) {
                    return Err(invalid("a fresh write does not have its form"));
                }
                self.permit(name, &op)?;
                Intent::of(&op)?;
            }
            Handling::Checked { terms, otherwise } => {
                let intent = Intent { otherwise: otherwise.clone(), ..sent.intent.clone() };
                // Each change may have a condition, so these do not fit into one batch.
                let seen = terms.seen.chunks(limits::TXN_OPS / 2).map(|part| Intent {
                    conditions: part.iter().filter_map(|seen| seen.unchanged.clone()).collect(),
                    ..Intent::default()
                });
                let reads = intent.all_changes().any(Action::is_read);
                let has_surplus = terms.seen.len() > intent.all_changes().count();
                let check = |part: Intent| part.check().and(self.permit(name, &part.to_op()));
                match std::iter::once(intent).chain(seen).try_for_each(check) {
                    Ok(()) if !reads && !has_surplus => {}
                    Err(Error::Denied(_)) => return refused(Refusal::Denied),
                    Err(error) if error.class() == Class::Retry => return Err(error),
                    _ => return refused(Refusal::Invalid),
                }
            }
        }
        Ok(ReplayedWrite { intent: sent.intent.clone(), handling: sent.handling.clone(), ..bare })
    }

    fn permit(self, name: &NamespaceName, op: &Op) -> Result<(), Error> {
        op.validate(self.service.node.config().limits.value_bytes)?;
        self.client.check(name, op)
    }

    /// Returns the copy of a refusal under the name of the site. It must not pass for the write of another client.
    fn own_copy(self, name: &NamespaceName, ticket: Ticket, copy: &Bytes) -> Result<Bytes, Error> {
        if *copy == sites::DISMISSED_AS_RUN {
            return Ok(copy.clone());
        }
        let write = OutboxPage::from(frame::decode::<DetailedPage>(copy)?).writes.pop();
        let mut write =
            write.filter(|write| write.refusal.is_some()).ok_or_else(|| invalid("a copy has no refusal"))?;
        write.intent.check()?;
        write.ticket = ticket;
        write.user =
            Some(write.user.map_or(self.site.into(), |user| format!("{}/{}", self.site, user.escape_debug())));
        if let Err(Error::Denied(_)) = self.client.check(name, &write.intent.to_op()) {
            write.refusal = Some(Refusal::Denied);
        }
        Ok(frame::encode(&DetailedPage::from(OutboxPage::of(vec![write]))))
    }
}

/// Checks that the writes are of one kind, and that they raise one mark.
fn check_order(replay: &Replay) -> Result<(), Error> {
    let kind = |write: &ReplayedWrite| match write.handling {
        Handling::Fresh { .. } => 0,
        Handling::Copy(_) => 1,
        _ => 2,
    };
    let writes = &replay.writes;
    let is_of_mark = |write: &ReplayedWrite| Series::of(write.number) == replay.mark.series();
    let raises_mark = writes.is_sorted_by(|one, next| one.number < next.number) && writes.iter().all(is_of_mark);
    let is_of_one_kind = writes.iter().all(|write| kind(write) == kind(&writes[0]));
    match writes.len() <= limits::REPLAYED_WRITES && is_of_one_kind && (replay.copies_refusals() || raises_mark) {
        true => Ok(()),
        false => Err(invalid("the writes of a replay must be few, of one kind and one series, and in order")),
    }
}

/// A limit of requests only delays a replay. The outbox would take it for a lack of space, and refuse the write.
fn as_overload(error: Error) -> Error {
    match error {
        Error::QuotaExceeded { .. } if error.class() == Class::Retry => Error::Overloaded { why: error.to_string() },
        error => error,
    }
}

fn invalid(why: &str) -> Error {
    Error::InvalidRequest { why: why.into() }
}
