//! `duet snapshot save`. If the member of a namespace fails, the namespace begins again with another one.

use std::{collections::BTreeMap, fs::File, io::BufWriter, time::Duration};

use duet_client::{Client, ClientError};
use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, say},
};
use duet_proto::{
    Epoch, Error, NamespaceInfo, NodeId, Phase,
    snapshot::{SavedNamespace, SnapshotRequest},
};
use duet_routing::Routed;
use duet_snapshot::{Frame, Writer};

use super::{
    Listing, Source, Sources, ask,
    files::{self, failed},
    sources::most_telling,
};
use crate::{
    args::SaveSnapshot,
    completeness,
    switches::{LateWrites, failed_check, missing_late_writes},
};

/// The pause before a namespace is tried again.
const PAUSE: Duration = Duration::from_millis(200);
/// The attempts for one namespace. Each asks all members.
const ATTEMPTS: usize = 3;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &SaveSnapshot, printer: Printer) -> Result<(), Failure> {
    let mut sources = Sources::new(client, args.history, args.local);
    let (mut header, mut supplement, mut all) = match sources.describe().await {
        // The node may have failed just after it proved to be current.
        Err(_) if !sources.lacks_catalog => sources.describe().await?,
        described => described?,
    };
    let copies = crate::copies::left_out(client).await?;
    if let Some(name) = args.namespaces.iter().find(|name| copies.contains(name)) {
        return Err(Failure::failed(format!("{name} is a copy")));
    }
    header.namespaces.retain(|name| !copies.contains(name));
    all.retain(|info| !copies.contains(&info.name));
    if let Some(name) = args.namespaces.iter().find(|name| !header.namespaces.contains(name)) {
        return Err(Error::NamespaceNotFound { name: name.clone() }.into());
    }
    header.namespaces.retain(|name| args.namespaces.is_empty() || args.namespaces.contains(name));
    supplement.protected.retain(|name| header.namespaces.contains(name));
    supplement.one_copy.retain(|name| header.namespaces.contains(name));
    supplement.fixed.retain(|(name, _)| header.namespaces.contains(name));
    supplement.deferred.retain(|name| header.namespaces.contains(name));
    let mut all = BTreeMap::from_iter(
        all.into_iter()
            .filter(|info| !info.name.is_system() && info.phase != Phase::Deleting)
            .map(|info| (info.name.clone(), info)),
    );
    supplement.founding = client.routing().founding();
    let mut output = files::create(args, &header, supplement.founding.as_ref())?;
    // A lower count must make room on a full volume.
    files::prune(args, &output.path)?;
    let writer =
        Writer::new(BufWriter::new(output.file.try_clone()?), &header, &supplement).map_err(failed(&output.path))?;
    let mut doubts = Vec::new();
    if sources.lacks_catalog {
        doubts.push("the catalog has no quorum, so new namespaces and settings may be missing".to_owned());
    }
    let mut saver = Saver { client, sources, doubts, writer, listing: Listing::new(&output.path, &header) };
    let mut last_failure = None;
    for info in header.namespaces.iter().filter_map(|name| all.remove(name)) {
        let Err(failure) = saver.save(info).await else { continue };
        let is_of_namespace = if args.local { failure.exit == Exit::Unreachable } else { failure.class.is_some() };
        if !is_of_namespace || !args.namespaces.is_empty() {
            return Err(with_advice(failure, args));
        }
        saver.doubts.push(format!("{failure}; it is left out"));
        last_failure = Some(failure);
    }
    if let Some(failure) = last_failure.filter(|_| saver.listing.namespaces.is_empty() && !args.local) {
        return Err(with_advice(failure, args));
    }
    let mut listing = saver.listing;
    listing.file_bytes = saver.writer.finish().map_err(failed(&output.path))?;
    if let Err(incomplete) = completeness::publish("snapshot", &mut output, &saver.doubts, args.local)? {
        files::prune(args, &output.path)?;
        return Err(incomplete);
    }
    if args.namespaces.is_empty() {
        all.keys()
            .for_each(|name| say(format!("{name} is left out, because it was not complete when the save began")));
        let is_empty_site = !copies.is_empty() && listing.namespaces.is_empty();
        if !args.local
            && !is_empty_site
            && let Err(error) = ask(&client.admin(), None, SnapshotRequest::NoteSaved(header.time_ms)).await
        {
            say(format!("warning: the snapshot is whole, but the cluster could not note it: {error}"));
        }
    }
    files::prune(args, &output.path)?;
    if args.file == *"-" {
        say(listing.render("saved"));
        return Ok(());
    }
    printer.answer(&listing, || listing.render("saved"))
}

fn with_advice(mut failure: Failure, args: &SaveSnapshot) -> Failure {
    if failure.class.is_some() && !args.local {
        failure.message += "; duet snapshot save FILE --local takes what is left";
    }
    failure
}

