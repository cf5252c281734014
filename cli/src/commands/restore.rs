//! `duet restore`: creates the namespaces of a backup and imports their records.

use std::{fs, io, path::Path, time::Duration};

use duet_client::{Client, ClientError, NewNamespace};
use duet_proto::{Error, NamespaceName, Retention};
use tokio::time::{Instant, sleep};

use super::{
    backup::{Kept, LIST, List, file_of},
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
    for kept in &list.namespaces {
        put_back(client, verb, kept).await.map_err(|failure| failure.context(&kept.name))?;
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

async fn put_back(client: &Client, verb: &Restore, kept: &Kept) -> Result<(), Failure> {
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
    let file = file_of(&verb.dir, &kept.name);
    let import = Import::own(kept.name.clone(), file, ImportFormat::Jsonl, verb.concurrency);
    let done = import_file(client, &import, Trust::Own).await?;
    if done.records != kept.records {
        let (found, file) = (counted(done.records, "record"), import.file.display());
        let expected = count(kept.records);
        let message = format!("{file} contains {found}, but {expected} were written; the file is incomplete");
        return Err(Failure::failed(message));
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

/// Lets a namespace keep earlier values, which a cluster cannot do in its first seconds.
async fn set_history(client: &Client, name: &NamespaceName, history: Retention) -> Result<(), Failure> {
    let deadline = Instant::now() + START_TIME;
    loop {
        match client.admin().set_history(name.as_str(), Some(history)).await {
            Err(error) if matches!(error.cluster(), Some(Error::NeedsUpgrade { .. })) => {
                if Instant::now() >= deadline {
                    say(format!("{name} does not keep its history, unlike before: {error}"));
                    return Ok(());
                }
                sleep(PAUSE).await;
            }
            set => return set.map(|_| ()).map_err(Failure::from),
        }
    }
}
