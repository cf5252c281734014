//! The released answers.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{add_types_mark, convert, take_types_mark};
use crate::{
    Age, Amount, Answer, Balance, CertificateEnd, ConflictCause, DefaultQuota, Epoch, Error, LateWrite, Meta, Mode,
    NamedRightsTable, NamespaceInfo, NamespaceName, NamespacePolicy, NodeFacts, NodeId, NodeInfo, NodeStatus,
    Outcome, PeerStatus, Placement, Problem, ProblemKind, RecentClient, RecentRequests, Response, Retention,
    Safeguards, SettingGroup, Storage, SwitchInfo, Token, Topology, Ungranted, UpgradeInfo, Usage, Whoami, frame,
    recovery::Inventory, snapshot::SnapshotAnswer, wire::ReplyFormat,
};

#[derive(Serialize, Deserialize)]
enum OldResponse {
    Topology(Topology),
    Data(Outcome, OldMeta),
    Status(Box<NodeStatus>),
    Namespaces(Vec<NamespaceInfo>),
    Namespace(NamespaceInfo),
    Node(NodeInfo),
    Done,
    Error(Error),
    Switch(Box<SwitchInfo>),
    Late(Vec<LateWrite>),
    Timestamps { first: u64 },
    Upgrade(Box<UpgradeInfo>),
    Certificates(Vec<CertificateEnd>),
    History(Option<Retention>),
    Urls(Vec<String>),
    Peers(Vec<PeerStatus>),
    Term(u64),
    Rights(Vec<NamedRightsTable>),
    Whoami(Box<Whoami>),
    Ungranted(Vec<Ungranted>),
    Policy(Box<NamespacePolicy>),
    Usage(Vec<Usage>),
    Recount(Box<[Amount; 2]>),
    Safeguards(Safeguards),
    Clients(Vec<RecentClient>),
    Storage(Vec<Storage>),
    Problems(Vec<String>),
    DefaultQuotas(Vec<DefaultQuota>),
    Nodes(Vec<NodeFacts>),
    Balance(Box<Balance>),
    Placement(Placement),
    Snapshot(Box<SnapshotAnswer>),
    Inventory(Box<Inventory>),
    LastSnapshot(Option<u64>),
    ConflictCounts(Vec<(NamespaceName, u64)>),
    RecentRequests(RecentRequests),
}

#[derive(Serialize, Deserialize)]
struct OldMeta {
    epoch: Epoch,
    position: u64,
    leader: Option<NodeId>,
    token: OldToken,
}

/// An optional token, to which version 4 has added a variant with the age.
#[derive(Serialize, Deserialize)]
enum OldToken {
    None,
    Some(Token),
    Aged(Option<Token>, Age),
}

macro_rules! convert_response {
    ($response:expr, $from:ident => $to:ident, $arms:tt) => {
        convert!($response, $from => $to, $arms, [
            Topology(value),
            Status(value),
            Namespaces(value),
            Namespace(value),
            Node(value),
            Done {},
            Switch(value),
            Late(value),
            Timestamps { first },
            Upgrade(value),
            Certificates(value),
            History(value),
            Urls(value),
            Peers(value),
            Term(value),
            Rights(value),
            Whoami(value),
            Ungranted(value),
            Policy(value),
            Usage(value),
            Recount(value),
            Safeguards(value),
            Clients(value),
            Storage(value),
            DefaultQuotas(value),
            Nodes(value),
            Balance(value),
            Placement(value),
            Snapshot(value),
            Inventory(value),
            LastSnapshot(value),
            ConflictCounts(value),
            RecentRequests(value),
        ])
    };
}

pub(crate) fn encode_response(format: ReplyFormat, response: Response) -> Bytes {
    let old = convert_response!(response, Response => OldResponse, {
        Response::Data(Answer { outcome, meta }) => OldResponse::Data(old_outcome(outcome), OldMeta::of(meta, format.version)),
        Response::Error(error) => OldResponse::Error(error.for_version(format.version)),
        Response::Problems(all) => OldResponse::Problems(all.into_iter().filter_map(problem_as_text).collect()),
        Response::Settings(settings, safeguards) if let Some(group) = format.group => match group {
            SettingGroup::History => OldResponse::History(settings.retention),
            SettingGroup::Quota | SettingGroup::Recording => OldResponse::Policy(settings.policy().into()),
            SettingGroup::Pin => OldResponse::Safeguards(safeguards),
            SettingGroup::LeaderZone | SettingGroup::Placement => OldResponse::Placement(settings.placement()),
            _ => OldResponse::Done,
        },
        // No released request leads to another answer.
        _ => OldResponse::Error(Error::Version { theirs: format.version, ours: frame::VERSION }),
    });
    frame::encode(&(format.id, old))
}

pub(crate) fn decode_response(body: &[u8]) -> Result<(u64, Response), Error> {
    let (id, old): (u64, OldResponse) = frame::decode(body)?;
    let response = convert_response!(old, OldResponse => Response, {
        OldResponse::Data(outcome, meta) => Response::Data(Answer { outcome, meta: meta.into_current() }),
        OldResponse::Error(error) => Response::Error(error),
        OldResponse::Problems(all) => Response::Problems(all.into_iter().map(problem_of_text).collect()),
    });
    Ok((id, response))
}

/// Replaces the variants that a released client cannot read.
fn old_outcome(mut outcome: Outcome) -> Outcome {
    if let Outcome::Conflicts { conflicts, .. } = &mut outcome {
        for conflict in conflicts.iter_mut().filter(|conflict| conflict.cause == ConflictCause::Restore) {
            conflict.cause = ConflictCause::Late;
        }
    }
    outcome
}

impl OldMeta {
    fn of(meta: Meta, version: u32) -> OldMeta {
        let Meta { epoch, position, leader, mut token, age, used_types, .. } = meta;
        if used_types && let Some(token) = &mut token {
            add_types_mark(token);
        }

        let token = match token {
            token if age != Age::Current && version >= 4 => OldToken::Aged(token, age),
            Some(token) => OldToken::Some(token),
            None => OldToken::None,
        };
        OldMeta { epoch, position, leader, token }
    }

    fn into_current(self) -> Meta {
        let OldMeta { epoch, position, leader, token } = self;
        let (mut token, age) = match token {
            OldToken::None => (None, Age::Current),
            OldToken::Some(token) => (Some(token), Age::Current),
            OldToken::Aged(token, age) => (token, age),
        };
        let used_types = token.as_mut().is_some_and(take_types_mark);
        // Only eventual replicas send tokens. The answers of watches and of conflicts do not show the mode.
        let mode = if token.is_some() { Mode::Eventual } else { Mode::Strong };
        Meta { epoch, mode, position, leader, token, age, used_types, ..Meta::default() }
    }
}

/// The end of the text for a node that has failed, or whose disk is slow. The only other text is about memory.
const SICK: &str = ", so the node refuses writes";

fn problem_as_text(problem: Problem) -> Option<String> {
    match problem.kind {
        ProblemKind::Failed | ProblemKind::SlowDisk => Some(problem.message + SICK),
        // A released client finds these in the status.
        ProblemKind::DiskFull | ProblemKind::Certificate => None,
        _ => problem.stops_writes.then_some(problem.message),
    }
}

fn problem_of_text(text: String) -> Problem {
    match text.strip_suffix(SICK) {
        Some(cause) if cause.starts_with("the disk") => Problem::new(ProblemKind::SlowDisk, cause),
        Some(cause) => Problem::new(ProblemKind::Failed, cause),
        None => Problem::new(ProblemKind::Memory, text),
    }
}