struct Saver<'a> {
    client: &'a Client,
    sources: Sources<'a>,
    writer: Writer<BufWriter<File>>,
    listing: Listing,
    /// The reasons why the snapshot is incomplete.
    doubts: Vec<String>,
}

impl Saver<'_> {
    async fn save(&mut self, mut info: NamespaceInfo) -> Result<(), Failure> {
        let name = info.name.clone();
        let mut errors = Vec::new();
        let mut openings = 0;
        let mut failed_openings = 0;
        while failed_openings < ATTEMPTS && errors.len() < info.members.len() + 2 {
            openings += 1;
            let holders = self.late_holders(&info).await;
            let copied = match self.sources.open(&info).await {
                Ok(source) if openings < ATTEMPTS && self.may_improve(&source, &info) => None,
                Ok(source) => {
                    Some(self.copy(source, &info, holders).await.map_err(failed(self.listing.file.as_ref()))?)
                }
                Err(error) => {
                    failed_openings += 1;
                    Some(Err(error))
                }
            };
            match copied {
                Some(Ok(())) => return Ok(()),
                // This is no election that passes.
                Some(Err(error @ ClientError::Cluster(Error::NoQuorum { .. }))) if self.sources.lacks_catalog => {
                    say(format!("{name} has no quorum; --local saves the copy of one node"));
                    errors.push(error);
                    break;
                }
                Some(Err(error)) => {
                    say(format!("{name}: {error}; trying again"));
                    errors.push(error);
                }
                None => {}
            }
            tokio::time::sleep(PAUSE).await;
            if !self.refresh(&mut info).await {
                say(format!("{name} is left out, because it was deleted meanwhile"));
                return Ok(());
            }
        }
        Err(Failure::from(most_telling(errors)).context(format!("no replica can save {name}")))
    }

    /// Returns the nodes that may be the only ones with an acknowledged late write.
    async fn late_holders(&self, info: &NamespaceInfo) -> Result<Vec<NodeId>, ClientError> {
        // Without the catalog, the snapshot is incomplete anyway.
        if info.epoch == Epoch::FIRST || self.sources.lacks_catalog {
            return Ok(Vec::new());
        }
        LateWrites::ask(&self.client.admin(), None, &info.name).await.map(|late| late.holders)
    }

    /// Returns whether a capture is incomplete for a reason that may pass, such as a switch.
    fn may_improve(&self, source: &Source, info: &NamespaceInfo) -> bool {
        let has_suspect = info.members.iter().any(|node| self.sources.is_suspect(*node));
        !has_suspect && self.sources.doubt(&source.capture.saved, info).is_some()
    }

    /// Reads the entry of a namespace again. Returns `false` if it is deleted. Only a quorum can tell that: a member
    /// that is cut off may never have heard of the namespace.
    async fn refresh(&self, info: &mut NamespaceInfo) -> bool {
        if self.sources.lacks_catalog {
            return true;
        }
        match self.client.admin().namespace(info.name.as_str()).await {
            Ok(now) => *info = now,
            Err(ClientError::Cluster(Error::NamespaceNotFound { .. })) => return false,
            Err(_) => {}
        }
        info.phase != Phase::Deleting
    }

    /// Saves a namespace from one member. The outer error is that of the file.
    async fn copy(
        &mut self,
        mut source: Source,
        info: &NamespaceInfo,
        late_holders: Result<Vec<NodeId>, ClientError>,
    ) -> Result<Result<(), ClientError>, duet_snapshot::Error> {
        let saved = source.capture.saved.clone();
        self.writer.write(&Frame::Begin(saved.clone().into()))?;
        let error = loop {
            let contents = self.writer.contents();
            match source.next_block().await {
                Ok(Some(block)) => self.writer.write(&Frame::Block(block))?,
                Ok(None) if source.capture.digest.is_none_or(|digest| digest == contents.summary.digest) => {
                    self.listing.add(&saved.name, &saved, contents);
                    self.doubts.extend(self.sources.doubt(&saved, info).or_else(|| late_gap(&saved, late_holders)));
                    return self.writer.write(&Frame::End(contents)).map(Ok);
                }
                Ok(None) => {
                    break Error::Corrupt {
                        node: saved.source,
                        what: "its records do not match their digest".into(),
                    }
                    .into();
                }
                Err(error) => break error,
            }
        };
        self.sources.avoid(saved.source);
        self.writer.write(&Frame::Abandon).map(|()| Err(error))
    }
}

/// Returns the reason why a capture may lack late writes, by the answer that the catalog gave before it.
fn late_gap(saved: &SavedNamespace, holders: Result<Vec<NodeId>, ClientError>) -> Option<String> {
    match holders {
        Ok(mut holders) => {
            holders.retain(|node| saved.may_lack.contains(node));
            missing_late_writes(&saved.name, &holders)
        }
        Err(_) if saved.may_lack.is_empty() => None,
        Err(error) => Some(failed_check(&saved.name, &error)),
    }
}
