//! Golden scripts. Each script contains a scenario and all messages, writes and answers that it
//! causes. `UPDATE_GOLDENFILES=1` writes the results again.
//!
//! Each action is explicit. `step` runs a node, `persist` makes its write durable, and `deliver`
//! delivers the messages. `soon` advances the time by less than a tick, and `tick` by one tick,
//! without showing heartbeats. `run` repeats all but the last two until nothing is left to do.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    error::Error as StdError,
    fmt::Write as _,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use duet_proto::{
    Answer, Boot, DataRequest, Epoch, EpochId, Hlc, Mutation, NamespaceId, NamespaceName, NodeId, Op, Outcome,
    SessionId, WriteId,
};
use duet_store::{
    Batch, Feed, Store,
    memory::MemoryStore,
    stages::{PendingAnswer, Reply},
};
use goldenscript::{Command as Line, Runner};
use tokio::{sync::oneshot, time::Instant};

use super::{
    host::Slot,
    step::Unpersisted,
    wire::{Item, read},
    *,
};
use crate::{Config, GroupSpec, Sorter, handle::Command, log::Row};

mod backlogs;
mod behind;
mod copies;
mod members;
mod readers;
mod sealed;
mod sessions;

const ID: EpochId = EpochId { namespace: NamespaceId(1), epoch: Epoch(1) };
const TICK: Duration = Duration::from_millis(50);
const CHUNKS: usize = 4;

struct Node {
    host: Host,
    store: Arc<MemoryStore>,
    writes: VecDeque<Unpersisted>,
    boot: u64,
    feed: Arc<Feed>,
}

struct Script {
    now: Instant,
    nodes: BTreeMap<u32, Node>,
    net: VecDeque<(u32, u32, Bytes)>,
    bulk: VecDeque<(u32, u32, Bytes)>,
    cut: BTreeSet<u32>,
    waiting: BTreeMap<String, PendingAnswer>,
    sequence: u64,
    /// Changes the default configuration of each node.
    configure: fn(&mut Config),
}

impl Script {
    fn new() -> Script {
        Script {
            now: Instant::now(),
            nodes: BTreeMap::new(),
            net: VecDeque::new(),
            bulk: VecDeque::new(),
            cut: BTreeSet::new(),
            waiting: BTreeMap::new(),
            sequence: 0,
            configure: |_| (),
        }
    }

    fn boot(&mut self, id: u32, store: Arc<MemoryStore>, boot: u64) {
        let mut config = Config::new(NodeId(id), Boot(boot));
        (self.configure)(&mut config);
        let feed = config.feeds.of(ID.namespace);
        let host = Host::open(
            config,
            Sorter::new(1).share(0),
            &Row::list(&*store).unwrap(),
            store.clone(),
            Arc::default(),
            self.now,
        );
        self.nodes.insert(id, Node { host, store, writes: VecDeque::new(), boot, feed });
    }

    fn command<T>(&mut self, at: u32, command: impl FnOnce(oneshot::Sender<T>) -> Command) {
        let host = &mut self.nodes.get_mut(&at).unwrap().host;
        host.command(command(oneshot::channel().0), self.now);
    }

    /// Starts a node and creates a replica. Without voters, it joins.
    fn create(&mut self, id: u32, voters: &[u32]) {
        self.boot(id, MemoryStore::new(), 1);
        let spec = GroupSpec {
            namespace: ID.namespace,
            epoch: ID.epoch,
            name: NamespaceName::new("n").unwrap(),
            voters: voters.iter().copied().map(NodeId).collect(),
            learners: BTreeSet::new(),
            base: None,
            counts: false,
        };
        self.command(id, |reply| Command::Create { spec: spec.into(), reply });
    }

