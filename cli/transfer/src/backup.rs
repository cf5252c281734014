//! `duet backup`: writes each namespace into a file, and a list with the settings of all
//! namespaces.

use std::{collections::HashMap, fs, path::Path, time::Duration};

use duet_client::{Client, ClientError, DefaultQuota, EachNode};
use duet_command::{
    args::Range,
    connection::open,
    failure::{Failure, about},
    files::{NewFile, private_folder, replace},
    output::{Printer, count, say, table},
};
use duet_proto::{
    Admin, ClusterName, Error, Mode, NamedRightsTable, NamespaceInfo, NamespaceName, NamespacePolicy, NodeId, Phase,
    Response, Retention, Role, WayInBug, content,
};
use duet_report::text::some_of;
use duet_routing::Routed;
use futures::{StreamExt, TryStreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::{
    completeness,
    continuity::revision,
    export::{KEEP_TTLS, Origin, early_expiries, write_namespace},
    snapshot::{current_node, unexpected},
};
use crate::args::{Backup, Export, ExportFormat};

/// The name of the list. It is written last, so a backup without it may be incomplete.
pub(super) const LIST: &str = "backup.json";
/// The name of the file with the table of rights. It exists only if the table has entries.
pub(super) const RIGHTS: &str = "rights.json";
/// The time that a backup with `--local` waits for a setting, which needs a majority.
const LOCAL_PATIENCE: Duration = Duration::from_secs(2);
/// The number of namespaces that are read at a time. A small one takes six round trips, and little else.
const AT_ONCE: usize = 8;

/// The contents of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct List {
    pub(super) cluster: ClusterName,
    pub(super) namespaces: Vec<BackedUpNamespace>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) default_quotas: Vec<DefaultQuota>,
}

/// A namespace in a backup. Its records are in `NAME.jsonl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct BackedUpNamespace {
    pub(super) name: NamespaceName,
    pub(super) mode: Mode,
    /// The number of its members.
    pub(super) members: u32,
    /// Their nodes, if its replicas were fixed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) fixed_nodes: Vec<NodeId>,
    /// The least number of copies.
    pub(super) copies: u32,
    /// Whether it had chosen one copy in place of `auto`.
    #[serde(default)]
    pub(super) one_copy: bool,
    /// How long it keeps earlier values. Backups of earlier releases do not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<Retention>,
    /// Its quotas and the recording of its requests, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) terms: Option<NamespacePolicy>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) disk_quota: Option<u64>,
    pub(super) records: u64,
    /// The values that were left out because they have a lease.
    #[serde(default)]
    pub(super) leased: u64,
    /// Whether it was closed, by itself or with the cluster. Backups of earlier releases tell that only in their rights.
    #[serde(default)]
    pub(super) closed: bool,
    #[serde(default)]
    pub(super) pinned: bool,
    #[serde(default)]
    pub(super) protected: bool,
    /// Whether it accepts deferred writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) deferred: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) leader_zone: Option<duet_client::Zone>,
    /// The revision of a strong namespace when its last record was read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) revision: Option<u64>,
    /// Whether it may lack acknowledged writes, because too few of its eventual replicas answered, or some have late writes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) incomplete: bool,
    /// Whether some expiry times may be too early, because a node gave them without the time of the cluster.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) early_expiries: bool,
}

