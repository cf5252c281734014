//! Answers the commands of the scenarios with the Rust library.

use std::time::Duration;

use bytes::Bytes;
use duet_client::{
    ActionResult, Age, Change, Changes, Check, Client, ClientError, Conflicts, Element, Event, Expect, Freshness,
    KeyRange, Lease, Lock, Mode, NewNamespace, Retention, Stamp,
};
use futures::{StreamExt, TryStreamExt, future::try_join_all};
use percent_encoding::percent_decode_str;
use tokio::{task::JoinHandle, time::sleep};

const LEASE: Duration = Duration::from_secs(4);

pub(super) struct Library {
    client: Client,
    name: String,
    read: Option<Stamp>,
    revision: u64,
    lease: Option<Lease>,
    lock: Option<Lock>,
    queued: Option<JoinHandle<Result<Lock, ClientError>>>,
    watch: Option<Changes>,
    conflicts: Option<Conflicts>,
}

impl Library {
    pub(super) fn new(client: Client) -> Library {
        Library {
            client,
            name: "none".into(),
            read: None,
            revision: 0,
            lease: None,
            lock: None,
            queued: None,
            watch: None,
            conflicts: None,
        }
    }

    pub(super) async fn ask(&mut self, line: &str) -> String {
        self.answer(&Vec::from_iter(line.split(' '))).await.unwrap_or_else(|error| format!("error {}", error.code()))
    }

    async fn answer(&mut self, words: &[&str]) -> Result<String, ClientError> {
        let ns = self.client.namespace(&self.name)?;
        let ([key, second, _], number) = arguments(words);
        let or_none = |value: Option<Bytes>| value.map_or("none".into(), |value| shown(&value));
        Ok(match words[0] {
            "get" => {
                or_none(ns.get(key).await?.inspect(|found| self.read = Some(found.stamp)).map(|found| found.value))
            }
            "get_marked" => or_none(ns.at(self.revision).get(key).await?.map(|found| found.value)),
            "expire" => ns.expire(key, (number > 0).then(|| Duration::from_millis(number as u64))).await?.to_string(),
            "scan" => ns
                .scan(KeyRange::prefix(key))
                .page(2)
                .map_ok(|it| pair(&it.key, &it.value))
                .try_collect::<Vec<_>>()
                .await?
                .join(" "),
            "count" => ns.scan(KeyRange::prefix(key)).count().await.to_string(),
            "counter" => or_none(ns.counter(key).get().await?.map(|sum| sum.to_string().into())),
            "add" => ns.counter(key).add(number).await?.to_string(),
            "add_once" => ns.counter(key).add_once(second, number).await?.to_string(),
            "is_current" => {
                (ns.freshness(words[1].parse().unwrap()).get_with_age("none").await?.1 == Age::Current).to_string()
            }
            "get_quorum" => or_none(ns.freshness(Freshness::Quorum).get(key).await?.map(|found| found.value)),
            "next_conflict" => or_none(self.conflicts.as_mut().unwrap().next().await.transpose()?.map(|it| it.key)),
            "losers" => Vec::from_iter(
                ns.conflicts(KeyRange::all()).all().await?.into_iter().map(|it| or_none(it.loser.value)),
            )
            .join(" "),
            "window" => {
                let window = ns.counter(key).add_in_window(1, Duration::from_secs(3600)).await?;
                assert!((3000..4000).contains(&ns.time_until(window.ends_ms).await?.as_secs()));
                window.count.to_string()
            }
            "add_member" => ns.set(key).insert(second).await?.to_string(),
            "remove_member" => ns.set(key).remove(second).await?.to_string(),
            "has_member" => ns.set(key).contains(second).await?.to_string(),
            "members" => {
                ns.set(key).members().map_ok(|it| shown(&it.element.name)).try_collect::<Vec<_>>().await?.join(" ")
            }
            "count_members" => ns.set(key).size().await?.to_string(),
            "add_to_field" => ns.map(key).add(second, number).await?.to_string(),
            "field" => or_none(ns.map(key).get(second).await?.map(|found| found.value)),
            "fields" => {
                Vec::from_iter(ns.map(key).get_all().await?.iter().map(|(name, value)| pair(name, value))).join(" ")
            }
            "remove_field" => ns.map(key).remove(second).await?.to_string(),
            "count_fields" => ns.map(key).size().await?.to_string(),
            "sell" => {
                let enough = [(Element::counter(key.clone()), Check::AtLeast(number))];
                let sale = ns.batch().when_elements(
                    enough,
                    |then| then.add(key.clone(), -number),
                    |other| other.get_counter(key.clone()),
                );
                match &sale.run().await?.results[..] {
                    [ActionResult::If { held }, ActionResult::Read { entries, .. }] => {
                        format!("{held} {}", shown(&entries[0].value))
                    }
                    other => format!("{other:?}"),
                }
            }
            "try_lock" => {
                self.lock = ns.lock(key).value(second).try_acquire().await?;
                self.lock.is_some().to_string()
            }
            "holder" => or_none(ns.lock_holder(key).await?.map(|holder| holder.value)),
            "next" => described(self.watch.as_mut().unwrap().next().await.unwrap()?),
            _ => self.act(words).await.map(|()| "ok".into())?,
        })
    }

