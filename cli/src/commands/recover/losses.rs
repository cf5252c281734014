//! What a recovery may lose in each namespace.

use std::collections::BTreeSet;

use duet_command::output::{count, moment, table};
use duet_proto::{
    ClockSteps, Mode, NamespaceId, NamespaceName, NodeId, Phase, origin,
    recovery::{Generation, Replica, SurveyedNamespace},
};
use duet_recovery::Survey;
use duet_report::{past::nodes, text::some_of};
use serde::Serialize;

use super::fallback::Outdated;

#[derive(Serialize)]
pub(super) struct Losses {
    pub(super) lost: BTreeSet<NodeId>,
    survivors: Vec<NodeId>,
    generation: u32,
    recovered: bool,
    namespaces: Vec<Affected>,
    /// The namespaces that accept deferred writes. The survivors cannot know which writes wait on a lost node.
    pub(super) deferred: Vec<NamespaceName>,
    #[serde(skip)]
    steps: ClockSteps,
}

#[derive(Serialize)]
struct Affected {
    #[serde(skip)]
    id: NamespaceId,
    name: NamespaceName,
    mode: Mode,
    /// The survivors with its data.
    replicas: Vec<NodeId>,
    keys: u64,
    loss: Loss,
    /// The time up to which the survivors have all writes, if they have any of each lost member.
    safe_until_ms: Option<u64>,
    /// Whether a lost node may have writes from before a switch.
    late_writes: bool,
    /// Whether a switch to strong is given up.
    aborts_switch: bool,
    /// Whether it goes back to the data from before a switch or a restore that its survivors have missed.
    from_fallback: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum Loss {
    Nothing,
    LatestWrites,
    /// No survivor has reached the present epoch yet.
    Unknown,
    Everything,
}

impl Losses {
    pub(super) fn new(survey: &Survey, generation: &Generation, lost: BTreeSet<NodeId>, steps: ClockSteps) -> Losses {
        let is_affected = |entry: &&SurveyedNamespace| {
            entry.info.phase != Phase::Deleting && entry.involved.iter().any(|node| generation.is_lost(*node))
        };
        let mut namespaces = Vec::from_iter(
            survey
                .newest()
                .namespaces
                .values()
                .filter(is_affected)
                .map(|entry| Affected::new(survey, generation, entry, &steps)),
        );
        // The worst ones are last, where a terminal still shows them.
        namespaces.sort_by_key(|one| (one.loss, one.name.clone()));
        Losses {
            lost,
            survivors: survey.0.keys().copied().collect(),
            generation: generation.number,
            recovered: false,
            namespaces,
            deferred: Vec::new(),
            steps,
        }
    }

    pub(super) fn render(&self) -> String {
        if self.deferred.is_empty() {
            return self.table();
        }
        let names = some_of(&self.deferred);
        format!(
            "{}\nwarning: deferred writes to {names} may wait on the lost nodes; they will never run",
            self.table()
        )
    }

    fn table(&self) -> String {
        if self.namespaces.is_empty() {
            return "no namespace has these nodes any more".into();
        }
        let row = |one: &Affected| {
            vec![
                one.name.to_string(),
                one.mode.to_string(),
                if one.replicas.is_empty() { "no node".into() } else { nodes(&one.replicas) },
                if one.replicas.is_empty() { "–".into() } else { count(one.keys) },
                one.describe(),
            ]
        };
        table(&["NAMESPACE", "MODE", "LEFT ON", ">KEYS", "MAY LOSE"], self.namespaces.iter().map(row))
    }

    /// Returns the namespaces of which no survivor has a current replica.
    pub(super) fn without_replica(&self) -> Vec<NamespaceId> {
        self.namespaces.iter().filter(|one| one.replicas.is_empty()).map(|one| one.id).collect()
    }

    /// Notes that a namespace continues from fallback copies.
    pub(super) fn go_back(&mut self, name: &NamespaceName, outdated: Outdated) {
        let Some(one) = self.namespaces.iter_mut().find(|one| one.name == *name) else { return };
        one.from_fallback = true;
        one.loss = Loss::LatestWrites;
        one.replicas = outdated.nodes;
        one.keys = outdated.keys;
        one.safe_until_ms = Some(outdated.time_ms).filter(|ms| *ms > 0).map(|ms| self.steps.date_of(ms));
    }

