//! Answers the commands of the scenarios with the Rust library.

use std::time::Duration;

use bytes::Bytes;
use duet_client::{
    ActionResult, Age, Change, Changes, Check, Client, ClientError, Conflicts, Element, Error, Event, Expect,
    Freshness, KeyRange, Lease, Listed, Lock, Mirror, Mode, Namespace, NewNamespace, NodeId, SessionToken, Stamp,
};
use futures::{TryStreamExt, future::try_join_all};
use percent_encoding::percent_decode_str;
use serde_json::Value as Json;
use tokio::{task::JoinHandle, time::sleep};

use super::testbed::NODES;

const LEASE_TTL: Duration = Duration::from_secs(5);
/// So long that no lock is renewed or expires during a scenario.
const LOCK_TTL: Duration = Duration::from_secs(600);
const IMPATIENT_TIMEOUT: Duration = Duration::from_secs(1);
const POLL_PAUSE: Duration = Duration::from_millis(50);

pub(super) struct Library {
    client: Client,
    pub(super) namespace: Namespace,
    saved: Saved,
}

/// The results of earlier commands of a scenario.
#[derive(Default)]
struct Saved {
    version: Option<Stamp>,
    revision: u64,
    session: Option<SessionToken>,
    lease: Option<Lease>,
    lock: Option<Lock>,
    queued: Option<JoinHandle<Result<Lock, ClientError>>>,
    watch: Option<Changes>,
    mirror: Option<Mirror>,
    conflicts: Option<Conflicts>,
}

impl Library {
    pub(super) fn new(client: Client) -> Result<Library, ClientError> {
        Ok(Library { namespace: client.namespace("none")?, client, saved: Saved::default() })
    }

    pub(super) async fn ask(&mut self, line: &str) -> String {
        let words = Vec::from_iter(line.split(' '));
        let is_patient = self.namespace.options().timeout.is_none();
        loop {
            match Box::pin(self.answer(&words)).await {
                Ok(answer) => return answer,
                // The packages wait for a slow election. This library leaves that to its caller.
                Err(ClientError::Cluster(Error::NoQuorum { .. })) if is_patient => sleep(POLL_PAUSE).await,
                Err(error) => return shown_error(&error),
            }
        }
    }

    async fn answer(&mut self, words: &[&str]) -> Result<String, ClientError> {
        let ns = self.namespace.clone();
        let saved = &mut self.saved;
        let ([key, second, _], number) = arguments(words);
        Ok(match words[0] {
            // Plain keys.
            "get" => {
                let found = ns.get(key).await?;
                saved.version = found.as_ref().map(|found| found.stamp);
                or_none(found.map(|found| found.value))
            }
            "get_marked" => or_none(ns.at(saved.revision).get(key).await?.map(|found| found.value)),
            "get_fresh" => or_none(ns.freshness(freshness(words[2])).get(key).await?.map(|found| found.value)),
            "is_current" => {
                let (_, age) = ns.freshness(freshness(words[1])).get_with_age("none").await?;
                (age == Age::Current).to_string()
            }
            "get_json" => or_none(ns.get_json::<Json>(key).await?.map(|json| json.to_string().into())),
            "append" => or_none(ns.update(key, |old| Some([old.unwrap_or_default(), &second[..]].concat())).await?),
            "expire" => ns.expire(key, (number > 0).then(|| Duration::from_millis(number as u64))).await?.to_string(),
            "scan" => scan(&ns, key, &words[2..]).await?,
            "folder" => folder(&ns, key, &words[2..]).await?,
            "count" => ns.count(KeyRange::prefix(key)).await?.to_string(),

            // Counters, sets and maps.
            "counter" => or_none(ns.counter(key).get().await?.map(|sum| sum.to_string().into())),
            "add" => ns.counter(key).add(number).await?.to_string(),
            "add_once" => ns.counter(key).add_once(second, number).await?.to_string(),
            "window" => {
                let window = ns.counter(key).add_in_window(1, Duration::from_secs(3600)).await?;
                assert!((3000..4000).contains(&ns.time_until(window.ends_ms).await?.as_secs()));
                window.count.to_string()
            }
            "add_member" => ns.set(key).insert(second).await?.to_string(),
            "remove_member" => ns.set(key).remove(second).await?.to_string(),
            "has_member" => ns.set(key).contains(second).await?.to_string(),
            "members" => {
                let members: Vec<_> = ns.set(key).members().try_collect().await?;
                joined(members.iter().map(|member| shown(&member.element.name)))
            }
            "count_members" => ns.set(key).size().await?.to_string(),
            "add_to_field" => ns.map(key).add(second, number).await?.to_string(),
            "field" => or_none(ns.map(key).get(second).await?.map(|found| found.value)),
            "fields" => joined(ns.map(key).get_all().await?.iter().map(|(name, value)| pair(name, value))),
            "remove_field" => ns.map(key).remove(second).await?.to_string(),
            "count_fields" => ns.map(key).size().await?.to_string(),
            "sell" => {
                let (held, left) = sell(&ns, &key, number).await?;
                format!("{held} {}", shown(&left))
            }

            // Locks.
            "try_lock" => {
                saved.lock = ns.lock(key).value(second).lease_time(LOCK_TTL).try_acquire().await?;
                saved.lock.is_some().to_string()
            }
            "holder" => or_none(ns.lock_holder(key).await?.map(|holder| holder.value)),
            "is_lock_lost" => saved.lock.as_ref().unwrap().is_lost().to_string(),
            "is_lease_lost" => saved.lease.as_ref().unwrap().is_lost().to_string(),
            "put_if_held" => {
                let transaction = ns.txn().when_held(saved.lock.as_ref().unwrap()).put(key, second);
                transaction.commit().await?.held.to_string()
            }

            // Watches and conflicts.
            "next" => described(saved.watch.as_mut().unwrap().next().await.unwrap()?),
            "mirrored" => {
                let mirror = saved.mirror.as_ref().unwrap();
                joined(words[1..].iter().map(|key| or_none(mirror.get(key).map(|found| found.value))))
            }
            "next_conflict" => shown(&saved.conflicts.as_mut().unwrap().next().await.unwrap()?.key),
            "losers" => {
                let conflicts = ns.conflicts(KeyRange::all()).all().await?;
                joined(conflicts.into_iter().map(|conflict| or_none(conflict.loser.value)))
            }

            _ => Box::pin(self.act(words)).await.map(|()| "ok".into())?,
        })
    }