    fn step(&mut self, id: u32, out: &mut String) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        let Step { frames, bulk, write, .. } = node.host.step(CHUNKS, self.now);
        let did = !frames.is_empty() || !bulk.is_empty() || write.is_some() || node.host.has_more(CHUNKS);
        self.bulk.extend(bulk.into_iter().map(|(to, piece)| (id, to.0, piece)));
        if let Some(write) = write {
            let _ = writeln!(out, "{id} write {} {}", node.writes.len() + 1, edits(&write.batch));
            node.writes.push_back(write);
        }
        self.send(id, frames.into_iter().map(|(to, _, frame)| (to, frame)).collect(), out);
        did
    }

    fn send(&mut self, from: u32, frames: Vec<(NodeId, Bytes)>, out: &mut String) {
        for (to, frame) in frames {
            for (_, item) in read(frame.clone(), |_| true).unwrap().items {
                let _ = writeln!(out, "{from} -> {to} {}", describe(&item));
            }
            self.net.push_back((from, to.0, frame));
        }
    }

    fn persist(&mut self, id: u32, out: &mut String) -> bool {
        let node = self.nodes.get_mut(&id).unwrap();
        let Some(write) = node.writes.pop_front() else { return false };
        let (batch, held) = write.into_parts();
        node.store.write(batch).unwrap();
        node.store.sync().unwrap();
        let _ = writeln!(out, "{id} durable");
        node.host.persisted(held.durable(), self.now);
        true
    }

    fn deliver(&mut self) -> bool {
        let frame = self.net.pop_front().map(|frame| (frame, false));
        let Some(((from, to, bytes), bulk)) = frame.or_else(|| Some((self.bulk.pop_front()?, true))) else {
            return false;
        };
        let apart = self.cut.contains(&from) || self.cut.contains(&to);
        match self.nodes.get_mut(&to).filter(|_| !apart) {
            Some(node) if bulk => node.host.bulk(NodeId(from), &bytes, self.now),
            Some(node) => node.host.frame(NodeId(from), bytes, self.now),
            None => {}
        }
        true
    }

    fn tick(&mut self) {
        self.now += TICK;
        for node in self.nodes.values_mut() {
            node.host.tick(None, None, self.now);
            node.host.pace(u64::MAX, self.now);
            node.host.announce(self.now);
        }
    }

    fn ids(&self) -> Vec<u32> {
        self.nodes.keys().copied().collect()
    }

    fn run_all(&mut self, out: &mut String) {
        loop {
            let mut did = false;
            for id in self.ids() {
                did |= self.step(id, out) | self.persist(id, out);
            }
            while self.deliver() {
                did = true;
            }
            if !did {
                return;
            }
        }
    }

    /// Advances the time until followers are told what is committed.
    fn soon(&mut self, out: &mut String) {
        self.now += TICK / 10;
        self.nodes.values_mut().for_each(|node| node.host.announce(self.now));
        self.run_all(out);
    }

    fn call(&mut self, name: &str, at: u32, op: Op) {
        let write = op.is_write();
        let attempt = write.then(|| {
            self.sequence += 1;
            WriteId { session: SessionId(1), sequence: self.sequence, answered_below: 0, seen: 0, epoch: ID.epoch }
        });
        let (reply, waiting) = Reply::channel();
        let call = DataRequest { attempt, ..DataRequest::new(NamespaceName::system(), op) };
        let deadline = self.now + Duration::from_secs(10);
        let name = format!("{name}{}", self.waiting.len() + 1);
        self.nodes.get_mut(&at).unwrap().host.call(ID, call, Hlc::ZERO, deadline, reply, self.now);
        self.waiting.insert(name, waiting);
    }

    fn answers(&mut self, out: &mut String) {
        self.waiting.retain(|name, waiting| match waiting.try_take() {
            None => true,
            Some(answer) => {
                let text = match answer {
                    Ok(Answer { outcome: Outcome::Value(found), meta }) => {
                        let value = found.map_or("nothing".into(), |(_, value)| format!("{}", value.escape_ascii()));
                        format!("{value} at {}", meta.position)
                    }
                    Ok(Answer { meta, .. }) => format!("done at {}", meta.position),
                    Err(error) => error.to_string(),
                };
                let _ = writeln!(out, "{name}: {text}");
                false
            }
        });
    }

    fn status(&mut self, out: &mut String) {
        for (id, node) in &mut self.nodes {
            for s in node.host.statuses(self.now) {
                let quiet = node.host.is_idle(ID);
                let term = s.term;
                let last = s.last;
                let committed = s.committed;
                let applied = s.applied;
                let asleep = if quiet { " asleep" } else { "" };
                let _ = writeln!(
                    out,
                    "{id} {:?}{asleep} term {term} last {last} committed {committed} applied {applied}",
                    s.role
                );
            }
        }
    }
}