    /// Notes the result.
    pub(super) fn complete(&mut self, after: &Survey) {
        self.recovered = true;
        // A namespace that continues from fallback copies has a new id.
        let left = after.newest().namespaces.values().filter(|entry| entry.info.phase != Phase::Deleting);
        let left = BTreeSet::from_iter(left.map(|entry| &entry.info.name));
        for one in &mut self.namespaces {
            let exists = left.contains(&one.name);
            one.loss = if exists { one.loss.min(Loss::LatestWrites) } else { Loss::Everything };
        }
    }

    pub(super) fn conclusion(&self) -> String {
        let gone =
            Vec::from_iter(self.namespaces.iter().filter(|one| one.loss == Loss::Everything).map(|one| &one.name));
        let gone = if gone.is_empty() {
            String::new()
        } else {
            format!("✗ no replica was left of {}; use duet snapshot restore\n", some_of(&gone))
        };
        let back = Vec::from_iter(self.namespaces.iter().filter(|one| one.from_fallback).map(|one| &one.name));
        let back = if back.is_empty() {
            String::new()
        } else {
            format!(
                "✗ only outdated data was left of {}; restore a snapshot if you have a newer one\n",
                some_of(&back)
            )
        };
        format!(
            "{gone}{back}the cluster serves again, with {}\nsave a snapshot now, and add nodes (duet node invite, or add); \
             the namespaces then get their replicas back",
            nodes(&self.survivors)
        )
    }
}

impl Affected {
    fn new(survey: &Survey, generation: &Generation, entry: &SurveyedNamespace, steps: &ClockSteps) -> Affected {
        let info = &entry.info;
        let copies = survey.copies(entry);
        let logs = survey.logs(entry);
        let gone = Vec::from_iter(entry.involved.iter().filter(|node| !copies.whole.contains(node)));
        let (is_safe, safe_until) = match info.mode {
            // Each majority includes one of half of the voters.
            Mode::Strong => (
                logs.source().is_some_and(|(_, log)| {
                    log.voters.iter().all(|voters| 2 * logs.surviving(voters) >= voters.len())
                }),
                Some(copies.coverage.last.hlc),
            ),
            Mode::Eventual => {
                let seen = copies
                    .coverage
                    .frontiers
                    .iter()
                    .filter(|frontier| frontier.epoch == info.epoch)
                    .flat_map(|frontier| &frontier.seen);
                let last_of = |node: &&NodeId| {
                    seen.clone().filter(|(of, _)| origin::node(*of) == **node).map(|(_, hlc)| *hlc).max()
                };
                (
                    info.phase != Phase::Moving && gone.len() < info.copies as usize,
                    gone.iter().map(last_of).min().flatten(),
                )
            }
        };
        let loss = match (copies.whole.is_empty(), survey.is_settled(entry)) {
            (true, true) => Loss::Everything,
            (true, false) => Loss::Unknown,
            _ if is_safe => Loss::Nothing,
            _ => Loss::LatestWrites,
        };
        let keys = survey
            .holders(entry)
            .filter_map(|(_, own)| if let Replica::Whole { keys, .. } = own.replica { Some(keys) } else { None });
        Affected {
            id: info.id,
            name: info.name.clone(),
            mode: info.mode,
            replicas: copies.whole,
            keys: keys.max().unwrap_or(0),
            loss,
            safe_until_ms: safe_until.map(|hlc| hlc.millis()).filter(|ms| *ms > 0).map(|ms| steps.date_of(ms)),
            aborts_switch: (info.mode, info.phase) == (Mode::Eventual, Phase::Switching),
            from_fallback: false,
            late_writes: entry.owed.iter().any(|node| generation.is_lost(*node)),
        }
    }

    fn describe(&self) -> String {
        let what = if self.name.is_system() { "changes of namespaces, nodes and permissions" } else { "writes" };
        let text = match (self.loss, self.safe_until_ms) {
            (Loss::Nothing, _) => "nothing".into(),
            (Loss::LatestWrites, Some(time_ms)) => format!("{what} after {}", moment(time_ms)),
            (Loss::LatestWrites, None) => format!("{what} that the lost nodes had not passed on"),
            (Loss::Unknown, _) => {
                "✗ perhaps everything: its survivors have missed a switch; first save them with duetd --dump".into()
            }
            (Loss::Everything, _) => "✗ everything: it is deleted".into(),
        };
        text + if self.late_writes { "; late writes from before a switch" } else { "" }
            + if self.aborts_switch { "; its switch to strong" } else { "" }
            + if self.from_fallback { "; ✗ its survivors have missed a switch or a restore" } else { "" }
    }
}
