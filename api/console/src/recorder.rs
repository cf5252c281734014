//! Samples the load of the cluster, also while no browser is open.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem, slice,
    sync::{Arc, Weak},
    time::{Duration, SystemTime},
};

use duet_client::{Client, ClientError};
use duet_proto::{NamespaceId, NamespaceName, NodeId, Role};
use duet_report::{
    status::{NodeRow, Report},
    traffic::{self, Traffic},
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    sync::Mutex,
    time::{MissedTickBehavior, interval},
};

use crate::{
    failure::Failure,
    load::{Load, STEP_MS},
};

/// The source of the charts. All sessions of a server share one recorder.
#[derive(Debug)]
pub struct Recorder {
    started_ms: u64,
    load: Mutex<Load>,
}

#[derive(Deserialize)]
pub(crate) struct RecorderQuery {
    namespace: Option<NamespaceName>,
    node: Option<NodeId>,
}

impl Recorder {
    /// Starts a task that asks each node for its status every ten seconds, until the recorder is dropped.
    #[must_use]
    pub fn start(client: Client) -> Arc<Recorder> {
        let recorder = Arc::new(Recorder { started_ms: now_ms(), load: Mutex::default() });
        tokio::spawn(record(Arc::downgrade(&recorder), client));
        recorder
    }

    /// Returns the points of a chart. They count only the namespaces that the cluster shows to `user` now.
    pub(crate) async fn chart(
        &self,
        user: &Client,
        RecorderQuery { namespace, node }: RecorderQuery,
    ) -> Result<Value, Failure> {
        let is_admin = user.whoami().await?.certificate == Role::Admin;
        let mut selected = None;
        if !is_admin || namespace.is_some() {
            let topology = user.topology().await?;
            let named = topology.namespaces.iter().filter(|info| namespace.iter().all(|name| *name == info.name));
            selected = Some(BTreeSet::from_iter(named.map(|info| info.id)));
        }
        let points = self.load.lock().await.points(selected.as_ref(), node);
        Ok(json!({ "started_ms": self.started_ms, "now_ms": now_ms(), "points": points }))
    }
}

async fn record(recorder: Weak<Recorder>, client: Client) {
    let mut ticks = interval(Duration::from_millis(STEP_MS));
    let mut last = None::<Counts>;
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let Some(recorder) = recorder.upgrade() else { return };
        let counts = Counts::fetch(&client).await.ok();
        // If the machine has slept, an average over all that time would hide the gap.
        if let (Some(before), Some(now)) = (&last, &counts)
            && (1..3 * STEP_MS).contains(&now.at_ms.saturating_sub(before.at_ms))
        {
            recorder.load.lock().await.add(before.at_ms, now.at_ms, now.since(before));
        }
        last = counts;
    }
}

/// The requests that each node has answered since its start.
struct Counts {
    at_ms: u64,
    nodes: Vec<NodeRow>,
    ids: BTreeMap<String, NamespaceId>,
}

impl Counts {
    async fn fetch(client: &Client) -> Result<Counts, ClientError> {
        let at_ms = now_ms();
        let mut status = client.status().await?;
        // Without the namespaces, the report does not compare their replicas.
        let namespaces = mem::take(&mut status.topology.namespaces);
        let answers = status.nodes.into_iter().map(|node| (node.info.id, node.status.map_err(|why| why.to_string())));
        let nodes = Report::new(&status.topology, &answers.collect()).nodes;
        Ok(Counts { at_ms, nodes, ids: namespaces.iter().map(|info| (info.name.to_string(), info.id)).collect() })
    }

    fn since(&self, before: &Counts) -> BTreeMap<NodeId, Vec<(NamespaceId, Traffic)>> {
        let elapsed = Duration::from_millis(self.at_ms - before.at_ms);
        let of_node = |node: &NodeRow| {
            let by_name = traffic::between(&before.nodes, slice::from_ref(node), elapsed)?.into_iter();
            Some((node.id, by_name.filter_map(|(name, traffic)| Some((*self.ids.get(&name)?, traffic))).collect()))
        };
        self.nodes.iter().filter_map(of_node).collect()
    }
}

fn now_ms() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}
