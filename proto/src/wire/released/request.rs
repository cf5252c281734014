//! The released requests. Four envelopes and a variant of the consistency carry what are options today.

use std::mem::{replace, take};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{LAST, add_types_mark, admin::OldAdmin, convert, take_types_mark};
use crate::{
    Admin, Consistency, DataRequest, Epoch, Error, Freshness, Hlc, Level, NamespaceId, NamespaceName, Op, Query,
    Request, RequestOptions, StampWindow, Token, WriteId,
    bounded::list,
    frame,
    op::MANY,
    wire::{ReplyFormat, RequestFrame},
};

#[derive(Serialize, Deserialize)]
enum OldRequest {
    Topology,
    Data(OldData),
    Status,
    Admin(OldAdmin),
    Timestamps(u32),
    Upgrade,
    TimedWrite { data: OldData, after: Hlc, before: Hlc },
    Certificates,
    EtcdUrls(NamespaceName),
    Peers,
    RepeatedWrite { data: OldData, after: Hlc, before: Hlc, since: Hlc },
    Term(NamespaceName),
    Identified(NamespaceId, OldData),
    Whoami,
    Usage(Option<NamespaceName>),
    IdentifiedAdmin(NamespaceId, OldAdmin),
    Storage(Option<NamespaceName>),
    Problems,
    Nodes,
    LastSnapshot,
    ConflictCounts,
    RecentRequests(NamespaceName),
}

#[derive(Serialize, Deserialize)]
struct OldData {
    namespace: NamespaceName,
    epoch: Epoch,
    op: Op,
    attempt: Option<WriteId>,
    #[serde(deserialize_with = "list::<_, _, MANY>")]
    tokens: Vec<Token>,
    consistency: OldConsistency,
}

#[derive(Serialize, Deserialize)]
enum OldConsistency {
    Linearizable,
    Local,
    Tuned(Consistency, Tuning),
}

#[derive(Default, PartialEq, Serialize, Deserialize)]
struct Tuning {
    freshness: Freshness,
    copies: u32,
    compares_locally: bool,
}

macro_rules! convert_query {
    ($query:expr, $from:ident => $to:ident, $arms:tt) => {
        convert!($query, $from => $to, $arms, [
            Topology {},
            Status {},
            Upgrade {},
            Certificates {},
            EtcdUrls(name),
            Peers {},
            Term(name),
            Whoami {},
            Usage(name),
            Storage(name),
            Problems {},
            Nodes {},
            LastSnapshot {},
            ConflictCounts {},
            RecentRequests(name),
        ])
    };
}

pub(crate) fn encode_request(version: u32, id: u64, timeout_ms: u32, request: &Request) -> Result<Bytes, Error> {
    // Each of these versions came with the feature level of the same number.
    let too_old =
        |needs, what: &str| Error::NeedsUpgrade { what: what.into(), needs: Level(needs), has: Level(version) };
    let Some(old) = OldRequest::of(request.clone()) else {
        return Err(too_old(LAST + 1, "requests of this kind, or with these options,"));
    };

    let of_envelope = old.needs();
    let (needs, what) = request.data().map(data_needs).filter(|(needs, _)| *needs > version).unwrap_or(of_envelope);
    if needs > version {
        return Err(too_old(needs, what));
    }
    Ok(frame::encode(&(id, timeout_ms, old)))
}

pub(crate) fn decode_request(version: u32, body: &[u8]) -> Result<RequestFrame, Error> {
    let (id, timeout_ms, old): (u64, u32, OldRequest) = frame::decode(body)?;
    let request = old.into_current();
    let mut reply = ReplyFormat::new(version, id);
    if let Request::Admin(Admin::ChangeSettings { patch, .. }, _) = &request {
        reply.group = patch.groups().pop_first();
    }
    Ok(RequestFrame { timeout_ms, request, reply })
}

impl OldRequest {
    /// Returns the released form of a request, unless that would lose a mandatory option.
    fn of(mut request: Request) -> Option<OldRequest> {
        // Each step takes the options for which it has a place.
        let mut options = request.options_mut().map(take).unwrap_or_default();
        let old = match request {
            Request::Data(data) => OldData::of(data, &mut options).in_envelope(&mut options),
            Request::Admin(admin, _) => match options.namespace_id.take() {
                Some(id) => OldRequest::IdentifiedAdmin(id, OldAdmin::of(admin)?),
                None => OldRequest::Admin(OldAdmin::of(admin)?),
            },
            Request::Timestamps(count) => OldRequest::Timestamps(count),
            Request::Query(query) => convert_query!(query, Query => OldRequest, { _ => return None }),
        };
        (!options.has_mandatory_fields()).then_some(old)
    }

