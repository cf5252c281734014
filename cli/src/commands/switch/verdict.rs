//! The result of a switch: its phases, and a comparison of the members afterwards.

use std::time::Duration;

use duet_client::{Client, SwitchInfo};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, count, label, span, table},
};
use duet_proto::{Mode, NodeId, SwitchStep};
use duet_report::past::{Base, Owed, Past, explain, nodes};
use serde::Serialize;

use crate::commands::{
    verify,
    verify::{Compared, MemberRow},
};

/// The time in which members must follow the switch to be compared.
const FOLLOW: Duration = Duration::from_secs(5);
/// The time in which members that have followed must be seen at the same point.
const COMPARE: Duration = Duration::from_secs(1);

/// The result of a switch.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Verdict {
    pub(crate) namespace: String,
    /// False if the namespace had the mode already.
    pub(crate) switched: bool,
    pub(crate) from: Mode,
    pub(crate) to: Mode,
    pub(crate) epoch_before: u32,
    pub(crate) epoch: u32,
    pub(crate) phases: Vec<PhaseRow>,
    pub(crate) took_ms: Option<u64>,
    pub(crate) stopped_ms: Option<u64>,
    pub(crate) attempts: Option<u64>,
    pub(crate) left_out: Vec<NodeId>,
    pub(crate) owed: Vec<Owed>,
    pub(crate) base: Option<Base>,
    #[serde(flatten, serialize_with = "duet_report::text::members_and_replicas")]
    pub(crate) members: Vec<MemberRow>,
    /// Whether all members have the same data; `None` if they could not be compared yet.
    pub(crate) equal: Option<bool>,
    /// The reason why `equal` is not true.
    pub(crate) why: Option<String>,
}

/// A phase and its duration.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct PhaseRow {
    pub(crate) phase: &'static str,
    pub(crate) ms: u64,
    pub(crate) what: &'static str,
}

impl Verdict {
    /// The result for a namespace that has the mode already.
    pub(super) fn already(info: &SwitchInfo) -> Verdict {
        let mode = info.namespace.mode;
        let epoch = info.namespace.epoch.0;
        Verdict {
            namespace: info.namespace.name.to_string(),
            switched: false,
            from: mode,
            to: mode,
            epoch_before: epoch,
            epoch,
            phases: Vec::new(),
            took_ms: None,
            stopped_ms: None,
            attempts: None,
            left_out: Vec::new(),
            owed: info.owed.iter().map(Owed::of).collect(),
            base: info.base.as_ref().map(Base::of),
            members: Vec::new(),
            equal: None,
            why: None,
        }
    }

    /// The result of a switch that has ended.
    ///
    /// # Errors
    /// If the switch was aborted.
    pub(crate) fn of(before: &SwitchInfo, after: &SwitchInfo, to: Mode) -> Result<Verdict, Failure> {
        let name = &after.namespace.name;
        let from = before.namespace.epoch;
        let past = after.history.iter().rev().find(|past| past.epoch == from && past.to == to);
        let later = after.namespace.epoch > from;
        if !later || past.is_some_and(|past| past.aborted) {
            let was = before.namespace.mode;
            let message = match later {
                false => format!("the switch of {name} was aborted: the namespace remains {was} in epoch {from}"),
                true => format!(
                    "the switch of {name} was aborted after its last step had begun: the namespace becomes \
                     {was} again by itself"
                ),
            };
            return Err(Failure { exit: Exit::Failed, code: "aborted", ..Failure::failed(message) });
        }
        let told = past.map(Past::of);
        let phases = told.as_ref().map_or_else(Vec::new, |past| phases(past, before.namespace.mode));
        Ok(Verdict {
            switched: true,
            from: before.namespace.mode,
            to,
            epoch_before: from.0,
            epoch: from.next().0,
            // The catalog knows the base of the latest epoch only, which another switch may have
            // begun since.
            base: after.base.as_ref().filter(|_| after.namespace.epoch == from.next()).map(Base::of),
            phases,
            took_ms: told.as_ref().map(|past| past.took_ms),
            stopped_ms: told.as_ref().map(|past| past.stopped_ms),
            attempts: told.as_ref().map(|past| past.attempts),
            left_out: told.map_or_else(Vec::new, |past| past.left_out),
            ..Verdict::already(after)
        })
    }

    fn judge(&mut self, compared: Compared) {
        self.equal = compared.equal;
        self.why = compared.why;
        self.members = compared.members;
    }

