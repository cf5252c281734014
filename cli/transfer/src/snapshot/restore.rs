//! `duet snapshot restore`. The members load all namespaces under ids without a name. Only when the file has proved whole does
//! each one get its name.

use std::collections::{BTreeMap, BTreeSet};

use duet_client::{Admin, Class, Client, ClientError};
use duet_command::{
    failure::Failure,
    output::{Printer, counted, moment, say},
};
use duet_proto::{
    Error, Mode, NamespaceId, NamespaceInfo, NamespaceName, NodeId, Query, RightsTable, content,
    enrolment::EnrolmentAdmin,
    snapshot::{Contents, Header, Publication, SavedNamespace, SnapshotAnswer, SnapshotRequest, Supplement},
};
use duet_report::text::some_of;
use duet_routing::Routed;
use duet_snapshot::Frame;
use duet_snapshot::block::Deadlines;
use futures::future::join_all;
use tokio::task::JoinSet;

use super::{Input, Listing, Reservation, ask, patient, saved_time::SavedTime, unexpected, warn_if_incomplete};
use crate::{
    args::RestoreSnapshot,
    continuity::{accept_deferred, can_fix_replicas, protect},
};

/// The keys of clients in one request.
const KEYS_AT_ONCE: usize = 200;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &RestoreSnapshot, printer: Printer) -> Result<(), Failure> {
    if args.rename.is_some() && args.namespaces.len() != 1 {
        return Err(Failure::usage("--as needs exactly one namespace"));
    }
    let (mut input, header) = Input::open(&args.file)?;
    check_present(args, |name| header.namespaces.contains(name))?;
    let admin = patient(client);
    let selected = if args.namespaces.is_empty() { &header.namespaces } else { &args.namespaces };
    let existing = BTreeMap::from_iter(
        admin
            .namespaces()
            .await?
            .into_iter()
            .filter(|info| !info.name.is_system())
            .map(|info| (info.name.clone(), info)),
    );
    let taken = Vec::from_iter(
        selected.iter().map(|name| args.rename.as_ref().unwrap_or(name)).filter(|name| existing.contains_key(name)),
    );
    if let Some(name) = taken.first().filter(|_| !args.replace) {
        let message = format!(
            "the cluster already has {}; add --replace to give up the present data, \
             or restore one namespace --as another name",
            some_of(&taken)
        );
        return Err(Failure { message, ..Error::NamespaceExists { name: (*name).clone() }.into() });
    }
    let mut is_foreign = false;
    if !taken.is_empty() {
        let own = own_supplement(client).await?;
        is_foreign = is_of_another_cluster(client, &own, &header, input.supplement()).await?;
        if duet_report::collect::sites(client).await.is_ok_and(|fleet| !fleet.sites.is_empty()) {
            say(
                "the sites will list their writes that this snapshot lacks as refused; see duet deferred NAMESPACE once they have a link",
            );
        }
        for name in taken.iter().filter(|name| own.deferred.contains(name)) {
            say(format!(
                "writes that still wait for {name} will be refused as replaced; duet deferred {name} lists them"
            ));
        }
    }
    let time = SavedTime::align(client, &header, input.supplement(), args.ignore_time).await?;
    let mut restorer = Restorer {
        time,
        is_foreign,
        client,
        admin,
        args,
        header: &header,
        existing,
        count: selected.len() as u32,
        reservations: Vec::new(),
        staged: BTreeMap::new(),
        fixed: BTreeSet::new(),
        failed: BTreeMap::new(),
    };
    let restored = restorer.restore(&mut input).await;
    for reservation in restorer.reservations {
        reservation.end().await;
    }
    let listing = restored?;
    printer.answer(&listing, || listing.render("restored"))?;
    Ok(())
}

async fn own_supplement(client: &Client) -> Result<Supplement, ClientError> {
    match ask(&client.admin(), None, SnapshotRequest::Supplement).await? {
        SnapshotAnswer::Supplement(own) => Ok(own),
        _ => Err(unexpected()),
    }
}

/// Returns whether a snapshot has another cluster's name or authority.
async fn is_of_another_cluster(
    client: &Client,
    own: &Supplement,
    header: &Header,
    saved: &Supplement,
) -> Result<bool, ClientError> {
    let has_other_authority = own.authority.zip(saved.authority).is_some_and(|(own, saved)| own != saved);
    Ok(has_other_authority || client.topology().await?.cluster != header.cluster)
}