    /// Runs a command whose answer is `ok`.
    async fn act(&mut self, words: &[&str]) -> Result<(), ClientError> {
        let ns = self.namespace.clone();
        let name = ns.name().as_str();
        let saved = &mut self.saved;
        let admin = self.client.admin();
        let ([key, second, third], number) = arguments(words);
        let mode = if words.ends_with(&["strong"]) { Mode::Strong } else { Mode::Eventual };
        match words[0] {
            // Namespaces and sessions.
            "create_namespace" => {
                let members = NODES.map(NodeId).into();
                admin.create_namespace(words[1], NewNamespace { mode, members, ..NewNamespace::strong() }).await?;
            }
            "use" => {
                self.namespace = self.client.namespace(words[1])?;
                // This also replaces the connections that an earlier scenario has broken.
                for node in NODES {
                    self.namespace.on(NodeId(node)).get("none").await?;
                }
            }
            "close" => *saved = Saved::default(),
            "switch" => {
                admin.switch_mode(name, mode, Vec::new()).await?;
                while admin.switch(name).await?.progress.is_some() {
                    sleep(POLL_PAUSE).await;
                }
            }
            "patient" => self.namespace = self.client.namespace(name)?,
            "impatient" => self.namespace = self.client.namespace(name)?.timeout(IMPATIENT_TIMEOUT),
            "new_session" => self.namespace = ns.new_session(),
            "save_session" => saved.session = Some(ns.session_token().to_string().parse().unwrap()),
            "resume_session" => {
                self.namespace = ns.new_session();
                self.namespace.resume_session(saved.session.as_ref().unwrap());
            }

            // Plain keys.
            "put" => _ = ns.put(key, second).await?,
            "put_for" => _ = ns.put_for(key, second, Duration::from_millis(number as u64)).await?,
            "put_copies" => _ = ns.copies(number as u32).put(key, second).await?,
            "put_json" => _ = ns.put_json(key, &serde_json::from_slice::<Json>(&second).unwrap()).await?,
            "put_both" => _ = ns.batch().put(key, third.clone()).put(second, third).run().await?,
            "get_and_put" => _ = ns.batch().get(key).put(second, third).run().await?,
            "create" => _ = ns.cas(key, Expect::Absent, Change::Put(second)).await?,
            "replace" => _ = ns.cas(key, Expect::Stamp(saved.version.unwrap()), Change::Put(second)).await?,
            "increment_at_once" => {
                let increment = |old: Option<u64>| Some(old.unwrap_or(0) + 1);
                try_join_all((0..number).map(|_| ns.update_json(key.clone(), increment))).await?;
            }
            "update_to_none" => _ = ns.update(key, |_| None::<Bytes>).await?,
            "delete" => _ = ns.delete(key).await?,
            "delete_prefix" => _ = ns.delete_range(KeyRange::prefix(key)).await?,
            "mark" => saved.revision = ns.revision().await?,

            // Counters and maps.
            "set_counter" => ns.counter(key).set(number).await?,
            "add_at_once" => _ = try_join_all((0..number).map(|_| ns.batch().add(key.clone(), 1).run())).await?,
            "sell_all" => while sell(&ns, &key, 1).await?.0 {},
            "set_field" => _ = ns.map(key).set(second, third).await?,

            // Leases and locks.
            "lease" => saved.lease = Some(ns.lease(LEASE_TTL).await?),
            "put_leased" => _ = saved.lease.as_ref().unwrap().put(key, second).await?,
            "revoke" => saved.lease.take().unwrap().revoke().await?,
            "lock_briefly" => saved.lock = Some(ns.lock(key).value(second).lease_time(LEASE_TTL).acquire().await?),
            "queue" => saved.queued = Some(tokio::spawn(ns.lock(key).value(second).lease_time(LOCK_TTL).acquire())),
            "granted" => saved.lock = Some(saved.queued.take().unwrap().await.unwrap()?),
            "await_lock_lost" => saved.lock.as_ref().unwrap().lost().await,
            "unlock" => saved.lock.take().unwrap().release().await?,

            // Watches and conflicts.
            "watch" => saved.watch = Some(ns.watch(KeyRange::prefix(key)).with_types().with_present().start().await?),
            "mirror" => saved.mirror = Some(ns.mirror(key).await?),
            "follow_conflicts" => saved.conflicts = Some(ns.conflicts(KeyRange::all()).follow()),
            "put_back" => _ = ns.put_back(&ns.conflicts(KeyRange::key(key)).all().await?[0], None).await?,
            "dismiss" => ns.dismiss(&ns.conflicts(KeyRange::key(key)).all().await?[0]).await?,

            other => panic!("there is no command {other}"),
        }
        Ok(())
    }
}