    fn into_current(self) -> Request {
        let identified = |id| RequestOptions { namespace_id: Some(id), ..RequestOptions::default() };
        let timed = |stamp_window| RequestOptions { stamp_window, ..RequestOptions::default() };
        let query = convert_query!(self, OldRequest => Query, {
            OldRequest::Data(data) => return data.into_current(RequestOptions::default()),
            OldRequest::Identified(id, data) => return data.into_current(identified(id)),
            OldRequest::TimedWrite { data, after, before } => {
                return data.into_current(timed(StampWindow { after, before, since: None }));
            }
            OldRequest::RepeatedWrite { data, after, before, since } => {
                return data.into_current(timed(StampWindow { after, before, since: Some(since) }));
            }
            OldRequest::Admin(admin) => return admin.into_current().into(),
            OldRequest::IdentifiedAdmin(id, admin) => return Request::Admin(admin.into_current(), identified(id)),
            OldRequest::Timestamps(count) => return Request::Timestamps(count),
        });
        Request::Query(query)
    }

    /// Returns the first version with this envelope, and the name of its feature.
    fn needs(&self) -> (u32, &'static str) {
        use OldRequest::*;
        match self {
            Admin(admin) => admin.needs(),
            IdentifiedAdmin(_, admin) if admin.needs().0 >= 3 => admin.needs(),
            Topology | Status | Data(_) => (1, "reads and writes"),
            Timestamps(_) => (2, "timestamps"),
            Upgrade => (2, "feature levels"),
            TimedWrite { .. } => (2, "writes with a limit for their stamp"),
            Certificates => (2, "the end of certificates"),
            EtcdUrls(_) => (2, "the addresses for etcd clients"),
            Peers => (2, "the connections between nodes"),
            RepeatedWrite { .. } => (3, "repeated writes"),
            Term(_) => (3, "terms"),
            Identified(..) | IdentifiedAdmin(..) => (3, "requests with the id of their namespace"),
            Whoami | Usage(_) => (3, "permissions and quotas"),
            Storage(_) => (4, "quotas of disk space"),
            Problems => (4, "the problems of a node"),
            Nodes => (4, "zones"),
            LastSnapshot => (4, "snapshots"),
            ConflictCounts => (4, "conflicts"),
            RecentRequests(_) => (4, "recent requests"),
        }
    }
}

/// Returns the first version with an operation and its options, and the name of their feature.
fn data_needs(data: &DataRequest) -> (u32, &'static str) {
    match data.op {
        Op::RevisionAt { .. } => return (5, "reads as of a time"),
        Op::List(_) => return (5, "reverse lists, folders and counts"),
        Op::Batch { .. } if data.op.version() == 5 => return (5, "versions of elements"),
        Op::Replay(_) => return (5, "deferred writes"),
        _ => {}
    }
    if let Some(feature) = data.feature_of_level_4() {
        return (4, feature);
    }
    let feature = match &data.op {
        op if op.version() > 2 => "counters, sets and maps",
        Op::Watch(_) => "watches",
        Op::Lease { .. } | Op::Leases { .. } => "leases",
        Op::Past { .. } | Op::Compact { .. } => "histories",
        _ => "TTLs and batches",
    };
    (data.op.version(), feature)
}

impl OldData {
    fn of(data: DataRequest, options: &mut RequestOptions) -> OldData {
        let DataRequest { namespace, epoch, op, attempt, mut tokens, consistency, options: _ } = data;
        if take(&mut options.session_uses_types)
            && let Some(token) = tokens.last_mut()
        {
            add_types_mark(token);
        }

        let tuning = Tuning {
            freshness: take(&mut options.freshness),
            copies: take(&mut options.copies),
            compares_locally: take(&mut options.compares_locally),
        };
        let consistency = match consistency {
            _ if tuning != Tuning::default() => OldConsistency::Tuned(consistency, tuning),
            Consistency::Linearizable => OldConsistency::Linearizable,
            Consistency::Local => OldConsistency::Local,
        };
        OldData { namespace, epoch, op, attempt, tokens, consistency }
    }

    fn in_envelope(self, options: &mut RequestOptions) -> OldRequest {
        if let Some(id) = options.namespace_id.take() {
            return OldRequest::Identified(id, self);
        }
        let data = self;
        match replace(&mut options.stamp_window, StampWindow::ANY) {
            StampWindow::ANY => OldRequest::Data(data),
            StampWindow { after, before, since: None } => OldRequest::TimedWrite { data, after, before },
            StampWindow { after, before, since: Some(since) } => {
                OldRequest::RepeatedWrite { data, after, before, since }
            }
        }
    }

    /// Returns the request. `options` are those of its envelope.
    fn into_current(self, mut options: RequestOptions) -> Request {
        let OldData { namespace, epoch, op, attempt, mut tokens, consistency } = self;
        for token in &mut tokens {
            options.session_uses_types |= take_types_mark(token);
        }

        let consistency = match consistency {
            OldConsistency::Linearizable => Consistency::Linearizable,
            OldConsistency::Local => Consistency::Local,
            OldConsistency::Tuned(consistency, Tuning { freshness, copies, compares_locally }) => {
                options = RequestOptions { freshness, copies, compares_locally, ..options };
                consistency
            }
        };
        Request::Data(DataRequest { namespace, epoch, op, attempt, tokens, consistency, options })
    }
}
