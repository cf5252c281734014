//! `duet rewind`: puts the data of an earlier moment back, as new writes.
//!
//! ```text
//!   the present ─┐
//!                ├─► difference ─► journal ─► writer ─► summary
//!   the target ──┘
//! ```
//!
//! The writes of a rewind can push its target out of the history, so the whole difference goes into a file first.
//! Each write has the condition that its key is still as the rewind has found it.

mod change;
mod difference;
mod journal;
mod summary;
mod writer;

use std::{
    env, fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::Bytes;
use duet_client::{Class, Client, KeyRange, Namespace};
use duet_command::{
    connection::open,
    failure::{Exit, Failure, about},
    files::quoted,
    moment::now_ms,
    output::{Printer, counted, say},
};
use duet_proto::{NamespaceId, Topology, readable::moment};
use duet_report::text::escape;
use duet_routing::Routed;
use sha2::{Digest, Sha256};

use self::{
    difference::Difference,
    journal::{Draft, Header, Journal},
    summary::{Counts, Summary},
    writer::Writer,
};
use crate::{args::Rewind, import::bar};

/// The same command continues an interrupted rewind for this long. Later, `--to 10m` probably means another mistake.
const CONTINUES_MS: u64 = 3_600_000;

const EXPIRED: &str = "its earlier value has expired";

/// Runs `duet rewind`.
pub async fn run(client: &Client, args: &Rewind, printer: Printer) -> Result<Exit, Failure> {
    let namespace = open(client, &args.namespace, false)?;
    let mut run = Run {
        prefix: args.escapes.bytes(&args.prefix.clone().unwrap_or_default())?,
        topology: client.topology().await?,
        id: namespace.routing().identify(None).await?,
        summary: Summary { plan: args.plan, ..Summary::default() },
        namespace,
        args,
    };
    let header = if args.plan { run.plan().await? } else { run.rewind().await? };

    let summary = Summary { from_revision: header.from, to_revision: header.to, ..run.summary };
    printer.answer(&summary, || summary.text(&args.namespace))?;
    Ok(if summary.counts.left > 0 { Exit::NotFound } else { Exit::Done })
}

struct Run<'a> {
    args: &'a Rewind,
    prefix: Bytes,
    topology: Arc<Topology>,
    namespace: Namespace,
    id: Option<NamespaceId>,
    summary: Summary,
}

