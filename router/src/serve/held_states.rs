//! The states of strong namespaces that this node keeps, so that the pages of an export are of one moment.
//!
//! A held state is a snapshot of the store, like the capture of `duet snapshot`, and needs no history. Its
//! reads are ordinary requests, so they need only the permission for their keys. It outlives a switch and a move.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_engine_strong::machine::{Machine, MachineContext};
use duet_proto::{
    Answer, Consistency, DataRequest, Epoch, Error, HeldState, KeyRange, Meta, Mode, NamespaceId, NamespaceName, Op,
    ScanLimit,
};
use duet_store::Snapshot;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Serving, dispatch, past};
use crate::cluster::engines;

/// A state or a capture that is not read for this long ends, because it keeps replaced records on the disk.
pub(crate) const IDLE_LIMIT: Duration = Duration::from_secs(300);
/// Beyond this number, a namespace loses the state that was read longest ago. Other namespaces keep theirs.
const STATES_PER_NAMESPACE: usize = 32;

/// The held states, each with the time of its last use.
#[derive(Default)]
pub(crate) struct HeldStates(Mutex<BTreeMap<(NamespaceId, HeldState), UsedAt>>);

type UsedAt = (Arc<Reader>, Instant);

/// A state machine that applies nothing more, with its records.
struct Reader {
    store: Arc<dyn Snapshot>,
    machine: Mutex<Machine>,
}

impl HeldStates {
    pub(crate) fn drop_idle(&self) {
        self.0.lock().retain(|_, (_, used)| used.elapsed() < IDLE_LIMIT);
    }

    fn add(&self, namespace: NamespaceId, state: HeldState, reader: Reader) {
        let mut all = self.0.lock();
        all.insert((namespace, state), (reader.into(), Instant::now()));

        let own =
            Vec::from_iter(all.iter().filter(|((of, _), _)| *of == namespace).map(|(key, (_, used))| (*used, *key)));
        if own.len() > STATES_PER_NAMESPACE
            && let Some((_, oldest)) = own.iter().min()
        {
            all.remove(oldest);
        }
    }

    fn get(&self, namespace: NamespaceId, state: HeldState) -> Option<Arc<Reader>> {
        let mut all = self.0.lock();
        let (reader, used) = all.get_mut(&(namespace, state))?;
        *used = Instant::now();
        Some(reader.clone())
    }
}

/// Answers a read from the state that it names, or from a new one.
pub(super) async fn read(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<Answer, Error> {
    if request.op.is_write() || past::revision_of(&request.op).is_some() {
        return Err(Error::InvalidRequest { why: "a held state answers only reads without a revision".into() });
    }
    let state = match &request.options.held_state {
        Some(state) => **state,
        None => hold(serving, request, deadline).await?,
    };

    let name = &request.namespace;
    let view = serving.cluster.view();
    let record = &view.namespace(name).ok_or_else(|| Error::NamespaceNotFound { name: name.clone() })?.record;
    let ended = || Error::Compacted { why: "the node no longer keeps the moment of this read".into(), first: None };
    let reader = serving.held_states.get(record.id, state).ok_or_else(ended)?;
    let op = request.op.clone();
    let outcome =
        engines::off_thread(&serving.cluster, move |_| Ok(reader.machine.lock().read(&*reader.store, &op))).await??;

    // A client would ignore an answer that names an earlier epoch than it knows.
    let meta = Meta { epoch: record.epoch, mode: record.mode, held_state: Some(state.into()), ..Meta::default() };
    Ok(Answer { outcome, meta })
}

/// Keeps the state of the local replica, once it is as fresh as the request demands.
async fn hold(serving: &Serving, request: &DataRequest, deadline: Instant) -> Result<HeldState, Error> {
    let cluster = &*serving.cluster;
    let name = &request.namespace;
    let node = cluster.config.me;
    let Meta { epoch, mode, .. } = flush(serving, name, request.epoch, request.consistency, deadline).await?;
    if mode == Mode::Eventual {
        return Err(Error::Unsupported { mode, why: "only a strong namespace has one state at each moment".into() });
    }

    let changing =
        || Error::Changing { namespace: name.clone(), why: "its replica on this node is being replaced".into() };
    let store = cluster.strong.store().snapshot();
    // The next epoch changes the records in place, but only after the view has it.
    let view = cluster.view();
    let namespace = view.namespace(name).filter(|entry| entry.record.epoch == epoch).ok_or_else(changing)?.record.id;

    let group = MachineContext { namespace, epoch, name: name.clone(), node };
    let records = store.clone();
    let machine = engines::off_thread(cluster, move |_| Ok(Machine::open(&*records, group))).await?;
    let machine = machine.map_err(|error| error.at(node))?.ok_or_else(changing)?;
    let state = HeldState { node, epoch, position: machine.applied() };
    serving.held_states.add(namespace, state, Reader { store, machine: machine.into() });
    Ok(state)
}

/// Runs a small scan, because a strong replica writes all applied entries to the store before it answers one.
pub(crate) async fn flush(
    serving: &Serving,
    name: &NamespaceName,
    epoch: Epoch,
    consistency: Consistency,
    deadline: Instant,
) -> Result<Meta, Error> {
    let scan = Op::Scan {
        range: KeyRange::key(Bytes::from_static(&[0])),
        limit: ScanLimit { entries: 1, bytes: 1, keys_only: true },
        cursor: None,
    };
    let request = DataRequest { epoch, consistency, ..DataRequest::new(name.clone(), scan) };
    Ok(dispatch::run(serving, &request, deadline).await?.meta)
}
