//! The last part: both namespaces switch their modes while clients use them and nodes crash. A
//! ledger shows whether a write is missing.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use duet_client::{Client, Namespace};
use duet_command::{args::Globals, failure::Failure, output::count};
use duet_proto::{Mode, NamespaceName, NodeId};
use duet_report::collect;
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{
    detail, eventual,
    load::{Known, Load},
    step, strong,
    verdict::Verdict,
    watch,
    watch::{Watched, command},
};
use crate::playground::Playground;

/// The number of writing and reading tasks of each client in each namespace.
const WRITERS: u32 = 4;
const READERS: usize = 2;
/// The number of tasks that write through a node until it is killed.
const LAST_WORDS: u32 = 8;
/// The number of acknowledged writes that each step waits for.
const ENOUGH: u64 = 200;
/// The time limit of a request. A write that was under way to a crashed node gets no answer, and in
/// an eventual epoch the client does not send it to another node, because it might run twice.
const PATIENT: Duration = Duration::from_secs(1);
/// The time between two steps, so that the timeline shows the load in between.
const A_WHILE: Duration = Duration::from_millis(600);

/// The data of earlier steps.
pub(super) struct Before {
    pub(super) records: Known,
    pub(super) carts: eventual::Ledger,
}

/// The state of the demonstration.
struct Show<'a> {
    client: &'a Client,
    /// The clients of the loads.
    clients: Vec<Client>,
    unicode: Load,
    carts: Load,
    /// The loads through nodes that were killed, with their namespaces.
    last_words: Vec<(&'static str, Load)>,
    switches: Vec<Watched>,
}

/// Shows steps 10 to 13.
pub(super) async fn show(
    client: &Client,
    nodes: &mut Playground,
    globals: &Globals,
    before: &Before,
) -> Result<(), Failure> {
    step(11, "Both namespaces switch their mode while clients write and read");
    let clients = clients(nodes, globals).await?;
    let (unicode, carts) = load(&clients, before).await?;
    let mut show = Show { client, clients, unicode, carts, last_words: Vec::new(), switches: Vec::new() };
    show.change_places().await?;
    show.change_back(nodes).await?;
    show.two_copies(nodes).await?;

    step(14, "The verdict");
    let Show { unicode, carts, last_words, switches, .. } = show;
    let loads = [(strong::NAMESPACE, unicode), (eventual::NAMESPACE, carts)].into_iter().chain(last_words);
    let verdict = Verdict::of(client, loads.collect()).await?;
    strong::verify(&client.namespace(strong::NAMESPACE)?, &before.records).await?;
    eventual::verify(&client.namespace(eventual::NAMESPACE)?, &before.carts).await?;
    let live = before.carts.values().filter(|(_, value)| value.is_some()).count() as u64;
    detail(&format!("{} records of step 9 are unchanged, and no deleted key is back", count(live)));
    detail("");
    verdict.print(&switches)
}

/// Connects a client through each node.
async fn clients(nodes: &Playground, globals: &Globals) -> Result<Vec<Client>, Failure> {
    let links = nodes
        .links()
        .ok_or_else(|| Failure::failed("the demo cannot interrupt the connections between its nodes"))?;
    let clients = nodes.nodes().into_iter().map(|node| eventual::beside(links, nodes, globals, node));
    try_join_all(clients).await
}

/// Starts the load in both namespaces.
async fn load(clients: &[Client], before: &Before) -> Result<(Load, Load), Failure> {
    let open = |name| {
        let each = clients.iter().map(|client| Ok(client.namespace(name)?.timeout(PATIENT)));
        each.collect::<Result<Vec<Namespace>, Failure>>()
    };
    let start = |namespaces: &[Namespace], known: &Known| {
        Load::start("switch", namespaces, WRITERS).read(namespaces, READERS, known)
    };
    let live = before.carts.iter().filter_map(|(key, (_, value))| Some((key.clone(), value.clone()?)));
    let loads = (
        start(&open(strong::NAMESPACE)?, &before.records),
        start(&open(eventual::NAMESPACE)?, &Arc::new(live.collect())),
    );
    let tasks = |each: usize| each * clients.len();
    detail(&format!(
        "{} clients: in each namespace, {} tasks put and delete their own keys, and {} tasks read earlier records",
        clients.len(),
        tasks(WRITERS as usize),
        tasks(READERS),
    ));
    loads.0.progress(ENOUGH).await?;
    loads.1.progress(ENOUGH).await?;
    sleep(A_WHILE).await;
    Ok(loads)
}