    async fn act(&mut self, words: &[&str]) -> Result<(), ClientError> {
        let ns = self.client.namespace(&self.name)?;
        let ([key, second, third], number) = arguments(words);
        let admin = self.client.admin();
        let mode = if words.ends_with(&["strong"]) { Mode::Strong } else { Mode::Eventual };
        match words[0] {
            "use" => {
                self.name = words[1].into();
                if words.len() > 2 {
                    admin.create_namespace(&self.name, NewNamespace { mode, ..NewNamespace::strong() }).await?;
                }
            }
            "switch" => {
                admin.switch_mode(&self.name, mode, Vec::new()).await?;
                while admin.switch(&self.name).await?.progress.is_some() {
                    sleep(Duration::from_millis(20)).await;
                }
            }
            "history" => _ = admin.set_history(&self.name, Some(Retention::Revisions(100))).await?,
            "put" => _ = ns.put(key, second).await?,
            "put_for" => _ = ns.put_for(key, second, Duration::from_millis(number as u64)).await?,
            "create" => _ = ns.cas(key, Expect::Absent, Change::Put(second)).await?,
            "replace" => _ = ns.cas(key, Expect::Stamp(self.read.unwrap()), Change::Put(second)).await?,
            "delete" => _ = ns.delete(key).await?,
            "set_counter" => ns.counter(key).set(number).await?,
            "add_at_once" => _ = try_join_all((0..number).map(|_| ns.batch().add(key.clone(), 1).run())).await?,
            "follow_conflicts" => self.conflicts = Some(ns.conflicts(KeyRange::all()).follow()),
            "contest" => duet_processes::contest(&ns, key).await?,
            "put_copies" => _ = ns.copies(number as u32).put(key, second).await?,
            "put_back" => _ = ns.put_back(&ns.conflicts(KeyRange::key(key)).all().await?[0], None).await?,
            "dismiss" => ns.dismiss(&ns.conflicts(KeyRange::key(key)).all().await?[0]).await?,
            "set_field" => _ = ns.map(key).set(second, third).await?,
            "mark" => self.revision = ns.revision().await?,
            "lease" => self.lease = Some(ns.lease(LEASE).await?),
            "put_leased" => _ = self.lease.as_ref().unwrap().put(key, second).await?,
            "outlast_lease" => {
                ns.put_for("timer", "", LEASE + LEASE / 4).await?;
                while ns.get("timer").await?.is_some() {
                    sleep(Duration::from_millis(200)).await;
                }
            }
            "revoke" => self.lease.take().unwrap().revoke().await?,
            "queue" => self.queued = Some(tokio::spawn(ns.lock(key).value(second).acquire())),
            "granted" => self.lock = Some(self.queued.take().unwrap().await.unwrap()?),
            "unlock" => self.lock.take().unwrap().release().await?,
            "watch" => self.watch = Some(ns.watch(KeyRange::prefix(key)).with_types().with_present().start().await?),
            other => panic!("there is no command {other}"),
        }
        Ok(())
    }
}

/// Returns the arguments as bytes, and the last one as a number.
fn arguments(words: &[&str]) -> ([Bytes; 3], i64) {
    (
        [1, 2, 3].map(|at| percent_decode_str(words.get(at).unwrap_or(&"")).collect()),
        words[words.len() - 1].parse().unwrap_or(0),
    )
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
