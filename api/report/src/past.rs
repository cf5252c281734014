//! Switches in the catalog: the one under way, earlier ones, and the late writes that they wait
//! for.

use std::collections::BTreeSet;

use duet_client::SwitchInfo;
use duet_proto::{
    BaseInfo, Epoch, LateWrite, Mode, NodeId, SwitchPast, SwitchProgress, SwitchStep,
    readable::{count, moment, span},
};
use serde::Serialize;

use crate::{
    status::word,
    table,
    text::{Text, escape},
};

/// The switches of a namespace, as a JSON document.
#[derive(Clone, Debug, Serialize)]
pub struct Document {
    pub namespace: String,
    pub mode: Mode,
    pub epoch: u32,
    pub progress: Option<SwitchProgress>,
    pub base: Option<Base>,
    pub owed: Vec<Owed>,
    pub history: Vec<Past>,
}

/// The data with which an epoch began.
#[derive(Clone, Debug, Serialize)]
pub struct Base {
    pub keys: u64,
    pub digest: String,
    pub last: String,
}

/// A member that may still bring late writes.
#[derive(Clone, Debug, Serialize)]
pub struct Owed {
    pub node: NodeId,
    pub epoch: u32,
}

/// A switch that is over, or a member that was given up. Times are in milliseconds, `asked_ms`
/// since 1970.
#[derive(Clone, Debug, Serialize)]
pub struct Past {
    /// The epoch that it ended, or would have ended.
    pub epoch: u32,
    pub to: Mode,
    pub asked_ms: u64,
    pub took_ms: u64,
    /// The time for which the last attempt stopped writes.
    pub stopped_ms: u64,
    pub attempts: u64,
    pub left_out: Vec<NodeId>,
    pub aborted: bool,
    pub forgotten: Vec<NodeId>,
}

/// A late write and the node that has it.
#[derive(Clone, Debug, Serialize)]
pub struct Late {
    pub node: NodeId,
    pub key: Text,
    pub version: String,
    pub deletes: bool,
    pub state: duet_proto::LateState,
    /// Whether it was merged, but a newer write has the key now. `None` if that is not known.
    pub superseded: Option<bool>,
}

impl Document {
    /// Converts the answer of the catalog.
    #[must_use]
    pub fn of(info: &SwitchInfo) -> Document {
        Document {
            namespace: info.namespace.name.to_string(),
            mode: info.namespace.mode,
            epoch: info.namespace.epoch.0,
            progress: info.progress.clone(),
            base: info.base.as_ref().map(Base::of),
            owed: info.owed.iter().map(Owed::of).collect(),
            history: info.history.iter().map(Past::of).collect(),
        }
    }
}

impl Base {
    pub fn of(base: &BaseInfo) -> Base {
        Base { keys: base.keys, digest: base.digest.to_string(), last: base.last.to_string() }
    }
}

impl Owed {
    pub fn of((node, epoch): &(NodeId, Epoch)) -> Owed {
        Owed { node: *node, epoch: epoch.0 }
    }

    /// Returns the first entry of each member. A member that stays away gets another one with each switch to strong.
    pub fn once_each(all: &[Owed]) -> impl Iterator<Item = &Owed> {
        let mut seen = BTreeSet::new();
        all.iter().filter(move |owed| seen.insert(owed.node))
    }

    /// Says in one line which member it is.
    pub fn line(&self) -> String {
        let Owed { node, epoch } = self;
        format!("node {node} may still have late writes of epoch {epoch}; until they arrive, tombstones are kept")
    }
}

/// Explains [`is_unlisted`].
pub const UNLISTED: &str = "the node answers, but lists its late writes only after it has learned of the switch";

/// Returns whether a node may have late writes of an epoch that its answer, `listed`, lacks. A node that is cut off still serves
/// the epoch that has ended, and so does not know that its writes are late.
#[must_use]
pub fn is_unlisted(owed: &[(NodeId, Epoch)], node: NodeId, listed: &[LateWrite]) -> bool {
    owed.iter().any(|(of, epoch)| *of == node && listed.iter().all(|write| write.stamp.epoch != *epoch))
}

impl Past {
    /// Converts the answer of the catalog.
    #[must_use]
    pub fn of(past: &SwitchPast) -> Past {
        let stopped = if past.sealed_ms == 0 { 0 } else { past.ended_ms.saturating_sub(past.sealed_ms) };
        Past {
            epoch: past.epoch.0,
            to: past.to,
            asked_ms: past.asked_ms,
            took_ms: past.ended_ms.saturating_sub(past.asked_ms),
            stopped_ms: stopped,
            attempts: past.attempts,
            left_out: past.apart.clone(),
            aborted: past.aborted,
            forgotten: past.forgotten.clone(),
        }
    }
}

impl Late {
    pub fn of(node: NodeId, write: LateWrite, superseded: Option<bool>) -> Late {
        let LateWrite { key, stamp, tombstone, state } = write;
        Late { node, key: Text(key), version: stamp.to_string(), deletes: tombstone, state, superseded }
    }
}