impl Show<'_> {
    /// Switches both namespaces at the same time, in opposite directions.
    async fn change_places(&mut self) -> Result<(), Failure> {
        let one = command(strong::NAMESPACE, Mode::Eventual);
        typed(&format!("{one} & {}", command(eventual::NAMESPACE, Mode::Strong)));
        let (unicode, carts) = tokio::try_join!(
            watch::switch(self.client, strong::NAMESPACE, Mode::Eventual, &self.unicode),
            watch::switch(self.client, eventual::NAMESPACE, Mode::Strong, &self.carts),
        )?;
        self.draw(unicode).await;
        self.draw(carts).await;
        detail("");
        detail(
            "Each column is 10 ms; a higher bar means more answers. The letters below show the phase of the switch:",
        );
        detail("  e  ending: the end of the epoch is committed to the Raft log");
        detail("  g  gathering: replicas exchange missing writes; clients can write");
        detail("  s  sealing: replicas stop accepting writes; new writes wait");
        detail("  c  converging: replicas exchange the last missing writes");
        Ok(())
    }

    /// Switches both back, with a crashed node.
    async fn change_back(&mut self, nodes: &mut Playground) -> Result<(), Failure> {
        step(12, "A node crashes, and both switch back");
        let dead = self.bystander().await?;
        self.kill(nodes, dead, strong::NAMESPACE).await?;

        typed(&command(eventual::NAMESPACE, Mode::Eventual));
        let carts = watch::switch(self.client, eventual::NAMESPACE, Mode::Eventual, &self.carts).await?;
        self.draw(carts).await;
        detail(&format!("The switch did not need node {dead}: any quorum can end a strong epoch."));

        typed(&command(strong::NAMESPACE, Mode::Strong));
        let unicode = watch::switch(self.client, strong::NAMESPACE, Mode::Strong, &self.unicode);
        let (unicode, ()) = tokio::try_join!(unicode, self.waiting(nodes, dead))?;
        self.draw(unicode).await;
        Ok(())
    }

    /// Shows that a switch waits for the crashed node if that may have the only copy of a write.
    async fn waiting(&self, nodes: &mut Playground, dead: NodeId) -> Result<(), Failure> {
        watch::waits_for(self.client, strong::NAMESPACE, dead).await?;
        let before = self.unicode.acknowledged();
        detail(&format!("the switch waits for node {dead}: it may have acknowledged a write alone"));
        sleep(A_WHILE).await;
        detail(&format!(
            "clients can still write: {} more writes were acknowledged",
            count(self.unicode.acknowledged() - before)
        ));
        revive(nodes, dead).await
    }

    /// Shows that the switch does not need the crashed node if every write has two copies.
    async fn two_copies(&mut self, nodes: &mut Playground) -> Result<(), Failure> {
        step(13, "With two copies of every write, the switch needs no particular node");
        typed(&format!("duet ns set-copies {} 2", eventual::NAMESPACE));
        self.client.admin().set_copies(eventual::NAMESPACE, 2).await?;
        watch::stable(self.client, eventual::NAMESPACE).await?;
        let dead = self.bystander().await?;
        self.kill(nodes, dead, eventual::NAMESPACE).await?;

        typed(&command(eventual::NAMESPACE, Mode::Strong));
        let carts = watch::switch(self.client, eventual::NAMESPACE, Mode::Strong, &self.carts).await?;
        self.draw(carts).await;
        detail(&format!("The switch waited one second for node {dead} and then continued without it."));
        revive(nodes, dead).await?;
        let late = watch::late(self.client, eventual::NAMESPACE, dead).await?;
        match late {
            0 => detail("after its restart, it had no write that the others lacked"),
            _ => detail(&format!("after its restart, it delivered {} late writes that only it had", count(late))),
        }
        Ok(())
    }

    async fn draw(&mut self, switch: Watched) {
        switch.draw().await;
        self.switches.push(switch);
    }

    /// Returns a node that leads neither the catalog nor a namespace under load. Step 3 has shown the loss of a leader.
    async fn bystander(&self) -> Result<NodeId, Failure> {
        let report = collect::report(self.client).await?;
        let system = NamespaceName::system();
        let needed = [system.as_str(), strong::NAMESPACE, eventual::NAMESPACE];
        let rows = report.namespaces.iter().filter(|row| needed.contains(&&*row.name));
        let leaders: BTreeSet<NodeId> = rows.filter_map(|row| row.leader).collect();
        let rest = report.nodes.iter().map(|row| row.id).filter(|node| !leaders.contains(node));
        rest.max().ok_or_else(|| Failure::failed("every node is the leader of a namespace"))
    }

    /// Kills a node while it accepts writes to an eventual namespace.
    async fn kill(&mut self, nodes: &mut Playground, node: NodeId, name: &'static str) -> Result<(), Failure> {
        let namespace = self.client.namespace(name)?.on(node).timeout(PATIENT);
        let who = format!("last words {}", self.last_words.len());
        let load = Load::start(&who, std::slice::from_ref(&namespace), LAST_WORDS);
        load.progress(ENOUGH).await?;
        typed(&format!("kill -9 {}  # node {node}", nodes.pid(node).unwrap_or_default()));
        nodes.kill(node).await?;
        load.halt();
        detail(&format!(
            "{LAST_WORDS} more tasks wrote to {name} through node {node} until then: {} writes were acknowledged",
            count(load.acknowledged())
        ));
        self.last_words.push((name, load));
        // Let every client notice the crash, so that the timeline shows the cost of the switch
        // alone.
        try_join_all(self.clients.iter().chain([self.client]).map(Client::status)).await?;
        self.unicode.progress(ENOUGH).await?;
        self.carts.progress(ENOUGH).await
    }
}

fn typed(line: &str) {
    detail("");
    detail(&format!("$ {line}"));
}

async fn revive(nodes: &mut Playground, node: NodeId) -> Result<(), Failure> {
    typed(&format!("duetd --config node{node}/duetd.toml"));
    nodes.spawn(node)?;
    nodes.ready(&[node]).await
}