impl Runner for Script {
    type Command = Line;

    fn run(&mut self, line: &Line, _: &goldenscript::Context) -> Result<String, Box<dyn StdError>> {
        let mut out = String::new();
        let ids: Vec<u32> = if matches!(line.name.as_str(), "put" | "get") {
            Vec::new()
        } else {
            let mut args = line.consume_args();
            std::iter::from_fn(|| args.next_pos()).map(str::parse).collect::<Result<_, _>>()?
        };
        match line.name.as_str() {
            "found" => {
                for id in &ids {
                    self.create(*id, &ids);
                }
                self.run_all(&mut String::new());
            }
            "soon" => self.soon(&mut out),
            "campaign" => self.command(ids[0], |reply| Command::Campaign { id: ID, reply }),
            "step" => {
                for id in &ids {
                    self.step(*id, &mut out);
                }
            }
            "persist" => {
                for id in &ids {
                    self.persist(*id, &mut out);
                }
            }
            "deliver" => while self.deliver() {},
            "run" => self.run_all(&mut out),
            "tick" => {
                let mut lines = String::new();
                for _ in 0..ids.first().copied().unwrap_or(1) {
                    self.tick();
                    self.run_all(&mut lines);
                }
                let told = lines.lines().filter(|line| !line.contains("MsgHeartbeat"));
                told.for_each(|line| out.extend([line, "\n"]));
            }
            "put" | "get" => {
                let mut args = line.consume_args();
                let at = args.take_key("at").unwrap_or("1").parse()?;
                let op = match args.next_key() {
                    Some((key, value)) => Op::Write { mutation: Mutation::put(key.to_owned(), value.to_owned()) },
                    None => Op::Get { key: Bytes::from_static(b"k") },
                };
                self.call(&line.name, at, op);
            }
            "cut" => self.cut.extend(ids),
            "heal" => self.cut.clear(),
            "crash" => {
                let node = self.nodes.remove(&ids[0]).ok_or("no node")?;
                self.boot(ids[0], node.store.crash(1), node.boot + 1);
            }
            "status" => self.status(&mut out),
            other => return Err(format!("unknown command {other}").into()),
        }
        self.answers(&mut out);
        Ok(out)
    }
}

fn edits(batch: &Batch) -> String {
    let mut counts = BTreeMap::new();
    for edit in batch.edits() {
        let (what, family) = match edit {
            duet_store::Edit::Put(family, ..) => ("put", family),
            duet_store::Edit::Delete(family, ..) => ("delete", family),
            duet_store::Edit::DeleteRange(family, ..) => ("cut", family),
        };
        *counts.entry((family.name(), what)).or_insert(0) += 1;
    }
    let list: Vec<_> = counts.iter().map(|((family, what), n)| format!("{what} {n} {family}")).collect();
    if list.is_empty() { "nothing".into() } else { list.join(", ") }
}

fn describe(item: &Item) -> String {
    let m = match item {
        Item::Raft(message) => message,
        other => return format!("{other:?}"),
    };
    let mut text = format!("{:?} term {}", m.msg_type(), m.term);
    if m.index > 0 {
        let _ = write!(text, " at {}/{}", m.index, m.log_term);
    }
    if !m.entries.is_empty() {
        let _ = write!(text, " entries {}", m.entries.len());
    }
    if m.commit > 0 {
        let _ = write!(text, " commit {}", m.commit);
    }
    if !m.context.is_empty() {
        let _ = write!(text, " context");
    }
    if m.reject {
        text.push_str(" rejected");
    }
    text
}

fn play(name: &str) {
    let path = format!("{}/src/core/tests/scripts/{name}", env!("CARGO_MANIFEST_DIR"));
    goldenscript::run(&mut Script::new(), path).unwrap();
}

macro_rules! scripts {
    ($($name:ident),+ $(,)?) => {
        $(
            #[test]
            fn $name() {
                play(stringify!($name));
            }
        )+
    };
}

scripts! {
    persist_before_telling,
    leader_sends_while_it_syncs,
    reads_share_a_round,
    rounds_ask_a_majority,
    doubtful_writes_are_held,
    lost_proposals_come_again,
    idle_groups_sleep,
    followers_answer_before_they_apply,
}