impl Run<'_> {
    /// Finds the changes that the same command without `--plan` would make.
    async fn plan(&mut self) -> Result<Header, Failure> {
        let path = self.path().unwrap_or_default();
        let Some(mut journal) = self.resume(&path).await? else { return self.compare(None).await };
        self.summary.counts = Counts::default();
        loop {
            let changes = journal.next_batch().map_err(about(&path))?;
            if changes.is_empty() {
                return Ok(journal.header);
            }
            changes.iter().for_each(|change| self.summary.add(change));
        }
    }

    async fn rewind(&mut self) -> Result<Header, Failure> {
        let path = self.path().ok_or_else(|| Failure::usage("there is no home directory; add --state FILE"))?;
        let earlier = self.resume(&path).await?;
        let is_new = earlier.is_none();
        let mut journal = match earlier {
            Some(journal) => journal,
            None => {
                let mut draft = Draft::beside(&path).map_err(|error| {
                    Failure::failed(format!("{}: {error}; name another place with --state FILE", path.display()))
                })?;
                let header = self.compare(Some((&mut draft, &path))).await?;
                draft.finish(header, &path).map_err(about(&path))?
            }
        };

        if let Err(mut failure) = self.write(&mut journal, &path).await {
            let made = self.summary.counts.changes();
            if is_new && made == 0 && failure.class == Some(Class::Caller) {
                // A refused rewind must not take the place of a later one.
                fs::remove_file(&path).map_err(about(&path))?;
                return Err(failure);
            }
            failure.message += &format!(". The rewind has stopped after {}", counted(made, "change"));
            failure.message += &format!("; the same command continues it, unless you delete {}", quoted(&path));
            return Err(failure);
        }
        if self.summary.counts.changes() > 0 {
            self.summary.undo = Some(self.prepare_undo(&mut journal, &path).await?);
        }
        fs::remove_file(&path).map_err(about(&path))?;
        Ok(journal.header)
    }

    /// Finds the changes. They go into the draft of a journal, or without one into the summary.
    async fn compare(&mut self, mut draft: Option<(&mut Draft, &Path)>) -> Result<Header, Failure> {
        let to = self.args.to.revision(&self.namespace).await?;
        let from = self.namespace.revision().await?;
        if to > from {
            return Err(Failure::usage(format!("revision {to} does not exist yet; the last one is {from}")));
        }

        let now_ms = now_ms(&self.namespace).await?;
        let range = KeyRange::prefix(self.prefix.clone());
        let mut difference = Difference::new(self.namespace.at(from), self.namespace.at(to), &range);
        while let Some(change) = difference.next().await? {
            // Expiries and leases belong to the key. If its earlier value cannot come back, no part of the present one may go.
            let earlier = difference.earlier_values(&change).await?;
            let has_expired = change.has_expired(now_ms) || earlier.iter().any(|version| version.has_expired(now_ms));
            if change.versions().all(|version| version.is_leased) {
                self.summary.counts.leased += 1;
            } else if has_expired && change.from.is_none() {
                self.summary.counts.expired += 1;
            } else if change.versions().chain(&earlier).any(|version| version.is_leased) {
                self.summary.leave(&change, "it has a lease now, or had one then");
            } else if has_expired {
                self.summary.leave(&change, EXPIRED);
            } else if difference.deletes_more(&change).await? {
                self.summary.leave(&change, "a delete would also remove its typed value");
            } else if let Some((draft, path)) = &mut draft {
                draft.push(&change).map_err(about(path))?;
            } else {
                self.summary.add(&change);
            }
        }

        let mut header = Header::new(self.command(self.args.to.as_str()), now_ms, from, to);
        header.counts = self.summary.counts;
        Ok(header)
    }

    /// Returns the journal that an earlier run has left for this command, if there is one.
    async fn resume(&mut self, path: &Path) -> Result<Option<Journal>, Failure> {
        let Some(journal) = Journal::open(path).map_err(about(path))? else { return Ok(None) };
        let header = &journal.header;
        let file = quoted(path);
        let begun = moment(header.begun_ms);
        if header.command != self.command(self.args.to.as_str()) {
            return Err(Failure::usage(format!("{file} is for another cluster, namespace, prefix or moment")));
        }
        let age_ms = now_ms(&self.namespace).await?.saturating_sub(header.begun_ms);
        if self.args.state.is_none() && age_ms > CONTINUES_MS {
            let advice = format!("add --state {file} to finish it, or delete that file");
            return Err(Failure::usage(format!("the same rewind of {begun} UTC is not finished; {advice}")));
        }
        say(format!("taking the changes that were saved at {begun} UTC in {file}"));
        self.summary.counts = header.counts;
        Ok(Some(journal))
    }

    async fn write(&mut self, journal: &mut Journal, path: &Path) -> Result<(), Failure> {
        let writer = Writer { namespace: &self.namespace, id: self.id };
        let bar = bar(None);
        loop {
            let mut changes = journal.next_batch().map_err(about(path))?;
            if changes.is_empty() {
                return Ok(());
            }
            let now_ms = now_ms(&self.namespace).await?;
            for change in changes.extract_if(.., |change| change.has_expired(now_ms)) {
                match change.from {
                    Some(_) => bar.suspend(|| self.summary.leave(&change, EXPIRED)),
                    None => self.summary.counts.expired += 1,
                }
            }

            let reasons = writer.write(&changes, now_ms).await?;
            for (change, reason) in changes.iter().zip(reasons) {
                match reason {
                    Some(why) => bar.suspend(|| self.summary.leave(change, &why)),
                    None => self.summary.add(change),
                }
            }
            journal.header.counts = self.summary.counts;
            journal.save_progress().map_err(about(path))?;

            bar.inc(changes.iter().flat_map(|change| &change.to).map(|to| to.value.len() as u64).sum());
            bar.set_message(counted(self.summary.counts.changes(), "change"));
        }
    }

    /// Saves the replaced values, and returns the command that puts them back. A second rewind from the history would also
    /// undo the writes of other clients, and the history may be too short for it.
    async fn prepare_undo(&self, journal: &mut Journal, path: &Path) -> Result<String, Failure> {
        let Header { from, begun_ms, .. } = journal.header;
        let mut command = format!("duet rewind {} --to {from}", self.args.namespace);
        if !self.prefix.is_empty() {
            let prefix = escape(&self.prefix);
            let flag = if prefix.as_bytes() == self.prefix { "" } else { " --escaped" };
            command += &format!("{flag} --prefix={}", quoted(Path::new(&prefix)));
        }

        // A run that was killed at its very end may have written this file.
        let path = path.with_extension(format!("undo-{begun_ms}"));
        if !path.exists() {
            let present = self.namespace.revision().await?;
            let header = Header::new(self.command(&from.to_string()), now_ms(&self.namespace).await?, present, from);
            journal.reverse(header, &path).map_err(about(&path))?;
        }
        Ok(format!("{command} --state {}", quoted(&path)))
    }

    /// Returns the hash that ties a journal to this command, with a moment.
    fn command(&self, to: &str) -> [u8; 32] {
        let cluster = &self.topology.cluster;
        let id = self.id.unwrap_or_default();
        let words = format!("{cluster}\n{}\n{id}\n{}\n{to}", self.args.namespace, escape(&self.prefix));
        Sha256::digest(words).into()
    }

    /// Returns the place of the journal.
    fn path(&self) -> Option<PathBuf> {
        if self.args.state.is_some() {
            return self.args.state.clone();
        }
        let chosen = env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let base = chosen.or_else(|| Some(env::home_dir()?.join(".local/state")))?;

        // Two clusters may have one name.
        let mut hash = Sha256::new_with_prefix(self.command(self.args.to.as_str()));
        self.topology.nodes.iter().for_each(|node| hash.update(&node.address));
        let name = String::from_iter(hash.finalize().iter().take(8).map(|byte| format!("{byte:02x}")));
        Some(base.join(format!("duet/rewind-{name}")))
    }
}
