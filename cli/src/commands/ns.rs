//! `duet ns`: manages namespaces.

use std::{collections::BTreeMap, time::Duration};

use duet_client::{Admin, Client, ClientError, NewNamespace, SettingsChange, SwitchInfo};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, label, on_terminal, say, table},
    prompt::{accept, confirm},
};
use duet_proto::{
    KeyRange, LateState, LateWrite, Mode, NamespaceId, NamespaceInfo, NamespaceName, NodeId, Phase, Query, Response,
    Safeguards, Topology,
};
use duet_report::{
    collect::report,
    past::{self, Late},
    status::{MemberRow, Report, word},
};
use duet_routing::Routed;
use futures::{StreamExt, stream};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, timeout_at};

use crate::{
    args::{History, Ns},
    commands::{deferred::error_of, loss, quotas, switch, verify},
};

/// The number of late writes that are listed for each member.
const LATE: u32 = 1000;

/// Runs the command.
pub(super) async fn run(client: &Client, args: Ns, printer: Printer) -> Result<Exit, Failure> {
    let admin = client.admin();
    let done = match args {
        Ns::Create { name, mode, replicas, members, copies, history } => {
            super::balance::warn_of_drains(client, &members).await;
            let new = NewNamespace { mode, replicas, members, copies };
            let info = admin.create_namespace(name.as_str(), new).await?;
            if let Some(History(keep)) = history {
                admin.set_history(name.as_str(), keep).await?;
                if keep.is_some() && mode == Mode::Eventual {
                    tell_inactive(&name, "a history");
                }
            }
            brief(&info, printer)
        }
        Ns::Compact { name, revision, yes } => {
            accept(loss::of_compaction(client, &name, revision).await?.as_slice(), yes, "Delete these values?")?;
            admin.compact(name.as_str(), revision).await?;
            printer.answer(&json!({ "namespace": name, "compacted": revision }), String::new)
        }
        Ns::SetHistory { name, history, yes } => set_history(client, &name, history, yes, printer).await,
        Ns::SetDeferred { name, deferred } => set_deferred(client, &name, deferred, printer).await,
        Ns::Place(args) => super::balance::place(client, &args, printer).await,
        Ns::Pin { name } => pin(client, &name, true, printer).await,
        Ns::Unpin { name } => pin(client, &name, false, printer).await,
        Ns::Protect { name } => protect(client, &name, true, printer).await,
        Ns::Unprotect { name } => protect(client, &name, false, printer).await,
        Ns::Quota(args) => quotas::quota(client, &args, printer).await,
        Ns::DefaultQuota(args) => quotas::default_quota(client, &args, printer).await,
        Ns::Record(args) => quotas::record(client, &args, printer).await,
        Ns::List => {
            let mut list = match admin.namespaces().await.map_err(Failure::from) {
                Err(failure) if failure.exit == Exit::Unhealthy => {
                    let Ok(mut known) = client.topology().await.map(|topology| topology.namespaces.clone()) else {
                        return Err(failure);
                    };
                    known.retain(|info| info.id != NamespaceId::SYSTEM);
                    let failure = failure.context("this list comes from one node, and may be out of date");
                    let namespaces = Vec::from_iter(known.iter().map(Document::of));
                    let document = json!({ "namespaces": namespaces, "error": error_of(&failure) });
                    printer.answer(&document, || namespace_table(&known))?;
                    say(format!("duet: {failure}"));
                    return Ok(failure.exit);
                }
                list => list?,
            };
            find_leaders(client, &mut list).await;
            printer.answer(&json!({ "namespaces": Vec::from_iter(list.iter().map(Document::of)) }), || {
                namespace_table(&list)
            })
        }
        Ns::Show { name, late } => return show(client, &name, late, printer).await,
        Ns::Switch(args) => return switch::run(client, &args, printer).await,
        Ns::Verify(args) => return verify::run(client, &args, printer).await,
        Ns::Forget { name, node, yes } => return switch::forget(client, &name, node, yes, printer).await,
        Ns::Members { name, members } => {
            super::balance::warn_of_drains(client, &members).await;
            brief(&admin.set_members(name.as_str(), members).await?, printer)
        }
        Ns::SetReplicas { name, replicas } => {
            let info = admin.set_replicas(name.as_str(), replicas).await?;
            if info.members.len() != replicas as usize {
                say("the cluster changes one replica at a time; to wait for that: duet balance --wait");
            }
            brief(&info, printer)
        }
        Ns::SetCopies { name, copies } => brief(&admin.set_copies(name.as_str(), copies).await?, printer),
        Ns::Delete { name, yes } => {
            if let Some(loss) = loss::of_silent_replicas(client, &name).await {
                say(format!("warning: {loss}"));
            }
            if !yes {
                confirm(&name, &format!("This deletes all data in {name} on every node."))?;
            }
            if let Err(error) = admin.delete_namespace(name.as_str()).await {
                return Err(unfinished(client, &name, error).await);
            }
            printer.answer(&json!({ "deleted": name }), String::new)
        }
    };
    done.map(|()| Exit::Done)
}