/// Runs the command.
pub async fn run(client: &Client, args: &Backup, printer: Printer) -> Result<(), Failure> {
    let topology = client.topology().await?;
    // A node that is cut off would tell old namespaces, permissions and quotas.
    let node = match args.local {
        true => current_node_if_any(client).await,
        false => Some(current_node(client).await.map_err(with_advice)?),
    };
    let all = match node {
        Some(_) => {
            let answer = client.admin().routing().run_repeatable(node, Admin::ListNamespaces).await?;
            content!(Namespaces)(answer.response).ok_or_else(unexpected)?
        }
        None => topology.namespaces.clone(),
    };
    private_folder(&args.dir).map_err(about(&args.dir))?;
    if fs::read_dir(&args.dir).map_err(about(&args.dir))?.next().is_some() {
        return Err(Failure::failed(format!(
            "the directory {} is not empty; choose another one for the backup",
            args.dir.display()
        )));
    }
    let copies = crate::copies::left_out(client).await?;
    let is_own = |info: &NamespaceInfo| !info.name.is_system() && !copies.contains(&info.name);
    let all = Vec::from_iter(all.into_iter().filter(|info| is_own(info) && info.phase != Phase::Deleting));
    if let Err(error) = client.admin().note_backup(all.len() as u64).await {
        say(format!("warning: the audit log may lack this backup, because {error}"));
    }
    let mut list = List { cluster: topology.cluster.clone(), namespaces: Vec::new(), default_quotas: Vec::new() };
    let tables = keep_rights(client, node, &args.dir.join(RIGHTS)).await?;
    let usage = setting(args, &NamespaceName::system(), "quotas", from_nodes(node, client.usage(None))).await?;
    let admin = client.admin().timeout(patience(client, args));
    let storage =
        setting(args, &NamespaceName::system(), "disk quotas", from_nodes(node, client.storage(None))).await?;
    list.default_quotas = setting(args, &NamespaceName::system(), "default quotas", admin.default_quotas()).await?;
    let disk_quotas = HashMap::<_, _>::from_iter(storage.iter().filter_map(|of| Some((&of.namespace, of.quota?))));
    let terms = HashMap::<_, _>::from_iter(usage.iter().map(|usage| (&usage.namespace, usage.terms)));
    let keep_one = async |info: &NamespaceInfo| {
        let mut gaps = Vec::new();
        let safeguards = setting(args, &info.name, "pin", admin.safeguards(info.name.as_str())).await?;
        if safeguards.restoring {
            gaps.push(format!("{} is left out, because it is being restored and may lack records", info.name));
            return Ok::<_, Failure>((None, gaps));
        }
        let settings = async { admin.settings(info.name.as_str()).await.map(Some) };
        let settings = setting(args, &info.name, "protection", settings).await?;
        let kept = BackedUpNamespace {
            terms: terms.get(&info.name).copied(),
            disk_quota: disk_quotas.get(&info.name).copied(),
            closed: is_closed(&tables, &info.name),
            pinned: safeguards.pinned,
            protected: settings.as_ref().is_some_and(|settings| settings.protected),
            one_copy: settings.as_ref().is_some_and(|settings| settings.one_copy),
            deferred: settings.is_some_and(|settings| settings.deferred),
            ..keep(client, args, info, node, &mut gaps).await?
        };
        Ok((Some(kept), gaps))
    };
    let mut gaps = Vec::new();
    let mut kept = stream::iter(Vec::from_iter(all.iter().map(|info| Box::pin(keep_one(info))))).buffered(AT_ONCE);
    while let Some((namespace, own_gaps)) = kept.try_next().await? {
        list.namespaces.extend(namespace);
        gaps.extend(own_gaps);
    }
    let text = serde_json::to_vec_pretty(&list).map_err(|error| Failure::failed(error.to_string()))?;
    replace(&args.dir.join(LIST), &text)?;
    gaps.extend(list.doubt_of_expiries().map(|doubt| format!("{doubt} ({KEEP_TTLS})")));
    completeness::judge("backup", &args.dir.display().to_string(), &gaps, args.local)?;
    printer.answer(&list, || list.render())
}

/// Returns a current node. Without one, it warns and returns `None`.
async fn current_node_if_any(client: &Client) -> Option<NodeId> {
    let why = match timeout(LOCAL_PATIENCE, current_node(client)).await {
        Ok(Ok(node)) => return Some(node),
        Ok(Err(error)) if error.is_denied() => "a client without any grant cannot ask the catalog",
        _ => "no node reaches a majority",
    };
    say(format!("warning: {why}, so the backup may lack namespaces and writes"));
    None
}

/// Adds the next step to the failure to find a current node.
fn with_advice(error: ClientError) -> Failure {
    let advice = if error.is_denied() { "; any grant suffices, too, and --local needs none" } else { "" };
    let mut failure = Failure::from(error);
    failure.message += advice;
    failure
}

/// Returns the answer of the `current` node. Each node knows the quotas of all namespaces, but another one may be cut off. Without
/// a current node, any answer has to do.
async fn from_nodes<T>(
    current: Option<NodeId>,
    answers: impl Future<Output = Result<EachNode<Vec<T>>, ClientError>>,
) -> Result<Vec<T>, ClientError> {
    let mut answers = answers.await?;
    if let Some(node) = current {
        return answers.remove(&node).ok_or(Error::NodeNotFound { node })?;
    }
    answers.into_values().reduce(Result::or).ok_or_else(unexpected)?
}

/// Writes the table of rights, if this client sees all of it. Returns the part that it sees.
async fn keep_rights(client: &Client, node: Option<NodeId>, path: &Path) -> Result<Vec<NamedRightsTable>, Failure> {
    let me = client.whoami().await?;
    let Response::Rights(mut tables) =
        client.admin().routing().run_repeatable(node, Admin::ShowRights { name: None }).await?.response
    else {
        return Err(unexpected().into());
    };
    tables.retain(|part| part.realm.revision > 0);
    if me.certificate != Role::Admin {
        say("without the role admin, the backup lacks the users and roles, and the namespaces that you may not see");
    } else if !tables.is_empty() {
        let text = serde_json::to_vec(&tables).map_err(|error| Failure::failed(error.to_string()))?;
        replace(path, &text)?;
    }
    Ok(tables)
}