fn check_present(args: &RestoreSnapshot, is_present: impl Fn(&NamespaceName) -> bool) -> Result<(), Failure> {
    let missing = args.namespaces.iter().find(|name| !is_present(name));
    missing.map_or(Ok(()), |name| {
        Err(Failure::not_found(format!(
            "the snapshot has no namespace {name}; duet snapshot verify lists its content"
        )))
    })
}

struct Restorer<'a> {
    client: &'a Client,
    admin: Admin,
    args: &'a RestoreSnapshot,
    header: &'a Header,
    time: SavedTime,
    existing: BTreeMap<NamespaceName, NamespaceInfo>,
    /// Whether the file comes from another cluster, whose revisions mean other changes.
    is_foreign: bool,
    /// The number of ids in one reservation. A second one is needed only if the save had to begin a namespace again.
    count: u32,
    reservations: Vec<Reservation>,
    staged: BTreeMap<NodeId, u32>,
    /// The namespaces that get their saved, fixed replicas.
    fixed: BTreeSet<NamespaceName>,
    /// The nodes that get no further blocks. They copy the data from the others later.
    failed: BTreeMap<NodeId, ClientError>,
}

impl Restorer<'_> {
    async fn restore(&mut self, input: &mut Input) -> Result<Listing, Failure> {
        let loaded = self.load_all(input).await.map_err(|failure| failure.context("nothing was restored"))?;
        if self.args.namespaces.is_empty() {
            ask(
                &self.admin,
                None,
                SnapshotRequest::RestoreSettings {
                    header: self.header.clone(),
                    replace_rights: self.args.replace_rights,
                },
            )
            .await?;
            self.restore_clients(input.supplement()).await?;
        }
        let mut listing = Listing { file_bytes: input.size(), ..Listing::new(&self.args.file, self.header) };
        for (done, new) in loaded.iter().enumerate() {
            self.publish(new.clone()).await.map_err(|error| {
                let next = if error.class() == Class::Unknown { "and perhaps" } else { "up to" };
                let progress = format!("{done} of {} namespaces are restored, {next} {}", loaded.len(), new.name);
                Failure::from(error).context(progress)
            })?;
            if self.fixed.contains(&new.name) {
                self.admin.set_automatic(new.name.as_str(), false).await?;
            }
            listing.add(&new.name, &new.saved, new.contents);
        }
        for new in loaded.iter().filter(|new| input.supplement().one_copy.contains(&new.saved.name)) {
            self.client.admin().set_copies(new.name.as_str(), 1).await?;
        }
        for new in loaded.iter().filter(|new| new.name == new.saved.name) {
            if input.supplement().deferred.contains(&new.name) {
                accept_deferred(self.client, &new.name).await?;
            }
            if input.supplement().protected.contains(&new.name) {
                protect(self.client, &new.name).await?;
            }
        }
        if self.args.namespaces.is_empty() {
            listing.warn_of_missing(self.header);
        }
        self.report_rights(&loaded).await;
        self.announce(&loaded).await?;
        Ok(listing)
    }

    /// Restores the keys of clients before their data, so that a revoked one never sees it.
    async fn restore_clients(&self, saved: &Supplement) -> Result<(), Failure> {
        for clients in saved.clients.chunks(KEYS_AT_ONCE) {
            let request = EnrolmentAdmin::Restore { clients: clients.into(), authority: saved.authority };
            self.admin.routing().run_repeatable(None, duet_proto::Admin::Enrolment(request.into())).await?;
        }
        Ok(())
    }

    /// Gives a namespace its name. The last request of an interrupted restore may have taken the name since this one began.
    async fn publish(&self, new: Publication) -> Result<SnapshotAnswer, ClientError> {
        let publish = |new: Publication| ask(&self.admin, None, SnapshotRequest::Publish(new.into()));
        match publish(new.clone()).await {
            Err(ClientError::Cluster(Error::NamespaceExists { .. })) if self.args.replace => {
                let present = self.admin.namespaces().await?.into_iter().find(|info| info.name == new.name);
                publish(Publication { replaces: present.map(|info| info.id), ..new }).await
            }
            published => published,
        }
    }

    async fn load_all(&mut self, input: &mut Input) -> Result<Vec<Publication>, Failure> {
        let mut loaded = Vec::new();
        while let Some(saved) = input.next_namespace()? {
            if self.args.namespaces.is_empty() || self.args.namespaces.contains(&saved.name) {
                warn_if_incomplete(&saved);
                loaded.extend(self.load(saved, input).await?);
            }
        }
        check_present(self.args, |name| loaded.iter().any(|new| new.saved.name == *name))?;
        Ok(loaded)
    }

    /// Loads one namespace. Returns `None` if the save has abandoned it.
    async fn load(&mut self, mut saved: SavedNamespace, input: &mut Input) -> Result<Option<Publication>, Failure> {
        let id = self.reserve().await?;
        let name = self.args.rename.as_ref().unwrap_or(&saved.name).clone();
        if let Some(present) = self.existing.get(&name).filter(|present| present.mode != saved.mode) {
            if self.admin.safeguards(name.as_str()).await?.pinned {
                saved.check_mode(&name, present.mode)?;
            }
            say(format!("{name} becomes {}, as it was saved", saved.mode));
        }
        let replaces_other_history = self.existing.contains_key(&name) && (self.is_foreign || name != saved.name);
        if replaces_other_history && saved.timeline.history_from.is_some() {
            say(format!(
                "the history of {name} begins anew, because its clients know other changes by the same revisions"
            ));
            saved.timeline.give_up_history(saved.timeline.revision);
        }
        let members = self.place(&name, &saved, input.supplement()).await?;
        members.iter().for_each(|node| *self.staged.entry(*node).or_default() += 1);
        let Some(contents) = self.send_blocks(id, &members, input).await? else { return Ok(None) };
        if let expired @ 1.. = input.expired() {
            say(format!(
                "{name} comes back without {} whose TTL has ended since the save at {}",
                counted(expired, "value"),
                moment(saved.time_ms)
            ));
        }
        let absent = members.iter().copied().filter(|node| self.failed.contains_key(node)).collect();
        Ok(Some(Publication {
            id,
            replaces: self.existing.get(&name).map(|info| info.id),
            name,
            replace_rights: self.args.replace_rights,
            saved,
            contents,
            members,
            absent,
        }))
    }

    /// Returns the members of a restored namespace. The placement of a namespace that it replaces is newer than the saved one.
    async fn place(
        &mut self,
        name: &NamespaceName,
        saved: &SavedNamespace,
        supplement: &Supplement,
    ) -> Result<Vec<NodeId>, ClientError> {
        if let Some((_, nodes)) = supplement.fixed.iter().find(|(fixed, _)| *fixed == saved.name)
            && !self.existing.contains_key(name)
            && can_fix_replicas(self.client, name, nodes).await
        {
            self.fixed.insert(name.clone());
            return Ok(nodes.clone());
        }
        let members = saved.settings.replication.members;
        let place = SnapshotRequest::Place { name: name.clone(), members, staged: self.staged.clone() };
        match ask(&self.admin, None, place).await? {
            SnapshotAnswer::Members(members) => Ok(members),
            _ => Err(unexpected()),
        }
    }

    /// Sends each block to all members, and reads the next one meanwhile.
    async fn send_blocks(
        &mut self,
        id: NamespaceId,
        members: &[NodeId],
        input: &mut Input,
    ) -> Result<Option<Contents>, Failure> {
        let began_ms = self.reservations.last().ok_or_else(unexpected)?.began_ms();
        let deadlines = Deadlines { provisional_from_ms: began_ms, shift_ms: self.time.shift_ms };
        let mut frame = input.read_for_restore(deadlines)?;
        let mut number = 0;
        while let Frame::Block(block) = frame {
            let mut sending = JoinSet::new();
            for &node in members.iter().filter(|node| !self.failed.contains_key(node)) {
                let admin = self.admin.clone();
                let load = SnapshotRequest::Load { id, number, block: block.clone() };
                sending.spawn(async move { ask(&admin, Some(node), load).await.err().map(|error| (node, error)) });
            }
            frame = input.read_for_restore(deadlines)?;
            number += 1;
            for (node, error) in sending.join_all().await.into_iter().flatten() {
                say(format!("continuing without node {node}: {error}"));
                self.failed.insert(node, error);
            }
            if let Some(error) =
                members.iter().filter_map(|node| self.failed.get(node)).nth(members.len().saturating_sub(1) / 2)
            {
                return Err(Failure::from(error.clone())
                    .context(format!("a majority of the nodes {} must take the data", some_of(members))));
            }
        }
        Ok(if let Frame::End(contents) = frame { Some(contents) } else { None })
    }

    async fn reserve(&mut self) -> Result<NamespaceId, ClientError> {
        if let Some(id) = self.reservations.last_mut().and_then(Reservation::take_further) {
            return Ok(id);
        }
        let saved_ms = self.time.awaited_ms;
        let reservation = Reservation::begin(self.client, self.count, self.header.last_timestamp, saved_ms).await?;
        let first = reservation.first;
        self.reservations.push(reservation);
        Ok(first)
    }

    /// Lets each node read the catalog. Fails if a node that is cut off still takes writes for a replaced eventual namespace.
    async fn announce(&self, loaded: &[Publication]) -> Result<(), Failure> {
        let replaced = loaded.iter().filter_map(|new| self.existing.get(&new.name));
        let eventual = Vec::from_iter(replaced.filter(|info| info.mode == Mode::Eventual));
        let nodes = Vec::from_iter(self.client.topology().await?.nodes.iter().map(|node| node.id));
        let known = join_all(nodes.iter().map(|node| self.known_namespaces(*node))).await;

        let mut outdated = Vec::new();
        for (node, known) in nodes.into_iter().zip(known) {
            let may_serve = |info: &NamespaceInfo| {
                info.members.contains(&node) && known.as_ref().is_none_or(|known| known.contains(&info.id))
            };
            let names = Vec::from_iter(eventual.iter().filter(|info| may_serve(info)).map(|info| &info.name));
            let effect = format!(
                "it serves the earlier data of {}, and its further writes there will be listed by duet conflicts",
                some_of(&names)
            );
            match known {
                _ if names.is_empty() => {}
                Some(_) => outdated.push(format!("node {node} is cut off: {effect}")),
                None => say(format!("warning: node {node} does not answer; if it runs, {effect}")),
            }
        }
        if outdated.is_empty() {
            return Ok(());
        }
        Err(Failure::incomplete(format!("all namespaces are restored, but {}", outdated.join("; "))))
    }

    /// Returns the namespaces that a node knows once it has tried to read the catalog, or `None` if it is silent.
    async fn known_namespaces(&self, node: NodeId) -> Option<BTreeSet<NamespaceId>> {
        let routing = self.client.routing();
        let all = match routing.ask_for(node, duet_proto::Admin::ListNamespaces.into(), content!(Namespaces)).await {
            Ok(all) => all,
            Err(_) => routing.ask_for(node, Query::Topology.into(), content!(Topology)).await.ok()?.namespaces,
        };
        Some(all.iter().map(|info| info.id).collect())
    }

    /// Says which saved users are back, and which are not.
    async fn report_rights(&self, loaded: &[Publication]) {
        let Ok(tables) = self.admin.rights(None).await else { return };
        let tables = BTreeMap::from_iter(tables.iter().map(|table| (table.namespace.as_ref(), &table.realm)));
        let grants = |table: &RightsTable| {
            Vec::from_iter(table.roles.values().flatten().map(|grant| (grant.range.clone(), grant.rights.clone())))
        };
        let saved = loaded
            .iter()
            .map(|new| (Some(&new.name), &new.saved.settings.rights))
            .chain(self.args.namespaces.is_empty().then_some((None, &self.header.rights)));
        let mut back = Vec::new();
        let mut kept = Vec::new();
        for (name, saved) in saved.filter(|(_, saved)| !saved.users.is_empty()) {
            let is_back =
                tables.get(&name).is_some_and(|now| now.users == saved.users && grants(now) == grants(saved));
            if is_back { &mut back } else { &mut kept }.push(name.map_or("the cluster", NamespaceName::as_str));
        }
        if !back.is_empty() {
            say(format!(
                "users and grants are as they were saved, for: {}; check them with duet grant list",
                some_of(&back)
            ));
        }
        if !kept.is_empty() {
            say(format!(
                "the present users and grants stay, for: {}; --replace-permissions brings back the saved ones",
                some_of(&kept)
            ));
        }
    }
}