/// Asks the members for the leaders that the answering node does not know, because it is no member.
async fn find_leaders(client: &Client, list: &mut [NamespaceInfo]) {
    let unknown = list.iter_mut().filter(|info| info.mode == Mode::Strong && info.leader.is_none());
    let mut unknown = BTreeMap::from_iter(unknown.map(|info| (info.id, info)));
    let members = std::collections::BTreeSet::from_iter(unknown.values().flat_map(|info| info.members.clone()));
    let mut answers = stream::FuturesUnordered::from_iter(
        members.into_iter().map(|node| client.routing().ask(node, Query::Topology.into())),
    );
    while !unknown.is_empty()
        && let Some(answer) = answers.next().await
    {
        let Ok(Response::Topology(topology)) = answer else { continue };
        for known in topology.namespaces.iter().filter(|known| known.leader.is_some()) {
            unknown.remove(&known.id).into_iter().for_each(|info| info.leader = known.leader);
        }
    }
}

async fn pin(client: &Client, name: &NamespaceName, pinned: bool, printer: Printer) -> Result<(), Failure> {
    client.admin().set_pinned(name.as_str(), pinned).await?;
    printer.answer(&json!({ "namespace": name, "pinned": pinned }), String::new)
}

async fn protect(client: &Client, name: &NamespaceName, protected: bool, printer: Printer) -> Result<(), Failure> {
    client.admin().change_settings(name.as_str(), SettingsChange::default().protected(protected)).await?;
    printer.answer(&json!({ "namespace": name, "protected": protected }), String::new)
}

async fn set_history(
    client: &Client,
    name: &NamespaceName,
    new: Option<History>,
    yes: bool,
    printer: Printer,
) -> Result<(), Failure> {
    let reader = client.admin().or_local();
    let history = match new {
        Some(History(keep)) => {
            accept(loss::of_retention(client, name, keep).await?.as_slice(), yes, "Shorten the history?")?;
            client.admin().set_history(name.as_str(), keep).await?
        }
        None => reader.history(name.as_str()).await?,
    };
    tell_if_local(&reader);

    let active = history.is_some() && takes_effect(client, name, "a history").await;
    let document = json!({ "namespace": name, "history": history, "active": active });
    printer.answer(&document, || history.map_or("off".into(), loss::length))
}

/// Returns whether a setting of strong mode applies now, and tells the user if it does not.
async fn takes_effect(client: &Client, name: &NamespaceName, feature: &str) -> bool {
    let mode_in =
        |topology: &Topology| topology.namespaces.iter().find(|info| info.name == *name).map(|info| info.mode);
    let is_eventual = client.topology().await.is_ok_and(|topology| mode_in(&topology) == Some(Mode::Eventual));
    if is_eventual {
        tell_inactive(name, feature);
    }
    !is_eventual
}

fn tell_inactive(name: &NamespaceName, feature: &str) {
    say(format!(
        "warning: {name} is eventual, and only a strong namespace has {feature}. The setting has no effect until: \
         duet ns switch {name} --to strong"
    ));
}

async fn set_deferred(
    client: &Client,
    name: &NamespaceName,
    new: Option<bool>,
    printer: Printer,
) -> Result<(), Failure> {
    let reader = client.admin().or_local();
    let settings = match new {
        Some(new) => client.admin().change_settings(name.as_str(), SettingsChange::default().deferred(new)).await?,
        None => reader.settings(name.as_str()).await?,
    };
    tell_if_local(&reader);

    let active = settings.deferred && takes_effect(client, name, "deferred writes").await;
    let document = json!({ "namespace": name, "deferred": settings.deferred, "active": active });
    printer.answer(&document, || if settings.deferred { "on" } else { "off" }.into())
}

/// Says so if a read of this handle has used one node's view of the catalog.
pub(super) fn tell_if_local(reader: &Admin) {
    if reader.was_local() {
        say("the catalog has no quorum, so this answer comes from one node, and may be out of date");
    }
}

/// The failure of a deletion, with the nodes that it waits for.
async fn unfinished(client: &Client, name: &NamespaceName, error: ClientError) -> Failure {
    let mut failure = Failure::from(error);
    if let (Ok(info), Ok(report)) = (client.admin().namespace(name.as_str()).await, report(client).await) {
        failure.message += &held_up(&info, &report).map_or(String::new(), |why| format!("; {why}"));
    }
    failure
}

