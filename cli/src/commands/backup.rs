//! `duet backup`: writes each namespace into a file, and a list with the settings of all
//! namespaces.

use std::{fs, io::Write, os::unix::fs::OpenOptionsExt, path::Path};

use duet_client::Client;
use duet_proto::{ClusterName, Error, Mode, NamespaceInfo, NamespaceName, NamespacePolicy, Phase, Retention, Role};
use serde::{Deserialize, Serialize};

use super::export::export_file;
use crate::{
    args::{Backup, Export, ExportFormat, Range},
    failure::{Failure, about},
    files::replace,
    output::{Printer, count, say, table},
};

/// The name of the list. It is written last, so a backup without it may be incomplete.
pub(super) const LIST: &str = "backup.json";
/// The name of the file with the table of rights. It exists only if the table has entries.
pub(super) const RIGHTS: &str = "rights.json";
/// The contents of a backup.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct List {
    pub(super) cluster: ClusterName,
    pub(super) namespaces: Vec<Kept>,
}

/// A namespace in a backup. Its records are in `NAME.jsonl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Kept {
    pub(super) name: NamespaceName,
    pub(super) mode: Mode,
    /// The number of its members.
    pub(super) members: u32,
    pub(super) copies: u32,
    /// How long it keeps earlier values. Backups of earlier releases do not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) history: Option<Retention>,
    /// Its quotas and the recording of its requests, if it has any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) terms: Option<NamespacePolicy>,
    pub(super) records: u64,
}

/// Runs the command.
pub(super) async fn run(client: &Client, verb: &Backup, printer: Printer) -> Result<(), Failure> {
    let topology = client.topology().await?;
    // With --local, a single member may have to do. Its view of the catalog can be old.
    let all = if verb.local { topology.namespaces.clone() } else { client.admin().namespaces().await? };
    fs::create_dir_all(&verb.dir).map_err(about(&verb.dir))?;
    if fs::read_dir(&verb.dir).map_err(about(&verb.dir))?.next().is_some() {
        return Err(Failure::failed(format!(
            "the directory {} is not empty; choose another one for the backup",
            verb.dir.display()
        )));
    }
    let mut list = List { cluster: topology.cluster.clone(), namespaces: Vec::new() };
    keep_rights(client, &verb.dir.join(RIGHTS)).await?;
    let usage: Vec<_> = client.usage(None).await?.into_values().flatten().flatten().collect();
    for info in all.iter().filter(|info| !info.name.is_system() && info.phase != Phase::Deleting) {
        let terms = usage.iter().find(|usage| usage.namespace == info.name).map(|usage| usage.terms);
        list.namespaces.push(Kept { terms, ..keep(client, verb, info).await? });
    }
    let text = serde_json::to_vec_pretty(&list).map_err(|error| Failure::failed(error.to_string()))?;
    replace(&verb.dir.join(LIST), &text)?;
    printer.answer(&list, || list.render())
}

/// Writes the table of rights. Only an administrator of the cluster sees all of it.
async fn keep_rights(client: &Client, path: &Path) -> Result<(), Failure> {
    match client.whoami().await {
        Ok(me) if me.certificate == Role::Admin => {}
        Err(error) if !matches!(error.cluster(), Some(Error::NeedsUpgrade { .. })) => return Err(error.into()),
        _ => return Ok(()),
    }
    let mut realms = client.admin().rights(None).await?;
    realms.retain(|part| part.realm.revision > 0);
    if realms.is_empty() {
        return Ok(());
    }
    let text = serde_json::to_vec(&realms).map_err(|error| Failure::failed(error.to_string()))?;
    // The file has the hashes of passwords.
    let mut file = fs::File::options().write(true).create_new(true).mode(0o600).open(path).map_err(about(path))?;
    file.write_all(&text).and_then(|()| file.sync_all()).map_err(about(path))
}

async fn keep(client: &Client, verb: &Backup, info: &NamespaceInfo) -> Result<Kept, Failure> {
    let export = Export {
        namespace: info.name.clone(),
        file: file_of(&verb.dir, &info.name),
        format: Some(ExportFormat::Jsonl),
        range: Range::default(),
        resume: false,
        local: verb.local,
    };
    let done = export_file(client, &export).await.map_err(|failure| failure.context(&info.name))?;
    let members = u32::try_from(info.members.len()).unwrap_or(u32::MAX);
    let history = history(client, verb, &info.name).await.map_err(|failure| failure.context(&info.name))?;
    let (name, mode, copies) = (info.name.clone(), info.mode, info.copies);
    Ok(Kept { name, mode, members, copies, history, terms: None, records: done.records })
}

/// Returns how long a namespace keeps earlier values, if the cluster can tell.
async fn history(client: &Client, verb: &Backup, name: &NamespaceName) -> Result<Option<Retention>, Failure> {
    match client.admin().history(name.as_str()).await {
        // A cluster of this level keeps no history.
        Err(error) if matches!(error.cluster(), Some(Error::NeedsUpgrade { .. })) => Ok(None),
        // Without a majority, the records matter more.
        Err(error) if verb.local => {
            say(format!("{name}: the backup lacks the setting of the history, because {error}"));
            Ok(None)
        }
        history => Ok(history?),
    }
}

pub(super) fn file_of(dir: &Path, name: &NamespaceName) -> std::path::PathBuf {
    dir.join(format!("{name}.jsonl"))
}

impl List {
    pub(super) fn render(&self) -> String {
        let row = |kept: &Kept| vec![kept.name.to_string(), kept.mode.to_string(), count(kept.records)];
        table(&["NAMESPACE", "MODE", ">RECORDS"], self.namespaces.iter().map(row))
    }
}
