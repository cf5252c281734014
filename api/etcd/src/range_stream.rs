//! `RangeStream`: the answer to a read in parts. Neither the node nor the client has more than one part in memory.

use bytes::Bytes;
use duet_proto::{Action, ActionResult, KeyRange, Mode, ScanLimit, limits};
use futures::stream;
use prost::Message;
use tonic::Status;

use crate::{
    error,
    kv::{PastPage, after, check_range, has_bounds},
    namespace::{EtcdNamespace, ReadPoint, key_range, read_consistency},
    service::Answers,
    stream_budget::StreamBudget,
    wire::{
        etcdserverpb::{
            RangeRequest, RangeResponse, RangeStreamResponse,
            range_request::{SortOrder, SortTarget},
        },
        mvccpb::KeyValue,
    },
};

/// A range that is being read.
struct Parts {
    namespace: EtcdNamespace,
    request: RangeRequest,
    /// The keys that were not sent yet.
    rest: KeyRange,
    /// The moment of the request. All parts of a strong namespace are as of one revision.
    now: ReadPoint,
    revision: u64,
    sent: u64,
}

impl EtcdNamespace {
    /// Answers a read in parts. The next one is read when the client has room for it.
    pub(crate) fn range_stream(&self, request: RangeRequest, budget: StreamBudget) -> Answers<RangeStreamResponse> {
        let begun = Parts::begin(self.clone(), request);
        let parts = stream::unfold((State::Begin(Box::pin(begun)), budget), async |(state, budget)| {
            let parts = match state {
                State::Begin(begun) => begun.await,
                State::Next(parts) => Ok(*parts),
                State::End => return None,
            };
            let share = budget.take().await;
            let (part, next) = match async { parts?.next().await }.await {
                Ok((part, Some(rest))) => (Ok(part), State::Next(Box::new(rest))),
                Ok((part, None)) => (Ok(part), State::End),
                Err(status) => (Err(status), State::End),
            };
            budget.framed(share.shrink(part.as_ref().map_or(0, Message::encoded_len)));
            Some((part, (next, budget)))
        });
        Box::pin(parts)
    }
}

enum State<F> {
    Begin(F),
    Next(Box<Parts>),
    End,
}

impl Parts {
    async fn begin(namespace: EtcdNamespace, request: RangeRequest) -> Result<Parts, Status> {
        check(&request)?;
        let now = namespace.with_history(request.serializable).await?;
        let revision = if now.mode == Mode::Strong { namespace.read_revision(&request, now).await? } else { 0 };
        let rest = key_range(&request.key, &request.range_end);
        Ok(Parts { namespace, request, rest, now, revision, sent: 0 })
    }

    /// Returns the next part, and the rest if there is any.
    async fn next(mut self) -> Result<(RangeStreamResponse, Option<Parts>), Status> {
        if self.request.count_only {
            let count = self.count().await?;
            return Ok((self.last(Vec::new(), false, count), None));
        }
        let limit = u64::try_from(self.request.limit).ok().filter(|limit| *limit > 0);
        let left = limit.map_or(u64::MAX, |limit| limit - self.sent);
        let PastPage { entries, more, .. } = self.page(left.min(limits::SCAN_ENTRIES.into()) as u32).await?;
        self.sent += entries.len() as u64;
        if let Some(last) = entries.last() {
            self.rest.start = after(&last.key);
        }
        if more && limit.is_none_or(|limit| self.sent < limit) {
            let range_response = Some(RangeResponse { kvs: entries, ..RangeResponse::default() });
            return Ok((RangeStreamResponse { range_response }, Some(self)));
        }
        let count = self.sent + if more { self.count().await? } else { 0 };
        Ok((self.last(entries, more, count), None))
    }

    fn last(&self, kvs: Vec<KeyValue>, more: bool, count: u64) -> RangeStreamResponse {
        let range_response =
            RangeResponse { header: self.namespace.header(self.now), kvs, more, count: count.cast_signed() };
        RangeStreamResponse { range_response: Some(range_response) }
    }

    /// Returns the number of keys that were not sent.
    async fn count(&self) -> Result<u64, Status> {
        let request = RangeRequest {
            count_only: true,
            revision: self.revision.cast_signed(),
            serializable: self.request.serializable,
            ..RangeRequest::default()
        };
        Ok(self.namespace.entries(&request, self.rest.clone(), self.now).await?.1)
    }

    async fn page(&self, most: u32) -> Result<PastPage, Status> {
        let keys_only = self.request.keys_only;
        let mut page = match self.now.mode {
            Mode::Strong => {
                let limit = ScanLimit { entries: most, bytes: limits::SCAN_BYTES, keys_only };
                let page = self.namespace.past_page(self.rest.clone(), self.revision, limit, false).await;
                // Clients take `Unimplemented` as the answer of a server without this call.
                page.map_err(|status| if self.namespace.was_switched(&status) { changed() } else { status })?
            }
            Mode::Eventual => {
                let read = Action::Read { range: self.rest.clone(), limit: most, keys_only };
                let consistency = read_consistency(self.request.serializable);
                let mut done = self.namespace.batch(consistency, vec![read]).await?;
                if done.at.mode != Mode::Eventual || !self.namespace.is_current() {
                    return Err(changed());
                }
                let read = done.results.pop().ok_or_else(|| Status::internal("a read has no result"))?;
                let more = matches!(read, ActionResult::Read { more: true, .. });
                PastPage { entries: self.namespace.key_values(read, Mode::Eventual)?, more, total: None }
            }
        };
        if keys_only {
            page.entries.iter_mut().for_each(|entry| entry.value = Bytes::new());
        }
        Ok(page)
    }
}

fn changed() -> Status {
    Status::unavailable("the namespace has changed while it was read")
}

/// Refuses what etcd does not stream, since it would need the whole range first.
fn check(request: &RangeRequest) -> Result<(), Status> {
    check_range(request)?;
    let order = request.sort_order();
    if order != SortOrder::None && (order, request.sort_target()) != (SortOrder::Ascend, SortTarget::Key) {
        return Err(error::unsupported("RangeStream does not support custom sort orders"));
    }
    if has_bounds(request) {
        return Err(error::unsupported("RangeStream does not support revision filters"));
    }
    Ok(())
}