/// Names the silent nodes that a change of the namespace waits for, and the command that gives them
/// up.
fn held_up(info: &NamespaceInfo, report: &Report) -> Option<String> {
    let name = &info.name;
    // The catalog does not tell the members before a change, so a silent node counts if it is not a
    // member now.
    let (members, way) = match (info.phase, info.mode) {
        (Phase::Deleting, _) => (true, "duet node remove".to_owned()),
        (Phase::Moving, Mode::Eventual) => (false, format!("duet ns forget {name}")),
        _ => return None,
    };
    let silent = report.nodes.iter().filter(|node| !node.reachable).map(|node| node.id);
    let who: Vec<NodeId> = silent.filter(|node| info.members.contains(node) == members).collect();
    let first = who.first()?;
    let lost = if who.len() == 1 { "does not answer. If it is" } else { "do not answer. For each that is" };
    let mut advice = format!("{} {lost} lost for good, run: {way} {first}", past::nodes(&who));
    if info.phase == Phase::Moving {
        advice += &format!("; if it was to get a new replica, choose other nodes instead: duet ns replicas {name} …");
    }
    Some(advice)
}

fn brief(info: &NamespaceInfo, printer: Printer) -> Result<(), Failure> {
    printer.answer(&Document::of(info), || namespace_table(std::slice::from_ref(info)))
}

/// A namespace in a JSON document.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    info: &'a NamespaceInfo,
    /// The nodes of its replicas, which `info` calls `members`.
    nodes: &'a [NodeId],
}

impl Document<'_> {
    fn of(info: &NamespaceInfo) -> Document<'_> {
        Document { info, nodes: &info.members }
    }
}

/// The JSON document of `duet ns show`.
#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    info: Document<'a>,
    pinned: bool,
    protected: bool,
    deferred: bool,
    auto_copies: bool,
    restoring: bool,
    agreed: bool,
    converged: Option<bool>,
    replicas: &'a [MemberRow],
    switch: past::Document,
    #[serde(skip_serializing_if = "Option::is_none")]
    late: Option<&'a LateWrites>,
}

/// The late writes of all members, and the members that could not list theirs.
#[derive(Serialize)]
struct LateWrites {
    writes: Vec<Late>,
    /// The members that have more late writes than are listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    more: Vec<NodeId>,
    unreachable: BTreeMap<NodeId, String>,
}

async fn show(client: &Client, name: &NamespaceName, late: bool, printer: Printer) -> Result<Exit, Failure> {
    // Without a quorum each read waits, so all of them wait together.
    let reader = client.admin().or_local();
    let (switches, safeguards, settings) =
        tokio::join!(reader.switch(name.as_str()), reader.safeguards(name.as_str()), reader.settings(name.as_str()));
    let mut switches = switches?;
    let settings = settings?;
    tell_if_local(&reader);

    find_leaders(client, std::slice::from_mut(&mut switches.namespace)).await;
    let info = &switches.namespace;
    let late = if late { Some(late_writes(client, &switches).await) } else { None };
    let report = report(client).await?;
    // The answering node may not know a new namespace yet.
    let row = report.namespaces.iter().find(|row| row.id == info.id.0);
    let Safeguards { pinned, restoring, .. } = safeguards.unwrap_or_default();
    let shown = Shown {
        info: Document::of(info),
        pinned,
        protected: settings.protected,
        deferred: settings.deferred,
        auto_copies: info.copies == 1 && !settings.one_copy,
        restoring,
        agreed: row.is_none_or(|row| row.agreed),
        converged: row.and_then(|row| row.converged),
        replicas: row.map_or(&[], |row| &row.members),
        switch: past::Document::of(&switches),
        late: late.as_ref(),
    };
    printer.answer(&shown, || {
        let mut text = namespace_table(std::slice::from_ref(info));
        if let Some(row) = row {
            text += &format!("\n{}", row.render());
        }
        text += &match shown.converged {
            _ if info.phase == Phase::Moving => {
                "\nthe table may lack a new replica; duet balance shows the move and its progress\n".into()
            }
            Some(true) => format!("\nall {} have the same data\n", label("replicas")),
            Some(false) => format!("\nthe {} do not all have the same data yet\n", label("replicas")),
            None => String::new(),
        };
        text += &held_up(info, &report)
            .map_or(String::new(), |why| format!("\nthe namespace is {}: {why}\n", word(info.phase)));
        if pinned {
            text += &format!("\nthe namespace is pinned to its mode; duet ns unpin {name} allows switches\n");
        }
        if shown.protected {
            text +=
                &format!("\nthe namespace is protected; duet ns unprotect {name} allows to delete or replace it\n");
        }
        if info.mode == Mode::Eventual && info.copies == 1 {
            text += &match shown.auto_copies {
                true => {
                    "\ncopies are auto: a write waits for a second disk as long as a second replica answers\n".into()
                }
                false => {
                    format!("\na write waits for one disk only; to wait for two: duet ns set-copies {name} auto\n")
                }
            };
        }
        if shown.deferred && info.mode == Mode::Eventual {
            text += "\nthe namespace will accept deferred writes after a switch to strong\n";
        } else if shown.deferred {
            text += &format!("\nthe namespace accepts deferred writes; duet deferred {name} lists them\n");
        }
        if restoring {
            text += "\nthe namespace is being restored, and serves only the role admin; \
                     if duet restore was interrupted, run it again\n";
        }
        text += &past::render(&switches);
        late.as_ref().map_or(text.clone(), |late| text + &late.render(&switches))
    })?;
    Ok(if row.is_some_and(|row| row.alarmed()) { Exit::Unhealthy } else { Exit::Done })
}

