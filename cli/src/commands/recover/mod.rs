//! `duet recover`: continues without lost nodes. It surveys the survivors and takes the steps that are due, until none is. So it
//! keeps no state, and an interrupted recovery continues when the command runs again. `specs/recovery.md` has the rules.

mod compare;
mod fallback;
mod losses;
mod lost_writes;

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use duet_client::{Client, ClientError};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, say},
    prompt::agree,
};
use duet_proto::{
    Admin, Class, Error, NodeId, Query, Response, WayInBug,
    recovery::{Copies, Generation, RecoveryRequest},
};
use duet_recovery::Survey;
use duet_report::{collect, past::nodes, text::some_of};
use duet_routing::Routed;
use duet_transfer::snapshot::unexpected;
use futures::future::join_all;
use tokio::time::{Instant, sleep};

use self::{fallback::Fallbacks, losses::Losses};
use crate::args::Recover;

const PAUSE: Duration = Duration::from_millis(200);
/// The time in which the survivors notice that a node has just crashed.
const NOTICE_TIME: Duration = Duration::from_secs(15);
/// The command ends if the same namespaces have waited for this long.
const STALL_TIME: Duration = Duration::from_secs(60);

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Recover, printer: Printer) -> Result<(), Failure> {
    if let Some(file) = &args.compare {
        return compare::run(client, file, printer).await;
    }
    let lost = BTreeSet::from_iter(args.lost.iter().copied());
    let survey = check(client, &lost).await?;
    let caller = client.whoami().await.ok().map(|whoami| whoami.user);
    if let Some(node) =
        caller.as_deref().and_then(duet_proto::enrolment::server_of_admin).filter(|node| lost.contains(node))
    {
        let why = format!(
            "this context ends with node {node}; run the command on a survivor, or as an invited administrator"
        );
        return Err(Failure::usage(why));
    }
    let generation = survey.next_generation();
    let mut losses = Losses::new(&survey, &generation, lost, client.routing().clock_steps());
    inspect_fallbacks(client, &survey, &mut losses).await;
    let survivors = Vec::from_iter(survey.0.keys().copied());
    losses.deferred = collect::deferring(&collect::reports_of(client, &survivors).await);
    if args.plan {
        return printer.answer(&losses, || losses.render());
    }
    say(losses.render());
    if !args.yes {
        agree("If the lost nodes still run elsewhere, the cluster splits in two. Are they switched off for good?")?;
        check(client, &losses.lost).await?;
    }
    let mut recovery = Recovery {
        client,
        generation,
        losses: &mut losses,
        survivors: survivors.into_iter().collect(),
        waiting: Vec::new(),
        since: Instant::now(),
    };
    let after = recovery
        .complete()
        .await
        .map_err(|failure| failure.context("the recovery is not complete; run the command again"))?;
    losses.complete(&after);
    printer.answer(&losses, || losses.conclusion())
}

/// Adds the fallback copies to the plan. If a survivor does not show its copy now, the recovery asks again.
async fn inspect_fallbacks(client: &Client, survey: &Survey, losses: &mut Losses) {
    for id in losses.without_replica() {
        let entry = &survey.newest().namespaces[&id];
        if let Ok(Some(fallbacks)) = Fallbacks::open(client, survey, entry).await
            && let Ok(outdated) = fallbacks.inspect().await
        {
            losses.go_back(&entry.info.name, outdated);
        }
    }
}

/// Surveys the survivors. Fails unless all of them answer, and no lost node does.
async fn check(client: &Client, lost: &BTreeSet<NodeId>) -> Result<Survey, Failure> {
    let refuse = |message| Err(Failure { exit: Exit::Unhealthy, code: "not_lost", ..Failure::failed(message) });
    let deadline = Instant::now() + NOTICE_TIME;
    // With many silent nodes, the first attempts may reach no survivor.
    let topology = loop {
        match client.topology().await {
            Err(_) if Instant::now() < deadline => sleep(PAUSE).await,
            answer => break answer?,
        }
    };
    for (node, answer) in
        lost.iter().zip(join_all(lost.iter().map(|node| client.routing().ask(*node, Query::Upgrade.into()))).await)
    {
        if answer.is_ok() {
            return refuse(format!("node {node} still answers, so it is not lost; nothing was done"));
        }
    }
    let mut survivors = BTreeSet::from_iter(
        topology.nodes.iter().filter(|node| node.boot.0 > 0 && !lost.contains(&node.id)).map(|node| node.id),
    );
    loop {
        let survey = survey(client, &survivors)
            .await
            .map_err(|failure| failure.context("each node must answer, or be named in --lost"))?;
        let newest = survey.newest();
        if let Some(&node) =
            lost.iter().find(|node| !newest.nodes.contains_key(node) && !newest.generation.is_lost(**node))
        {
            return Err(Error::NodeNotFound { node }.into());
        }
        // The node that was asked first may have an old catalog.
        let all = BTreeSet::from_iter(
            newest.nodes.iter().filter(|(node, started)| **started && !lost.contains(node)).map(|(node, _)| *node),
        );
        if !all.is_subset(&survivors) {
            survivors.extend(all);
            continue;
        }
        let reached = Vec::from_iter(
            &BTreeSet::from_iter(survey.0.values().flat_map(|inventory| inventory.connected.clone())) - &survivors,
        );
        if reached.is_empty() {
            return Ok(survey);
        }
        if Instant::now() >= deadline {
            return refuse(format!("the other nodes still reach {}; nothing was done", nodes(&reached)));
        }
        sleep(5 * PAUSE).await;
    }
}

