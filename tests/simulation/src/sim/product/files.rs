//! `duet import`, `backup`, `restore` and `snapshot`, with real files. Each is interrupted at a random moment, and repeated.

use std::{collections::BTreeMap, fs, time::Duration};

use bytes::Bytes;
use duet_client::{ActionResult, Client, ClientError, Element, Item, KeyRange, NamespacePolicy, Retention};
use duet_proto::{Mode, RightsTable, Role};
use futures::TryStreamExt;
use rand::RngExt;

use super::{
    ADMIN, Task,
    model::{Model, Outcome},
};
use crate::sim::{World, duet, text, until};

/// The number of records of each type in the file of an import.
const RECORDS: i64 = 3;

fn moment(rng: &mut impl RngExt, longest_ms: u64) -> Option<Duration> {
    Some(Duration::from_millis(rng.random_range(0..longest_ms)))
}

/// The import of one file into a namespace.
pub(super) struct Import {
    client: Client,
    name: String,
    file: tempfile::NamedTempFile,
}

impl Import {
    pub(super) fn new(client: Client, name: String) -> Result<Import, String> {
        let lines = (0..RECORDS).flat_map(|number| {
            [
                serde_json::json!({"key": format!("import/plain {number}"), "value": "imported"}),
                serde_json::json!({"key": format!("import/counter {number}"), "counter": (number + 1).to_string()}),
                serde_json::json!({"key": "import/set", "member": number.to_string()}),
            ]
        });
        let file = tempfile::Builder::new().suffix(".jsonl").tempfile().map_err(text)?;
        fs::write(&file, String::from_iter(lines.map(|line| format!("{line}\n")))).map_err(text)?;
        Ok(Import { client, name, file })
    }

    async fn run(&self, stop: Option<Duration>) -> Result<(), String> {
        duet(&self.client, &["import", "--yes", &self.name], self.file.path(), stop).await
    }

    /// Imports the file again and again. Returns the number of complete imports.
    pub(super) async fn repeat(&self, mut task: Task) -> usize {
        let mut complete = 0;
        while task.pause(1500).await {
            complete += usize::from(self.run(moment(&mut task.rng, 200)).await.is_ok());
        }
        if complete == 0 && until(async || self.run(None).await).await.is_ok() {
            complete = 1;
        }
        let outcome = if complete > 0 { Outcome::Done } else { Outcome::Unknown };
        (0..RECORDS).for_each(|number| task.model.note(&format!("import/plain {number}"), Some("imported"), outcome));
        complete
    }

    /// Checks that the typed values are those of the file, however often it was imported.
    pub(super) async fn judge(&self) -> Result<(), String> {
        let items = self.client.namespace(&self.name).map_err(text)?.items(KeyRange::prefix("import/"));
        let found: Vec<_> = items.map_ok(|item| (item.element, item.value)).try_collect().await.map_err(text)?;
        let counter =
            |number| (Element::counter(format!("import/counter {number}")), format!("{}", number + 1).into());
        let member = |number: i64| (Element::member("import/set", number.to_string()), Bytes::new());
        let right = Vec::from_iter((0..RECORDS).map(counter).chain((0..RECORDS).map(member)));
        if found == right { Ok(()) } else { Err(format!("the imports have left {found:?}")) }
    }
}

/// Takes backups while the faults last. Most fail or are interrupted. A complete one must have all values of a namespace
/// that were acknowledged before it, and never changed afterwards.
pub(super) async fn back_up_meanwhile(client: &Client, name: &str, mut task: Task) -> Result<Saves, String> {
    let mut saves = Vec::new();
    while task.pause(3000).await {
        let (folder, before) = (tempfile::tempdir().map_err(text)?, task.model.certain());
        let is_complete = duet(client, &["backup"], folder.path(), moment(&mut task.rng, 3000)).await.is_ok();
        if is_complete {
            saves.push((before, fs::read_to_string(folder.path().join(format!("{name}.jsonl"))).map_err(text)?));
        }
    }
    Ok(Saves(saves))
}

/// The values before each complete backup, and its file.
#[derive(Default)]
pub(super) struct Saves(Vec<(BTreeMap<Bytes, Bytes>, String)>);

impl Saves {
    /// Returns the number of backups. No client may be writing any more.
    pub(super) fn judge(&self, model: &Model) -> Result<usize, String> {
        let lasting = model.certain();
        for (before, file) in &self.0 {
            let rows = file.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
            let field = |row: &serde_json::Value, name: &str| Some(Bytes::from(row[name].as_str()?.to_owned()));
            let saved = BTreeMap::from_iter(rows.filter_map(|row| field(&row, "key").zip(field(&row, "value"))));
            let mut kept = before.iter().filter(|(key, value)| lasting.get(*key) == Some(value));
            if let Some((key, value)) = kept.find(|(key, value)| saved.get(*key) != Some(value)) {
                return Err(format!("{key:?} was {value:?} before a backup, which has {:?}", saved.get(key)));
            }
        }
        Ok(self.0.len())
    }
}

/// All that a restore must bring back of a namespace. Each value says whether it has an end.
#[derive(Debug, PartialEq, Eq)]
struct Saved {
    mode: Mode,
    history: Option<Retention>,
    policy: NamespacePolicy,
    values: Vec<(Bytes, Bytes, bool)>,
    elements: Vec<(Element, Bytes, bool)>,
}

