//! Clients that continue a watch after a position that they know. Meanwhile, the namespace is
//! switched there and back, and deleted and created again under the same name.
//!
//! etcd's clients know only a revision. After some answers, such a client must know the complete
//! data again, or the cluster must tell it to read everything. Clients of Duet have a cursor, and
//! must not continue in another namespace either.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use duet_client::{
    ActionResult, Admin, Client, ClientError, Error, Event, KeyRange, Namespace, NewNamespace, Retention, WatchCursor,
};
use duet_proto::{
    KeyChange, Level, Mode, Op, Outcome, Place, Role, Watch, WatchCursor as Cursor, WatchEvent, WatchPage,
    WatchStart, limits,
};
use parking_lot::{Mutex, MutexGuard};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::{
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};

use super::{Bug, Finding, Plan, RECOVERY, World, simulate};

const NAMESPACE: &str = "orders";
/// The numbers of the clients.
const OPERATOR: u32 = 200;
const WRITER: u32 = 201;
const FOLLOWER: u32 = 202;
const RESUMING: std::ops::Range<u32> = 210..214;
/// The number of answers after which a client gives up.
const PAGES: usize = 100;
/// The timeout of one request.
const PATIENCE: Duration = Duration::from_secs(2);

type Entries = BTreeMap<Bytes, Bytes>;

/// The results of the clients.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Continued {
    /// The number of mode switches.
    pub switches: usize,
    /// The number of deleted namespaces.
    pub deleted: usize,
    /// The number of watches that continued after a revision and got all changes.
    pub complete: usize,
    /// The number of watches that had to read everything again.
    pub compacted: usize,
}

#[derive(Debug, Default)]
struct Shared {
    stop: AtomicBool,
    told: Mutex<Continued>,
}

impl Shared {
    fn told(&self) -> MutexGuard<'_, Continued> {
        self.told.lock()
    }

    fn goes_on(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }
}

/// Runs one seed.
///
/// # Errors
/// The first violation.
pub fn run_continuing(seed: u64, planted: Option<Bug>) -> Result<Continued, Finding> {
    let mut plan = Plan { first_release: false, nodes: 3, replicas: 3, clients: 0, ..Plan::draw(seed) };
    plan.work = Duration::from_secs(20);
    // The changes of the namespace need most of the time, so there are fewer faults.
    plan.faults = plan.faults.into_iter().step_by(3).collect();
    simulate(seed, drive(&plan, planted))
}

async fn drive(plan: &Plan, planted: Option<Bug>) -> Result<Continued, String> {
    let mut world = World::start(plan, planted).await?;
    let shared = Arc::new(Shared::default());
    let client = world.client(OPERATOR, Role::Admin).await?;
    reach_level(&client).await?;
    let admin = client.admin().timeout(PATIENCE);
    create(&admin).await?;
    let random = |number: u32| ChaCha8Rng::seed_from_u64(plan.seed.wrapping_mul(1000) + u64::from(number));
    let mut tasks: Vec<JoinHandle<Result<(), String>>> = Vec::new();
    tasks.push(tokio::spawn(operate(admin, random(OPERATOR), shared.clone())));
    let writer = namespace(&mut world, WRITER).await?;
    tasks.push(tokio::spawn(write(writer, random(WRITER), shared.clone())));
    for number in RESUMING {
        let resuming = namespace(&mut world, number).await?;
        tasks.push(tokio::spawn(resume(resuming, random(number), shared.clone())));
    }
    let follower = namespace(&mut world, FOLLOWER).await?;
    let known = Arc::new(Mutex::new(Entries::new()));
    let following = tokio::spawn(follow(follower.clone(), known.clone()));
    world.run_faults(plan).await?;
    world.heal().await?;
    shared.stop.store(true, Ordering::Relaxed);
    for task in tasks {
        task.await.map_err(|error| format!("a client ended badly: {error}"))??;
    }
    let result = arrives(&follower, &known).await;
    following.abort();
    result?;
    world.stop();
    let told = *shared.told();
    Ok(told)
}

async fn namespace(world: &mut World, number: u32) -> Result<Namespace, String> {
    let client = world.client(number, Role::Client).await?;
    Ok(client.namespace(NAMESPACE).map_err(|e| e.to_string())?.timeout(PATIENCE).session(false))
}