/// Explains a step in a few words.
pub fn explain(step: SwitchStep) -> &'static str {
    match step {
        SwitchStep::Gathering => "replicas exchange missing writes; clients can write",
        SwitchStep::Sealing => "replicas stop accepting writes; new writes wait",
        SwitchStep::Converging => "replicas exchange the last missing writes; new writes wait",
        SwitchStep::Ending => "the end of the epoch is committed to the log; new writes wait",
    }
}

/// Describes the switch under way in one line.
pub fn line(progress: &SwitchProgress) -> String {
    let mut text = format!("{}: {}", word(progress.step), explain(progress.step));
    if progress.attempts > 1 {
        text += &format!(", attempt {}", progress.attempts);
    }
    if !progress.waits_for.is_empty() {
        text += &format!("; waiting for {}", nodes(&progress.waits_for));
    }
    text
}

/// `node 1`, `nodes 1 and 3`.
pub fn nodes(list: &[NodeId]) -> String {
    let mut names: Vec<String> = list.iter().map(ToString::to_string).collect();
    match names.pop() {
        None => "no node".into(),
        Some(one) if names.is_empty() => format!("node {one}"),
        Some(last) => format!("nodes {} and {last}", names.join(", ")),
    }
}

/// The switches of a namespace as lines and a table; empty if there were none.
pub fn render(info: &SwitchInfo) -> String {
    let mut text = String::new();
    if let Some(progress) = &info.progress {
        text += &format!("\nswitching to {}: {}\n", progress.to, line(progress));
        if !progress.without.is_empty() {
            text += &format!("does not wait for {}\n", nodes(&progress.without));
        }
    }
    if let Some(base) = &info.base {
        let digest = base.digest.to_string();
        let keys = count(base.keys);
        text += &format!("\nepoch {} began with {keys} keys, digest {}\n", info.namespace.epoch, &digest[..8]);
    }
    for owed in Owed::once_each(&Vec::from_iter(info.owed.iter().map(Owed::of))) {
        text += &format!("{}\n", owed.line());
    }
    if info.history.is_empty() {
        return text;
    }
    let rows = info.history.iter().map(|past| (past.is_switch(), Past::of(past))).map(|(switch, past)| {
        let mut notes = Vec::new();
        if past.aborted {
            notes.push("aborted".to_owned());
        }
        if !past.left_out.is_empty() {
            notes.push(format!("without {}", nodes(&past.left_out)));
        }
        if !past.forgotten.is_empty() {
            notes.push(format!("{} given up", nodes(&past.forgotten)));
        }
        vec![
            past.epoch.to_string(),
            if switch { past.to.to_string() } else { "–".into() },
            moment(past.asked_ms),
            span(past.took_ms),
            span(past.stopped_ms),
            // The catalog does not count the only attempt of a switch to eventual.
            if past.attempts == 0 { "–".into() } else { past.attempts.to_string() },
            notes.join(", "),
        ]
    });
    text.push('\n');
    text + &table(&[">FROM EPOCH", "TO", "ASKED FOR (UTC)", ">TOOK", ">WRITES STOPPED", ">ATTEMPTS", ""], rows)
}

/// A table of late writes.
pub fn render_late(late: &[Late]) -> String {
    let rows = late.iter().map(|write| {
        let what = if write.deletes { "deletes" } else { "puts" };
        let state = if write.superseded == Some(true) { "superseded".into() } else { word(write.state) };
        vec![write.node.to_string(), state, what.into(), escape(&write.key.0), write.version.clone()]
    });
    let mut text = table(&[">NODE", "STATE", "", "KEY", "VERSION"], rows);
    if late.iter().any(|write| write.state == duet_proto::LateState::Brought && write.superseded.is_none()) {
        text += "a brought change of a counter, a set or a map has no effect if the value was set or deleted after \
                 the switch\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_listed() {
        let list = |ids: &[u32]| nodes(&ids.iter().map(|id| NodeId(*id)).collect::<Vec<_>>());
        assert_eq!([list(&[]), list(&[3]), list(&[1, 2, 3])], ["no node", "node 3", "nodes 1, 2 and 3"]);
    }

    #[test]
    fn what_never_stopped_writes_has_no_stall() {
        let past = SwitchPast {
            epoch: duet_proto::Epoch(1),
            to: Mode::Strong,
            asked_ms: 1000,
            sealed_ms: 0,
            ended_ms: 4500,
            attempts: 0,
            apart: vec![],
            aborted: true,
            forgotten: vec![],
        };
        assert_eq!((Past::of(&past).took_ms, Past::of(&past).stopped_ms), (3500, 0));
        let sealed = Past::of(&SwitchPast { sealed_ms: 4400, ..past });
        assert_eq!(sealed.stopped_ms, 100);
    }

    #[test]
    fn the_list_of_one_epoch_does_not_stand_for_a_later_one() {
        let node = NodeId(3);
        let stamp = duet_proto::Stamp { epoch: Epoch(1), ..Default::default() };
        let listed = [LateWrite { key: "k".into(), stamp, tombstone: false, state: duet_proto::LateState::Brought }];

        assert!(is_unlisted(&[(node, Epoch(1))], node, &[]));
        assert!(!is_unlisted(&[(node, Epoch(1)), (NodeId(2), Epoch(3))], node, &listed));
        // The node was cut off again, and has missed the next switch.
        assert!(is_unlisted(&[(node, Epoch(1)), (node, Epoch(3))], node, &listed));
    }
}