async fn survey(client: &Client, nodes: &BTreeSet<NodeId>) -> Result<Survey, Failure> {
    let mut all = BTreeMap::new();
    for (node, answer) in
        nodes.iter().zip(join_all(nodes.iter().map(|node| ask(client, *node, RecoveryRequest::Survey))).await)
    {
        let Response::Inventory(inventory) =
            answer.map_err(|error| Failure::from(error).context(format!("node {node}")))?
        else {
            return Err(unexpected().into());
        };
        all.insert(*node, *inventory);
    }
    if all.is_empty() {
        Err(Failure::failed("no node with a catalog is left; restore a snapshot into a new cluster"))
    } else {
        Ok(Survey(all))
    }
}

async fn ask(client: &Client, node: NodeId, request: RecoveryRequest) -> Result<Response, ClientError> {
    client
        .admin()
        .routing()
        .run_repeatable(Some(node), Admin::Recovery(request.into()))
        .await
        .map(|answer| answer.response)
}

/// A recovery that the operator has confirmed.
struct Recovery<'a> {
    client: &'a Client,
    generation: Generation,
    losses: &'a mut Losses,
    survivors: BTreeSet<NodeId>,
    /// The namespaces that do not serve yet.
    waiting: Vec<String>,
    /// The time of the last progress.
    since: Instant,
}

impl Recovery<'_> {
    async fn complete(&mut self) -> Result<Survey, Failure> {
        loop {
            let failure = match self.round().await {
                Ok(survey) if self.waiting.is_empty() => return Ok(survey),
                Ok(_) => Failure {
                    exit: Exit::Unknown,
                    ..Failure::failed(format!("it waits for {}; see duet status", some_of(&self.waiting)))
                },
                Err(failure) => failure,
            };
            if failure.class == Some(Class::Caller)
                || self.since.elapsed() >= STALL_TIME.max(self.client.options().timeout)
            {
                return Err(failure);
            }
            sleep(PAUSE).await;
        }
    }

    async fn round(&mut self) -> Result<Survey, Failure> {
        let survey = survey(self.client, &self.survivors).await?;
        let (requests, waiting) = survey.steps(&self.generation);
        if waiting != self.waiting {
            self.waiting = waiting;
            self.since = Instant::now();
        }
        let mut asking = Vec::new();
        for (node, request) in requests {
            let request = match request {
                RecoveryRequest::Repair(all) => RecoveryRequest::Repair(self.fall_back(&survey, node, all).await?),
                request => request,
            };
            asking.push(ask(self.client, node, request));
        }
        for answer in join_all(asking).await {
            answer?;
        }
        Ok(survey)
    }

    /// Restores the namespaces that have only fallback copies, because a repair would delete them. Returns the other ones.
    async fn fall_back(&mut self, survey: &Survey, leader: NodeId, all: Vec<Copies>) -> Result<Vec<Copies>, Failure> {
        if WayInBug::RecoversWithoutFallbacks.is_planted() {
            return Ok(all);
        }
        let (orphans, mut others): (Vec<_>, Vec<_>) = all.into_iter().partition(|copies| copies.whole.is_empty());
        if orphans.is_empty() {
            return Ok(others);
        }
        // The first repair also skips the ids that lost nodes may have given out, so it must precede each restore.
        ask(self.client, leader, RecoveryRequest::Repair(std::mem::take(&mut others))).await?;
        for copies in orphans {
            let entry = &survey.newest().namespaces[&copies.namespace];
            let name = &entry.info.name;
            let failed = |failure: Failure| failure.context(format!("the fallback copy of {name}"));
            match Fallbacks::open(self.client, survey, entry).await.map_err(|error| failed(error.into()))? {
                Some(fallbacks) => {
                    let outdated = fallbacks.restore(self.client, survey, entry).await.map_err(failed)?;
                    self.losses.go_back(name, outdated);
                    self.since = Instant::now();
                }
                None => others.push(copies),
            }
        }
        Ok(others)
    }
}