/// The same for a cluster.
#[derive(Debug, Default, PartialEq, Eq)]
struct Contents {
    namespaces: BTreeMap<String, Saved>,
    rights: BTreeMap<Option<String>, RightsTable>,
}

/// Returns the contents of a cluster, and the revision of each strong namespace.
async fn contents(client: &Client) -> Result<(Contents, Vec<u64>), ClientError> {
    let (admin, mut contents, mut revisions) = (client.admin(), Contents::default(), Vec::new());
    let mut all = admin.namespaces().await?;
    all.sort_by(|one, other| one.name.cmp(&other.name));
    for info in all.into_iter().filter(|info| !info.name.is_system()) {
        let (name, mut values) = (info.name.as_str(), Vec::new());
        let namespace = client.namespace(name)?;
        let read = namespace.batch().read(KeyRange::all(), 0).run().await?;
        if let [ActionResult::Read { entries, attributes, .. }] = &read.results[..] {
            for (at, entry) in (0..).zip(entries) {
                let expiry = attributes.iter().find(|(of, _)| *of == at).and_then(|(_, known)| known.expiry);
                // A backup leaves out values with a lease, and short lifetimes may end during the comparison.
                // A short one that began while the clocks were ahead ends hours after its restored stamp.
                let is_long =
                    |end_ms: u64| end_ms > entry.stamp.hlc.millis() + super::expiring::LONG.as_millis() as u64 / 2;
                if expiry.is_none_or(|expiry| expiry.deadline().is_some_and(is_long)) {
                    values.push((entry.key.clone(), entry.value.clone(), expiry.is_some()));
                }
            }
        }
        revisions.extend((info.mode == Mode::Strong).then_some(read.revision));
        let element = |item: Item| (item.element, item.value, item.deadline_ms.is_some());
        let elements = namespace.items(KeyRange::all()).map_ok(element).try_collect().await?;
        let (history, policy) = (admin.history(name).await?, admin.terms(name).await?);
        contents.namespaces.insert(name.into(), Saved { mode: info.mode, history, policy, values, elements });
    }
    for part in admin.rights(None).await? {
        let table = RightsTable { revision: 0, ..part.realm };
        // A namespace of a closed cluster is also closed by itself while it is restored.
        let table = RightsTable { closed: table.closed && part.namespace.is_none(), ..table };
        if table != RightsTable::default() {
            contents.rights.insert(part.namespace.map(|name| name.to_string()), table);
        }
    }
    Ok((contents, revisions))
}

/// The backup of a cluster at rest.
pub(super) struct Backup {
    folder: tempfile::TempDir,
    contents: Contents,
    revisions: Vec<u64>,
}

impl Backup {
    pub(super) async fn take(client: &Client, rng: &mut impl RngExt) -> Result<Backup, String> {
        let folder = || tempfile::tempdir().map_err(text);
        drop(duet(client, &["backup"], folder()?.path(), moment(rng, 100)).await);
        let folder = until(async || {
            let folder = folder()?;
            duet(client, &["backup"], folder.path(), None).await.map(|()| folder)
        })
        .await?;
        until(async || duet(client, &["snapshot", "save", "--history"], folder.path().join("snapshot"), None).await)
            .await?;
        let (contents, revisions) = until(async || contents(client).await.map_err(text)).await?;
        Ok(Backup { folder, contents, revisions })
    }

    /// Restores it into a new cluster, and compares the two. Returns the number of records.
    pub(super) async fn restore(&self, world: &mut World, rng: &mut impl RngExt) -> Result<usize, String> {
        let (client, path) = (world.client(ADMIN, Role::Admin).await?, self.folder.path());
        for longest_ms in [300, 1500] {
            drop(duet(&client, &["restore", "--yes"], path, moment(rng, longest_ms)).await);
        }
        until(async || duet(&client, &["restore", "--yes"], path, None).await).await?;
        self.compare(&client).await?;

        // Otherwise a restore that skips a namespace would pass.
        for name in self.contents.namespaces.keys() {
            let namespace = client.namespace(name).map_err(text)?;
            until(async || namespace.delete_range(KeyRange::all()).await.map_err(text)).await?;
        }
        let replace = async |stop| {
            duet(&client, &["snapshot", "restore", "--replace", "--ignore-time"], path.join("snapshot"), stop).await
        };
        drop(replace(moment(rng, 300)).await);
        replace(None).await?;
        self.compare(&client).await.map_err(|error| format!("from a snapshot: {error}"))
    }

    async fn compare(&self, client: &Client) -> Result<usize, String> {
        until(async || match contents(client).await.map_err(text)? {
            (found, _) if found != self.contents => Err(format!("{:?} was restored as {found:?}", self.contents)),
            (_, found) if found.iter().zip(&self.revisions).any(|(now, before)| now < before) => {
                Err(format!("a restore has lowered the revisions from {:?} to {found:?}", self.revisions))
            }
            _ => Ok(()),
        })
        .await?;
        Ok(self.contents.namespaces.values().map(|saved| saved.values.len() + saved.elements.len()).sum())
    }
}