/// Asks all members for late writes, and former members that may still have some.
async fn late_writes(client: &Client, switches: &SwitchInfo) -> LateWrites {
    let owed = switches.owed.iter().map(|(node, _)| *node);
    let nodes: std::collections::BTreeSet<NodeId> = switches.namespace.members.iter().copied().chain(owed).collect();
    let admin = client.admin().timeout(client.options().status_patience.max(Duration::from_secs(2)));
    let name = &switches.namespace.name;
    let ask = nodes.into_iter().map(|node| {
        let admin = admin.clone();
        async move { (node, admin.late(name.as_str(), node, LATE + 1).await) }
    });
    let mut late = LateWrites { writes: Vec::new(), more: Vec::new(), unreachable: BTreeMap::new() };
    let answers = futures::future::join_all(ask).await;
    let deadline = Instant::now() + client.options().timeout;
    for (node, answer) in answers {
        match answer {
            Ok(mut writes) => {
                if past::is_unlisted(&switches.owed, node, &writes) {
                    late.unreachable.insert(node, past::UNLISTED.into());
                }
                if writes.len() > LATE as usize {
                    writes.truncate(LATE as usize);
                    late.more.push(node);
                }
                let judge = async |write: LateWrite| {
                    let superseded = is_superseded(client, name, &write, deadline).await;
                    Late::of(node, write, superseded)
                };
                late.writes.extend(stream::iter(writes).map(judge).buffered(64).collect::<Vec<_>>().await);
            }
            Err(error) => drop(late.unreachable.insert(node, error.to_string())),
        }
    }
    late
}

/// Returns whether a late write was merged, and its key shows a newer write. Returns `None` for a typed value, in which
/// several writes count, and if the key cannot be read.
async fn is_superseded(client: &Client, name: &NamespaceName, write: &LateWrite, deadline: Instant) -> Option<bool> {
    let namespace = client.namespace(name.as_str()).ok().filter(|_| write.state == LateState::Brought)?;
    let look = async {
        let mut items = namespace.items(KeyRange::key(write.key.clone())).page(1);
        if items.next().await.transpose().ok()?.is_some() {
            return None;
        }
        let found = namespace.get(write.key.clone()).await.ok()?;
        Some(found.map_or(!write.tombstone, |found| found.stamp > write.stamp))
    };
    timeout_at(deadline, look).await.ok()?
}

impl LateWrites {
    fn render(&self, switches: &SwitchInfo) -> String {
        let mut text = String::from("\n");
        if self.writes.is_empty() {
            text += if self.unreachable.is_empty() {
                "no late writes\n"
            } else {
                "the other nodes have no late writes\n"
            };
        } else {
            text += &past::render_late(&self.writes);
        }
        for node in &self.more {
            text += &format!("node {node} has more late writes; only its first {LATE} are shown\n");
        }
        for (node, why) in &self.unreachable {
            let owed = switches.owed.iter().any(|(owed, _)| owed == node);
            let what = if owed { "may have late writes that are still missing" } else { "may have late writes" };
            text += &match why.as_str() {
                past::UNLISTED => format!("node {node} {what}: {why}\n"),
                _ => format!("node {node} {what}, but cannot be reached ({why})\n"),
            };
        }
        text
    }
}

fn namespace_table(list: &[NamespaceInfo]) -> String {
    let rows = list.iter().map(|n| {
        vec![
            n.name.to_string(),
            n.mode.to_string(),
            n.epoch.to_string(),
            word(n.phase),
            n.members.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            n.leader.map_or_else(|| "–".into(), |l| l.to_string()),
            // The setting has no effect in strong mode. Scripts still read it there.
            if n.mode == Mode::Strong && on_terminal() { "majority".into() } else { n.copies.to_string() },
        ]
    });
    table(&["NAMESPACE", "MODE", ">EPOCH", "PHASE", label("REPLICAS"), ">LEADER", ">COPIES"], rows)
}