    /// The result as tables and lines.
    #[must_use]
    pub(crate) fn render(&self) -> String {
        let Verdict { namespace, from, to, epoch, epoch_before, .. } = self;
        let mut text = String::new();
        if self.switched {
            text += &format!("{namespace} is {to} now (epoch {epoch}); it was {from} (epoch {epoch_before})\n\n");
            let rows = self.phases.iter().map(|p| vec![p.phase.into(), span(p.ms), p.what.into()]);
            text += &table(&["PHASE", ">TOOK", ""], rows);
            if let Some(attempts) = self.attempts.filter(|attempts| *attempts > 1) {
                text += &format!("writes were stopped {attempts} times; the table shows the last time\n");
            }
        } else {
            text += &format!("{namespace} is {to} (epoch {epoch})\n");
        }
        if let Some(base) = &self.base {
            let keys = count(base.keys);
            text += &format!("\nepoch {epoch} began with {keys} keys, digest {}\n", &base.digest[..8]);
        }
        if !self.left_out.is_empty() {
            text += &format!("completed without {}\n", nodes(&self.left_out));
        }
        for owed in Owed::once_each(&self.owed) {
            text +=
                &format!("{}. If the node is lost for good: duet ns forget {namespace} {}\n", owed.line(), owed.node);
        }
        text.push('\n');
        text += &verify::members_table(&self.members);
        text += &match (self.equal, &self.why) {
            (Some(true), _) => format!("\nall {} {} have the same data\n", self.members.len(), label("replicas")),
            (Some(false), why) => {
                format!("\n✗ {}\n", why.as_deref().unwrap_or("the replicas do not have the same data"))
            }
            (None, why) => format!(
                "\nnot all replicas could be compared yet: {}. To compare them again: duet ns verify {namespace}\n",
                why.as_deref().unwrap_or("no answer")
            ),
        };
        text
    }
}

fn phases(past: &Past, from: Mode) -> Vec<PhaseRow> {
    let gathered = past.took_ms.saturating_sub(past.stopped_ms);
    let row = |phase, ms, what| PhaseRow { phase, ms, what };
    let all = row("in all", past.took_ms, "");
    match from {
        Mode::Eventual => vec![
            row("gathering", gathered, explain(SwitchStep::Gathering)),
            row("stopped", past.stopped_ms, "writes waited: replicas sealed, converged and began the next epoch"),
            all,
        ],
        Mode::Strong => {
            vec![row("ending", past.took_ms, "the end of the epoch was committed to the log; new writes waited")]
        }
    }
}

/// Compares the members, then prints the result.
pub(super) async fn show(client: &Client, mut verdict: Verdict, printer: Printer) -> Result<Exit, Failure> {
    let name =
        verdict.namespace.parse().map_err(|_| Failure::failed("the cluster returned an invalid namespace name"))?;
    match verify::compare(client, &name, FOLLOW, COMPARE, duet_proto::Epoch(verdict.epoch)).await {
        Ok(compared) => verdict.judge(compared),
        // The switch has succeeded even if its members cannot be compared.
        Err(failure) => verdict.why = Some(failure.message),
    }
    printer.answer(&verdict, || verdict.render())?;
    Ok(if verdict.equal == Some(false) { Exit::Unhealthy } else { Exit::Done })
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, NamespaceId, NamespaceInfo, Phase, SwitchPast};

    use super::*;

    fn info(mode: Mode, epoch: u32, history: Vec<SwitchPast>) -> SwitchInfo {
        SwitchInfo {
            namespace: NamespaceInfo {
                id: NamespaceId(1),
                name: "orders".parse().unwrap(),
                mode,
                epoch: Epoch(epoch),
                phase: Phase::Stable,
                members: (1..=3).map(NodeId).collect(),
                copies: 1,
                leader: None,
            },
            progress: None,
            base: None,
            owed: vec![],
            history,
        }
    }

    fn past(epoch: u32, to: Mode, aborted: bool) -> SwitchPast {
        SwitchPast {
            epoch: Epoch(epoch),
            to,
            asked_ms: 1000,
            sealed_ms: 1010,
            ended_ms: 1055,
            attempts: 2,
            apart: vec![NodeId(3)],
            aborted,
            forgotten: vec![],
        }
    }

    #[test]
    fn the_phases_are_the_catalogs() {
        let before = info(Mode::Eventual, 3, vec![past(1, Mode::Strong, false), past(2, Mode::Eventual, false)]);
        let mut after = info(Mode::Strong, 4, before.history.clone());
        after.history.extend([past(3, Mode::Strong, true), past(3, Mode::Strong, false)]);
        after.owed = vec![(NodeId(3), Epoch(3))];
        let verdict = Verdict::of(&before, &after, Mode::Strong).unwrap();
        assert_eq!(
            verdict.phases.iter().map(|p| (p.phase, p.ms)).collect::<Vec<_>>(),
            [("gathering", 10), ("stopped", 45), ("in all", 55)]
        );
        let text = verdict.render();
        for line in [
            "orders is strong now (epoch 4); it was eventual (epoch 3)",
            "writes were stopped 2 times",
            "completed without node 3",
            "until they arrive, tombstones are kept. If the node is lost for good: duet ns forget orders 3",
        ] {
            assert!(text.contains(line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn an_abort_is_no_switch() {
        let strong = info(Mode::Strong, 2, vec![]);
        let through = info(Mode::Eventual, 3, vec![past(2, Mode::Eventual, true)]);
        let stays = info(Mode::Strong, 2, vec![]);
        for (after, words) in [(stays, "remains strong in epoch 2"), (through, "becomes strong again by itself")] {
            let failure = Verdict::of(&strong, &after, Mode::Eventual).unwrap_err();
            assert!(failure.message.contains(words) && failure.code == "aborted", "{failure}");
        }
    }
}
