//! `duet restore`: creates the namespaces of a backup and imports their records.

use std::{fs, io, path::Path, time::Duration};

use duet_client::{Client, ClientError, NewNamespace};
use duet_proto::{Error, NamedRightsTable, NamespaceName, NamespacePolicy, Retention, RightsChange};
use tokio::time::{Instant, sleep};

use super::{
    backup::{Kept, LIST, List, RIGHTS, file_of},
    import::{Trust, import_file},
};
use crate::{
    args::{Import, ImportFormat, Restore},
    entries::first_key,
    failure::{Failure, about},
    output::{Printer, count, counted, say},
    prompt::confirm,
};

/// The time that a new cluster may need until all its nodes have started.
const START_TIME: Duration = Duration::from_secs(30);
/// The pause before a setting is tried again that the cluster does not support yet.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs the command.
pub(super) async fn run(client: &Client, verb: &Restore, printer: Printer) -> Result<(), Failure> {
    let mut list = read_list(&verb.dir)?;
    if let Some(name) = verb.namespaces.iter().find(|name| list.namespaces.iter().all(|kept| kept.name != **name)) {
        return Err(Failure::not_found(format!(
            "the backup in {} does not contain a namespace {name}",
            verb.dir.display()
        )));
    }
    list.namespaces.retain(|kept| verb.namespaces.is_empty() || verb.namespaces.contains(&kept.name));
    let realms = read_rights(&verb.dir)?;
    if verb.namespaces.is_empty() {
        set_rights(client, &realms, None).await?;
    }
    for kept in &list.namespaces {
        put_back(client, verb, kept, &realms).await.map_err(|failure| failure.context(&kept.name))?;
    }
    printer.answer(&list, || list.render())
}

fn read_list(dir: &Path) -> Result<List, Failure> {
    let path = dir.join(LIST);
    let text = fs::read(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            Failure::failed(format!("{} contains no complete backup: {LIST} is missing", dir.display()))
        }
        _ => about(&path)(error),
    })?;
    serde_json::from_slice(&text).map_err(|error| {
        Failure::failed(format!("{} is damaged or does not belong to a backup: {error}", path.display()))
    })
}

fn read_rights(dir: &Path) -> Result<Vec<NamedRightsTable>, Failure> {
    let path = dir.join(RIGHTS);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        text => serde_json::from_slice(&text.map_err(about(&path))?)
            .map_err(|error| Failure::failed(format!("{} is damaged: {error}", path.display()))),
    }
}

/// Restores the rights table of a namespace or of the cluster, before any data is there. A rights table that was ever changed stays: the
/// backup could bring back rights that were revoked since.
async fn set_rights(
    client: &Client,
    realms: &[NamedRightsTable],
    name: Option<&NamespaceName>,
) -> Result<(), Failure> {
    let Some(kept) = realms.iter().find(|part| part.namespace.as_ref() == name) else { return Ok(()) };
    let (admin, text) = (client.admin(), name.map(NamespaceName::as_str));
    if admin.rights(text).await?.iter().any(|part| part.namespace == kept.namespace && part.realm.revision > 0) {
        say(format!("{} keeps its present users and roles", text.unwrap_or("the cluster")));
        return Ok(());
    }
    Ok(once_supported(async || admin.change_rights(text, RightsChange::Replace(kept.realm.clone())).await).await?)
}

/// Restores the terms of a namespace that has none.
async fn set_terms(client: &Client, name: &NamespaceName, terms: NamespacePolicy) -> Result<(), ClientError> {
    let (admin, name) = (client.admin(), name.as_str());
    if admin.terms(name).await? == NamespacePolicy::default() {
        once_supported(async || admin.set_recording(name, terms.recording).await).await?;
        admin.set_quota(name, terms.quota).await?;
    }
    Ok(())
}

async fn put_back(client: &Client, verb: &Restore, kept: &Kept, realms: &[NamedRightsTable]) -> Result<(), Failure> {
    let is_new = match create(client, kept).await {
        Err(error) if matches!(error.cluster(), Some(Error::NamespaceExists { .. })) => {
            let is_empty = first_key(client, &kept.name).await?.is_none();
            if !verb.yes && !is_empty {
                let records = counted(kept.records, "record");
                let what = format!(
                    "{} already contains data. Restoring writes {records} into it and replaces the values of \
                     equal keys.",
                    kept.name
                );
                confirm(&kept.name, &what)?;
            }
            // An earlier attempt may have ended before it could set the history.
            is_empty && client.admin().history(kept.name.as_str()).await.is_ok_and(|history| history.is_none())
        }
        created => {
            created?;
            true
        }
    };
    if let Some(history) = kept.history.filter(|_| is_new) {
        set_history(client, &kept.name, history).await?;
    }
    set_rights(client, realms, Some(&kept.name)).await?;
    let file = file_of(&verb.dir, &kept.name);
    let import = Import::own(kept.name.clone(), file, ImportFormat::Jsonl, verb.concurrency);
    let done = import_file(client, &import, Trust::Own).await?;
    if done.records != kept.records {
        let (found, file) = (counted(done.records, "record"), import.file.display());
        let expected = count(kept.records);
        let message = format!("{file} contains {found}, but {expected} were written; the file is incomplete");
        return Err(Failure::failed(message));
    }
    // After the records, because a namespace may have been over its quota.
    if let Some(terms) = kept.terms {
        set_terms(client, &kept.name, terms).await?;
    }
    say(format!("{}: {}", kept.name, counted(done.records, "record")));
    Ok(())
}

/// Creates a namespace with as many members as it had, or on all nodes of a smaller cluster.
async fn create(client: &Client, kept: &Kept) -> Result<(), ClientError> {
    let new =
        |members| NewNamespace { mode: kept.mode, replicas: Some(members), members: Vec::new(), copies: kept.copies };
    // The nodes of a new cluster may still be starting, and the request waits for them.
    let admin = client.admin().timeout(client.options().timeout.max(START_TIME));
    match admin.create_namespace(kept.name.as_str(), new(kept.members)).await {
        Err(error) if matches!(error.cluster(), Some(Error::InvalidRequest { .. })) => {
            let nodes = u32::try_from(client.topology().await?.nodes.len()).unwrap_or(u32::MAX);
            if nodes >= kept.members {
                return Err(error);
            }
            admin.create_namespace(kept.name.as_str(), new(nodes)).await.map(drop)
        }
        created => created.map(drop),
    }
}

/// Lets a namespace keep earlier values.
async fn set_history(client: &Client, name: &NamespaceName, history: Retention) -> Result<(), Failure> {
    match once_supported(async || client.admin().set_history(name.as_str(), Some(history)).await).await {
        Err(error) if is_unsupported(&error) => {
            say(format!("{name} does not keep its history, unlike before: {error}"))
        }
        set => drop(set?),
    }
    Ok(())
}

/// Makes a change that a new cluster does not support in its first seconds.
async fn once_supported<T>(change: impl AsyncFn() -> Result<T, ClientError>) -> Result<T, ClientError> {
    let deadline = Instant::now() + START_TIME;
    loop {
        match change().await {
            Err(error) if is_unsupported(&error) && Instant::now() < deadline => sleep(PAUSE).await,
            changed => return changed,
        }
    }
}

fn is_unsupported(error: &ClientError) -> bool {
    matches!(error.cluster(), Some(Error::NeedsUpgrade { .. }))
}
