//! `duet restore`: creates the namespaces of a backup and imports their records.

use std::{fs, io, path::Path, time::Duration};

use duet_client::{Client, ClientError, DefaultQuota, NewNamespace};
use duet_command::{
    entries::first_key,
    failure::{Failure, about},
    output::{Printer, count, counted, say},
    prompt::confirm,
};
use duet_proto::{Class, Error, NamedRightsTable, NamespaceName, NamespacePolicy, Quota, Role};
use tokio::time::sleep;

use super::{
    backup::{BackedUpNamespace, LIST, List, RIGHTS, file_of, is_closed},
    continuity::{Access, START_TIME, accept_deferred, can_fix_replicas, continue_revisions, protect},
    import::{Trust, import_file, may_replace},
};
use crate::args::{Import, ImportFormat, Restore};

/// The time in which all members that are reachable learn of a quota.
const QUOTA_SPREADS: Duration = Duration::from_secs(1);

/// A restore that is under way.
struct Restorer<'a> {
    client: &'a Client,
    args: &'a Restore,
    tables: Vec<NamedRightsTable>,
    /// Whether this client can hold other clients back, and raise revisions.
    has_safeguards: bool,
}

/// Runs the command.
pub async fn run(client: &Client, args: &Restore, printer: Printer) -> Result<(), Failure> {
    let mut list = read_list(&args.dir)?;
    if let Some(name) = args.namespaces.iter().find(|name| list.namespaces.iter().all(|kept| kept.name != **name)) {
        return Err(Failure::not_found(format!(
            "the backup in {} does not contain a namespace {name}",
            args.dir.display()
        )));
    }
    list.namespaces.retain(|kept| args.namespaces.is_empty() || args.namespaces.contains(&kept.name));
    if let Some(doubt) = list.doubt() {
        say(format!("warning: {doubt}"));
    }
    let tables = read_rights(&args.dir)?;
    let has_safeguards = client.whoami().await?.certificate == Role::Admin;
    if !has_safeguards {
        say("warning: without the role admin, clients see a part of the records, \
             and revisions may fall");
    }
    let restorer = Restorer { client, args, tables, has_safeguards };
    if args.namespaces.is_empty() {
        restorer.access(None, false).restore(client, false).await?;
    } else if restorer.access(None, false).table.is_some_and(|table| !table.users.is_empty()) {
        say("the users and grants of the whole cluster are left out; only a restore without names brings them back");
    }
    for kept in &list.namespaces {
        restorer.namespace(kept).await.map_err(|failure| failure.context(&kept.name))?;
    }
    if args.namespaces.is_empty() && !list.default_quotas.is_empty() {
        restorer.default_quotas(&list.default_quotas).await?;
    }
    printer.answer(&list, || list.render())
}

