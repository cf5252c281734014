//! The second client of a scenario. It uses the Rust library, reaches all nodes, and also acts as the administrator.

use std::time::Duration;

use duet_client::{Client, ClientError, NodeId, Phase, Retention, Zone};
use tokio::{task::JoinSet, time::sleep};

use super::{
    library::{Library, shown_error},
    testbed::NODES,
};

const POLL_PAUSE: Duration = Duration::from_millis(100);

pub(super) struct Witness {
    client: Client,
    library: Library,
    writers: JoinSet<()>,
}

impl Witness {
    pub(super) fn new(client: Client) -> Result<Witness, ClientError> {
        Ok(Witness { library: Library::new(client.clone())?, client, writers: JoinSet::new() })
    }

    /// Answers the rest of a line that begins with `!`.
    pub(super) async fn ask(&mut self, line: &str) -> String {
        self.answer(line).await.unwrap_or_else(|error| shown_error(&error))
    }

    async fn answer(&mut self, line: &str) -> Result<String, ClientError> {
        let namespace = self.library.namespace.clone();
        let name = namespace.name().as_str();
        let admin = self.client.admin();

        let (command, rest) = line.split_once(' ').unwrap_or((line, ""));
        match command {
            "on" => {
                let (node, line) = rest.split_once(' ').unwrap();
                return Ok(self.ask_node(node.parse().unwrap(), line).await);
            }
            "everywhere" => return Ok(self.ask_all_nodes(rest).await),
            "history" => _ = admin.set_history(name, Some(Retention::Revisions(1000))).await?,
            "contest" => duet_kit::contest(&namespace, rest.to_owned().into()).await?,
            "lead" => self.move_leader(name, rest.parse().unwrap()).await?,
            "replicas" => self.move_replicas(name, rest.split(' ').map(|node| node.parse().unwrap())).await?,
            "give_up" => self.give_up(name, NodeId(rest.parse().unwrap())).await?,
            "write_other_keys" => self.write_other_keys(),
            "delete_namespace" => {
                self.writers.shutdown().await;
                admin.delete_namespace(name).await?;
            }
            _ => return Ok(self.library.ask(line).await),
        }
        Ok("ok".into())
    }

    async fn ask_node(&mut self, node: u32, line: &str) -> String {
        let namespace = self.library.namespace.clone();
        self.library.namespace = namespace.on(NodeId(node));
        let answer = self.library.ask(line).await;
        self.library.namespace = namespace;
        answer
    }

    /// Returns the common answer of all replicas, or else their different answers.
    async fn ask_all_nodes(&mut self, line: &str) -> String {
        let mut answers = Vec::new();
        for node in NODES {
            answers.push(self.ask_node(node, line).await);
        }
        answers.dedup();
        answers.join(", but ")
    }

    async fn move_leader(&self, name: &str, node: u32) -> Result<(), ClientError> {
        let admin = self.client.admin();
        admin.set_leader_zone(name, Zone::from_label(&format!("zone{node}")).unwrap()).await?;

        // The zone keeps a leader in its place, but takes many seconds to move it. A single replica leads at once.
        while admin.namespace(name).await?.leader != Some(NodeId(node)) {
            self.move_replicas(name, [node]).await?;
            self.move_replicas(name, NODES).await?;
        }
        Ok(())
    }

    async fn move_replicas(&self, name: &str, nodes: impl IntoIterator<Item = u32>) -> Result<(), ClientError> {
        let admin = self.client.admin();
        let nodes = Vec::from_iter(nodes.into_iter().map(NodeId));
        let mut info = admin.set_members(name, nodes.clone()).await?;
        while info.phase != Phase::Stable || info.members != nodes {
            sleep(POLL_PAUSE).await;
            info = admin.namespace(name).await?;
        }
        Ok(())
    }

    /// Removes a replica, without the writes that only it has.
    async fn give_up(&self, name: &str, lost: NodeId) -> Result<(), ClientError> {
        let admin = self.client.admin();
        let others = NODES.into_iter().filter(|node| *node != lost.0);
        if admin.set_members(name, Vec::from_iter(others.clone().map(NodeId))).await?.phase != Phase::Stable {
            admin.forget(name, lost).await?;
        }
        self.move_replicas(name, others).await
    }

    /// Keeps writing through each node until the scenario ends. These writes fail while their node is down.
    fn write_other_keys(&mut self) {
        for node in NODES {
            let replica = self.library.namespace.on(NodeId(node)).timeout(Duration::from_secs(1));
            self.writers.spawn(async move {
                loop {
                    replica.put(format!("other/{node}"), "").await.ok();
                    sleep(5 * POLL_PAUSE).await;
                }
            });
        }
    }
}