/// Returns whether a namespace is closed, by its own rights table or by that of the cluster.
pub(super) fn is_closed(tables: &[NamedRightsTable], name: &NamespaceName) -> bool {
    tables.iter().any(|part| part.realm.closed && part.namespace.as_ref().is_none_or(|of| of == name))
}

/// Writes the records of a namespace, and adds the reasons why they may be incomplete to `gaps`.
async fn keep(
    client: &Client,
    args: &Backup,
    info: &NamespaceInfo,
    current: Option<NodeId>,
    gaps: &mut Vec<String>,
) -> Result<BackedUpNamespace, Failure> {
    let reads_any_replica = WayInBug::BackupsReadLocally.is_planted() || WayInBug::BackupsOfAnyEpoch.is_planted();
    let export = Export {
        namespace: info.name.clone(),
        file: file_of(&args.dir, &info.name),
        format: None,
        range: Range::default(),
        at: None,
        resume: false,
        local: args.local || reads_any_replica,
    };
    let origin = Origin { client, info, current: current.filter(|_| !reads_any_replica), local: export.local };
    let mut file = NewFile::open(&export.file)?;
    let done = write_namespace(&origin, &export, ExportFormat::Jsonl, &mut file).await;
    let done = done.map_err(|failure| failure.context(&info.name))?;
    file.finish()?;
    let incomplete = !done.gaps.is_empty() && !args.local;
    gaps.extend(done.gaps);

    let members = u32::try_from(info.members.len()).unwrap_or(u32::MAX);
    let admin = client.admin();
    let namespace = open(client, &info.name, false)?;
    let admin = admin.timeout(patience(client, args));
    let namespace = namespace.timeout(patience(client, args));
    let history = setting(args, &info.name, "setting of the history", admin.history(info.name.as_str())).await?;
    let placement = async { admin.placement(info.name.as_str()).await.map(Some) };
    let placement = setting(args, &info.name, "placement", placement).await?;
    let is_fixed = placement.as_ref().is_some_and(|placement| !placement.automatic);
    let revision = match info.mode {
        Mode::Strong => setting(args, &info.name, "revision", revision(&namespace)).await?,
        Mode::Eventual => None,
    };
    let name = info.name.clone();
    let mode = info.mode;
    let copies = info.copies;
    Ok(BackedUpNamespace {
        name,
        mode,
        members,
        fixed_nodes: if is_fixed { info.members.clone() } else { Vec::new() },
        copies,
        history,
        terms: None,
        disk_quota: None,
        records: done.records,
        leased: done.leased,
        closed: false,
        pinned: false,
        protected: false,
        deferred: false,
        one_copy: false,
        leader_zone: placement.and_then(|placement| placement.leader_zone),
        revision,
        incomplete,
        early_expiries: done.has_early_expiries,
    })
}

/// Returns the timeout for the settings of a namespace.
fn patience(client: &Client, args: &Backup) -> Duration {
    if args.local { LOCAL_PATIENCE } else { client.options().timeout }
}

/// Returns a setting of a namespace, or its default if the cluster does not tell it.
async fn setting<T: Default>(
    args: &Backup,
    name: &NamespaceName,
    what: &str,
    answer: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, Failure> {
    match answer.await {
        // Without a majority, or without the right to see the settings, the records matter more.
        Err(error) if args.local || error.is_denied() => {
            say(format!("{name}: the backup lacks the {what} ({error})"));
            Ok(T::default())
        }
        answer => answer.map_err(|error| Failure::from(error).context(name)),
    }
}

pub(super) fn file_of(dir: &Path, name: &NamespaceName) -> std::path::PathBuf {
    dir.join(format!("{name}.jsonl"))
}

impl List {
    /// Names the namespaces that may lack acknowledged writes.
    pub(super) fn doubt(&self) -> Option<String> {
        let names = Vec::from_iter(self.namespaces.iter().filter(|kept| kept.incomplete).map(|kept| &kept.name));
        let lacks_writes = (!names.is_empty())
            .then(|| format!("the backup is incomplete: {} may lack acknowledged writes", some_of(&names)));
        lacks_writes.into_iter().chain(self.doubt_of_expiries()).reduce(|first, second| format!("{first}; {second}"))
    }

    /// Names the namespaces whose expiry times may be too early.
    fn doubt_of_expiries(&self) -> Option<String> {
        let names = Vec::from_iter(self.namespaces.iter().filter(|kept| kept.early_expiries).map(|kept| &kept.name));
        (!names.is_empty()).then(|| early_expiries(&names))
    }

    pub(super) fn render(&self) -> String {
        let row = |kept: &BackedUpNamespace| vec![kept.name.to_string(), kept.mode.to_string(), count(kept.records)];
        table(&["NAMESPACE", "MODE", ">RECORDS"], self.namespaces.iter().map(row))
    }
}