fn read_list(dir: &Path) -> Result<List, Failure> {
    let path = dir.join(LIST);
    let text = fs::read(&path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            Failure::failed(format!("{} contains no complete backup: {LIST} is missing", dir.display()))
        }
        io::ErrorKind::NotADirectory => {
            Failure::failed(format!("{} is no directory; for a snapshot, use duet snapshot restore", dir.display()))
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

/// Restores the quota and the recording of a namespace, each unless it has one.
async fn set_terms(client: &Client, name: &NamespaceName, terms: NamespacePolicy) -> Result<(), ClientError> {
    let admin = client.admin();
    let name = name.as_str();
    let none = NamespacePolicy::default();
    let present = admin.terms(name).await?;
    if present.recording == none.recording {
        admin.set_recording(name, terms.recording).await?;
    }
    if present.quota == none.quota {
        admin.set_quota(name, terms.quota).await?;
    }
    Ok(())
}

impl Restorer<'_> {
    fn access<'a>(&'a self, name: Option<&'a NamespaceName>, closed: bool) -> Access<'a> {
        let table = self.tables.iter().find(|part| part.namespace.as_ref() == name).map(|part| &part.realm);
        Access { name, table, closed }
    }

    async fn namespace(&self, kept: &BackedUpNamespace) -> Result<(), Failure> {
        let client = self.client;
        let admin = self.client.admin();
        let name = &kept.name;
        let is_created = self.create(kept).await?;
        let is_empty = is_created || first_key(client, name).await?.is_none();
        let was_interrupted = self.has_safeguards && !is_created && admin.safeguards(name.as_str()).await?.restoring;
        if !self.args.yes && !is_empty && !was_interrupted && may_replace(client, &self.import(kept)).await? {
            let records = counted(kept.records, "record");
            let what = format!(
                "{name} already contains data. Restoring writes {records} into it and replaces the values of equal \
                 keys."
            );
            confirm(name, &what)?;
        }
        let topology = if is_created { None } else { Some(client.topology().await?) };
        let present = topology.iter().flat_map(|topology| &topology.namespaces).find(|info| info.name == *name);
        let mode = present.map_or(kept.mode, |present| present.mode);
        if mode != kept.mode {
            say(format!(
                "warning: {name} stays {mode}, although it was saved as {0}; to change that: \
                 duet ns switch {name} --to {0}",
                kept.mode
            ));
        }
        if self.has_safeguards && is_empty {
            admin.set_restoring(name.as_str(), true).await?;
        }
        let closed = kept.closed || is_closed(&self.tables, name);
        self.access(Some(name), closed).restore(client, is_created).await?;
        // An earlier attempt may have ended before it could set the history.
        if let Some(history) = kept.history.filter(|_| is_empty)
            && (is_created || admin.history(name.as_str()).await.is_ok_and(|history| history.is_none()))
        {
            client.admin().set_history(name.as_str(), Some(history)).await?;
        }
        if self.has_safeguards && is_empty {
            continue_revisions(client, name, kept.revision.unwrap_or(0)).await?;
        }
        self.records_and_terms(kept).await?;
        self.disk_quota(kept).await?;
        if self.has_safeguards && (is_empty || was_interrupted) {
            if kept.leader_zone.is_some() {
                admin.set_leader_zone(name.as_str(), kept.leader_zone.clone()).await?;
            }
            if kept.pinned && mode == kept.mode {
                admin.set_pinned(name.as_str(), true).await?;
            }
            admin.set_restoring(name.as_str(), false).await?;
            if kept.deferred && mode == kept.mode {
                accept_deferred(client, name).await?;
            }
            if kept.protected {
                protect(client, name).await?;
            }
        }
        say(format!("{name}: {}", counted(kept.records, "record")));
        Ok(())
    }

    /// Restores the quota of a namespace's disk space, unless it has one.
    async fn disk_quota(
        &self,
        BackedUpNamespace { name, disk_quota, .. }: &BackedUpNamespace,
    ) -> Result<(), ClientError> {
        if disk_quota.is_none() {
            return Ok(());
        }
        let present = self.client.storage(Some(name.as_str())).await?;
        if !self.has_safeguards {
            say(format!("{name}: its quota of disk space is left out"));
        } else if present.values().flatten().flatten().all(|storage| storage.quota.is_none()) {
            self.client.admin().set_disk_quota(name.as_str(), *disk_quota).await?;
        }
        Ok(())
    }

    /// Restores the default quotas of the patterns that have none.
    async fn default_quotas(&self, saved: &[DefaultQuota]) -> Result<(), ClientError> {
        if !self.has_safeguards {
            say("the default quotas are left out");
            return Ok(());
        }
        let present = self.client.admin().default_quotas().await?;
        for default in saved.iter().filter(|saved| present.iter().all(|other| other.pattern != saved.pattern)) {
            self.client.admin().set_default_quota(default.clone()).await?;
        }
        Ok(())
    }

    /// Creates a namespace that serves no client yet. Returns `false` if it exists.
    async fn create(&self, kept: &BackedUpNamespace) -> Result<bool, ClientError> {
        let admin = self.client.admin();
        let name = kept.name.as_str();
        if self.has_safeguards {
            match admin.namespace(name).await {
                Err(ClientError::Cluster(Error::NamespaceNotFound { .. })) => admin.set_restoring(name, true).await?,
                found => return found.map(|_| false),
            };
        }
        match create(self.client, kept).await {
            Err(ClientError::Cluster(Error::NamespaceExists { .. })) => Ok(false),
            Err(error) if self.has_safeguards && error.class() == Class::Caller => {
                // Otherwise a namespace that is created by hand would serve nobody.
                admin.set_restoring(name, false).await?;
                Err(error)
            }
            created => created.map(|()| true),
        }
    }

    /// Writes the records, and then sets the quota, because a namespace may have been over it.
    async fn records_and_terms(&self, kept: &BackedUpNamespace) -> Result<(), Failure> {
        let admin = self.client.admin();
        let name = kept.name.as_str();
        let written = self.records(kept).await;
        let Some(terms) = kept.terms else { return written };
        match written {
            Ok(()) => Ok(set_terms(self.client, &kept.name, terms).await?),
            // An earlier attempt has set the saved quota already.
            Err(failure) if failure.code == "quota_exceeded" && admin.terms(name).await?.quota == terms.quota => {
                say(format!("{name} is at its saved quota, which is lifted until the records are written"));
                admin.set_quota(name, Quota::default()).await.map_err(|_| failure)?;
                // The members learn of it a moment later.
                sleep(QUOTA_SPREADS).await;
                let written = self.records(kept).await;
                set_terms(self.client, &kept.name, terms).await?;
                written
            }
            Err(failure) => Err(failure),
        }
    }

    fn import(&self, kept: &BackedUpNamespace) -> Import {
        let file = file_of(&self.args.dir, &kept.name);
        Import::own(kept.name.clone(), file, ImportFormat::Jsonl, self.args.concurrency)
    }

    async fn records(&self, kept: &BackedUpNamespace) -> Result<(), Failure> {
        let import = self.import(kept);
        let done = import_file(self.client, &import, Trust::Own).await?;
        if done.records == kept.records {
            return Ok(());
        }
        let found = counted(done.records, "record");
        let file = import.file.display();
        let expected = count(kept.records);
        Err(Failure::failed(format!("{file} contains {found}, but {expected} were written; the file is incomplete")))
    }
}

/// Creates a namespace with as many members as it had, or on all nodes of a smaller cluster.
async fn create(client: &Client, kept: &BackedUpNamespace) -> Result<(), ClientError> {
    let copies = if kept.copies == 1 && !kept.one_copy { NewNamespace::AUTO_COPIES } else { kept.copies };
    let new = |members| NewNamespace { mode: kept.mode, replicas: Some(members), members: Vec::new(), copies };
    // The nodes of a new cluster may still be starting, and the request waits for them.
    let admin = client.admin().timeout(client.options().timeout.max(START_TIME));
    let mut wanted = new(kept.members);
    if !kept.fixed_nodes.is_empty() && can_fix_replicas(client, &kept.name, &kept.fixed_nodes).await {
        wanted.members.clone_from(&kept.fixed_nodes);
    }
    match admin.create_namespace(kept.name.as_str(), wanted).await {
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