/// Moves an amount from a counter to the counter `sold`, if there is enough. Returns whether it has, and the rest.
async fn sell(namespace: &Namespace, key: &Bytes, amount: i64) -> Result<(bool, Bytes), ClientError> {
    let sale = namespace.batch().when_elements(
        [(Element::counter(key.clone()), Check::AtLeast(amount))],
        |then| then.add(key.clone(), -amount).add("sold", amount),
        |otherwise| otherwise.get_counter(key.clone()),
    );
    match &sale.run().await?.results[..] {
        [ActionResult::If { held }, ActionResult::Read { entries, .. }, ..] => Ok((*held, entries[0].value.clone())),
        other => panic!("a sale has the results {other:?}"),
    }
}

async fn scan(namespace: &Namespace, prefix: Bytes, options: &[&str]) -> Result<String, ClientError> {
    let mut scan = namespace.scan(KeyRange::prefix(prefix)).page(2);
    for option in options {
        scan = match option.split_once('=').unwrap_or((option, "")) {
            ("reverse", _) => scan.reverse(),
            ("after", key) => scan.after(key.to_owned()),
            ("limit", limit) => scan.limit(limit.parse().unwrap()),
            _ => panic!("there is no option {option}"),
        };
    }

    let entries: Vec<_> = scan.try_collect().await?;
    Ok(joined(entries.iter().map(|entry| pair(&entry.key, &entry.value))))
}

async fn folder(namespace: &Namespace, prefix: Bytes, options: &[&str]) -> Result<String, ClientError> {
    let mut folder = namespace.folder(prefix).page(2);
    for option in options {
        folder = match option.split_once('=').unwrap_or((option, "")) {
            ("reverse", _) => folder.reverse(),
            ("after", key) => folder.after(key.to_owned()),
            ("limit", limit) => folder.limit(limit.parse().unwrap()),
            _ => panic!("there is no option {option}"),
        };
    }

    let mut words = Vec::new();
    while let Some(listed) = folder.next().await {
        words.push(match listed? {
            Listed::Entry(entry) => pair(&entry.key, &entry.value),
            Listed::Folder(key) => shown(&key),
            other => format!("{other:?}"),
        });
    }
    Ok(joined(words))
}

/// Returns the arguments as bytes, and the last one as a number.
fn arguments(words: &[&str]) -> ([Bytes; 3], i64) {
    let bytes = [1, 2, 3].map(|at| percent_decode_str(words.get(at).unwrap_or(&"")).collect());
    let number = words[words.len() - 1].parse().unwrap_or(0);
    (bytes, number)
}

fn freshness(word: &str) -> Freshness {
    word.parse().unwrap()
}

pub(super) fn shown_error(error: &ClientError) -> String {
    format!("error {}: {error}", error.code())
}

fn joined(words: impl IntoIterator<Item = String>) -> String {
    let text = Vec::from_iter(words).join(" ");
    if text.is_empty() { "empty".into() } else { text }
}

fn or_none(value: Option<Bytes>) -> String {
    value.map_or("none".into(), |value| shown(&value))
}

fn described(event: Event) -> String {
    let (key, value) = match event {
        Event::Present(entry) => return format!("present {}", pair(&entry.key, &entry.value)),
        Event::Changed(change) => (change.key, change.value),
        Event::ElementChanged(change) => (change.element.key, change.value),
        other => return format!("{other:?}").to_lowercase(),
    };
    format!("{} {}", if value.is_some() { "put" } else { "delete" }, pair(&key, &value.unwrap_or_default()))
}

fn pair(key: &[u8], value: &[u8]) -> String {
    format!("{}={}", shown(key), shown(value))
}

fn shown(bytes: &[u8]) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_./-".contains(&byte);
    bytes.iter().map(|&byte| if is_plain(byte) { char::from(byte).into() } else { format!("%{byte:02x}") }).collect()
}