/// Waits for feature level 3, from which on a new namespace continues the revisions of the deleted
/// one.
async fn reach_level(client: &Client) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY;
    while !client.upgrade().await.is_ok_and(|info| info.level >= Level::CLOCKS) {
        if Instant::now() > deadline {
            return Err(format!("the level does not rise: {:?}", client.upgrade().await));
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Repeats a request until it succeeds. After a fault, the outcome of an earlier one may be unknown.
async fn insist<T, F>(what: &str, mut ask: impl FnMut() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, ClientError>>,
{
    let deadline = Instant::now() + RECOVERY;
    loop {
        match ask().await {
            Ok(answer) => return Ok(answer),
            Err(error) if Instant::now() > deadline => return Err(format!("{what}: {error}")),
            Err(_) => sleep(Duration::from_millis(50)).await,
        }
    }
}

async fn create(admin: &Admin) -> Result<(), String> {
    let create = || async {
        match admin.create_namespace(NAMESPACE, NewNamespace::strong()).await {
            Err(ClientError::Cluster(Error::NamespaceExists { .. })) => Ok(()),
            created => created.map(drop),
        }
    };
    insist("creating the namespace", create).await?;
    let keep = || async { admin.set_history(NAMESPACE, Some(Retention::Revisions(1000))).await.map(drop) };
    insist("setting the history", keep).await
}

async fn delete(admin: &Admin) -> Result<(), String> {
    let delete = || async {
        match admin.delete_namespace(NAMESPACE).await {
            Err(ClientError::Cluster(Error::NamespaceNotFound { .. })) => Ok(()),
            deleted => deleted,
        }
    };
    insist("deleting the namespace", delete).await
}

async fn switch(admin: &Admin, mode: Mode) -> Result<(), String> {
    let ask = || async { admin.switch_mode(NAMESPACE, mode, Vec::new()).await.map(drop) };
    insist("switching the namespace", ask).await?;
    let deadline = Instant::now() + RECOVERY;
    while !admin.namespace(NAMESPACE).await.is_ok_and(|now| now.mode == mode) {
        if Instant::now() > deadline {
            return Err(format!("{NAMESPACE} does not become {mode}"));
        }
        sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

/// Switches the namespace there and back, or deletes it and creates it again.
async fn operate(admin: Admin, mut rng: ChaCha8Rng, shared: Arc<Shared>) -> Result<(), String> {
    while shared.goes_on() {
        sleep(Duration::from_millis(rng.random_range(200..2500))).await;
        if rng.random_ratio(1, 3) {
            delete(&admin).await?;
            create(&admin).await?;
            shared.told().deleted += 1;
            continue;
        }
        for mode in [Mode::Eventual, Mode::Strong] {
            switch(&admin, mode).await?;
            shared.told().switches += 1;
            sleep(Duration::from_millis(rng.random_range(0..400))).await;
        }
    }
    Ok(())
}

async fn write(namespace: Namespace, mut rng: ChaCha8Rng, shared: Arc<Shared>) -> Result<(), String> {
    for value in 0u32.. {
        if !shared.goes_on() {
            break;
        }
        let key = format!("k{}", rng.random_range(0..6));
        // The outcome of the write does not matter here.
        if rng.random_ratio(1, 4) {
            drop(namespace.delete(key).await);
        } else {
            drop(namespace.put(key, value.to_string()).await);
        }
        sleep(Duration::from_millis(rng.random_range(0..120))).await;
    }
    Ok(())
}

/// Continues after a revision again and again, as etcd's clients do.
async fn resume(namespace: Namespace, mut rng: ChaCha8Rng, shared: Arc<Shared>) -> Result<(), String> {
    let mut known: Option<(u64, Entries)> = None;
    while shared.goes_on() {
        let Some((revision, mut entries)) = known.take() else {
            known = read(&namespace).await;
            sleep(Duration::from_millis(rng.random_range(0..1500))).await;
            continue;
        };
        match continue_after(&namespace, revision, &mut entries).await {
            Continues::To(reached) => {
                let Some(found) = read_past(&namespace, reached).await else { continue };
                if found != entries {
                    return Err(format!(
                        "a watch from revision {} on missed changes up to {reached}: {entries:?} is known, but there \
                         was {found:?}",
                        revision + 1
                    ));
                }
                shared.told().complete += 1;
                known = Some((reached, entries));
                sleep(Duration::from_millis(rng.random_range(0..1500))).await;
            }
            Continues::Compacted => shared.told().compacted += 1,
            Continues::Unknown => {}
        }
    }
    Ok(())
}

/// Returns the entries, and their revision if the namespace is strong and has a history.
async fn read(namespace: &Namespace) -> Option<(u64, Entries)> {
    let read = namespace.batch().read(KeyRange::all(), 100).run().await.ok()?;
    let [ActionResult::Read { entries, attributes, .. }] = &read.results[..] else { return None };
    let revisions = attributes.iter().filter(|(_, known)| known.revisions.is_some()).count();
    let strong = read.revision > 0 && revisions == entries.len();
    strong.then(|| (read.revision, entries.iter().map(|entry| (entry.key.clone(), entry.value.clone())).collect()))
}

/// Returns the entries as of a revision, if the namespace still has them.
async fn read_past(namespace: &Namespace, revision: u64) -> Option<Entries> {
    let page = namespace.at(revision).scan_page(KeyRange::all(), Default::default(), None).await.ok()?;
    Some(page.0.into_iter().map(|entry| (entry.key, entry.value)).collect())
}

enum Continues {
    /// The client knows everything up to this revision.
    To(u64),
    Compacted,
    /// The cluster did not answer, or the namespace is eventual.
    Unknown,
}

async fn continue_after(namespace: &Namespace, revision: u64, entries: &mut Entries) -> Continues {
    let Ok(WatchPage { next: now, .. }) = ask(namespace, WatchStart::Now).await else { return Continues::Unknown };
    let Place::Revision { epoch, revision: present } = now.place else { return Continues::Compacted };
    // A member that is behind does not have the revision yet.
    let (start, goal) = (revision.min(present), revision.max(present));
    let mut cursor = Cursor { place: Place::Revision { epoch, revision: start }, local: None, ..now };
    for _ in 0..PAGES {
        let page = match ask(namespace, WatchStart::After(cursor)).await {
            Ok(page) => page,
            Err(ClientError::Cluster(Error::Compacted { .. })) => return Continues::Compacted,
            Err(_) => return Continues::Unknown,
        };
        for event in page.events {
            let WatchEvent::Changed(KeyChange { key, value, revision: changed, .. }) = event else { continue };
            if changed <= revision {
                continue;
            }
            match value {
                Some(value) => drop(entries.insert(key, value)),
                None => drop(entries.remove(&key)),
            }
        }
        match page.next.place {
            Place::Revision { epoch: now, revision } if now == epoch && revision >= goal => {
                return Continues::To(revision);
            }
            Place::Revision { epoch: now, .. } if now == epoch => cursor = page.next,
            // Revisions of another epoch cannot be compared.
            _ => return Continues::Compacted,
        }
        sleep(Duration::from_millis(50)).await;
    }
    Continues::Unknown
}

async fn ask(namespace: &Namespace, start: WatchStart) -> Result<WatchPage, ClientError> {
    let watch = Watch { range: KeyRange::all(), start, previous: false, bytes: limits::SCAN_BYTES, hold_ms: 0 };
    match namespace.run(Op::Watch(Box::new(watch))).await?.outcome {
        Outcome::Watched(page) => Ok(*page),
        other => Err(ClientError::Unexpected { from: "a member".into(), what: format!("{other:?}") }),
    }
}

/// Follows the namespaces with the name. A namespace that is deleted ends the watch, and the next one continues it with the
/// cursor.
async fn follow(namespace: Namespace, known: Arc<Mutex<Entries>>) {
    let mut cursor: Option<WatchCursor> = None;
    loop {
        let watch = namespace.watch(KeyRange::all()).restarting();
        let watch = match cursor.clone() {
            Some(cursor) => watch.after(cursor),
            None => watch.with_present(),
        };
        let Ok(mut changes) = watch.start().await else {
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        while let Some(Ok(event)) = changes.next().await {
            let mut known = known.lock();
            match event {
                Event::Restarted => known.clear(),
                Event::Present(entry) => drop(known.insert(entry.key, entry.value)),
                Event::Changed(KeyChange { key, value: Some(value), .. }) => drop(known.insert(key, value)),
                Event::Changed(KeyChange { key, .. }) => drop(known.remove(&key)),
                _ => {}
            }
            drop(known);
            cursor = changes.cursor();
        }
    }
}

/// Waits until the follower knows all entries.
async fn arrives(namespace: &Namespace, known: &Mutex<Entries>) -> Result<(), String> {
    let deadline = Instant::now() + RECOVERY;
    loop {
        let found = timeout(PATIENCE * 2, namespace.scan_page(KeyRange::all(), Default::default(), None)).await;
        let found = found.ok().and_then(Result::ok);
        let found: Option<Entries> =
            found.map(|(entries, _)| entries.into_iter().map(|entry| (entry.key, entry.value)).collect());
        let known = known.lock().clone();
        if found.as_ref() == Some(&known) {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(format!("a watcher knows {known:?}, but there is {found:?}"));
        }
        sleep(Duration::from_millis(100)).await;
    }
}
