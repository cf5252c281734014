//! Clients that send two writes through two members at once: different values of one key, or the same addition.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use duet_client::{ActionResult, KeyRange, Namespace, limits};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::time::sleep;

use super::{Task, plain::SwitchedSpace};
use crate::sim::text;

/// The additions of one counter. Each has three bits of its number.
const DIGITS: usize = 20;
const VALUES: [&str; 2] = ["one", "other"];

/// The clients of one namespace.
pub(super) struct Rivals {
    namespace: Namespace,
    space: Arc<SwitchedSpace>,
    /// The keys with two acknowledged puts, of which neither has seen the other.
    contested: Mutex<Vec<String>>,
    /// Whether each addition was acknowledged.
    additions: Mutex<Vec<bool>>,
}

impl Rivals {
    pub(super) fn new(namespace: &Namespace, space: Arc<SwitchedSpace>) -> Arc<Rivals> {
        Arc::new(Rivals {
            namespace: namespace.timeout(Duration::from_secs(1)),
            space,
            contested: Mutex::default(),
            additions: Mutex::default(),
        })
    }

    /// Returns two random members, each after a random delay.
    fn members(&self, task: &mut Task) -> [impl Future<Output = Namespace> + use<>; 2] {
        [1, [2, 20, 400][task.rng.random_range(0..3)]].map(|longest_ms| {
            let (member, delay_ms) =
                (task.on_any_member(&self.namespace, &self.space), task.rng.random_range(0..longest_ms));
            async move {
                sleep(Duration::from_millis(delay_ms)).await;
                member
            }
        })
    }

    /// Writes each key twice. Each put reads the key in the same step, and so tells whether it has seen the other one.
    pub(super) async fn put(self: Arc<Self>, mut task: Task) -> Result<usize, String> {
        while task.pause(600).await {
            let (key, [one, other]) = (task.new_key("rivals"), self.members(&mut task));
            let blind = futures::join!(put_blindly(one, &key, VALUES[0]), put_blindly(other, &key, VALUES[1]));
            self.contested.lock().extend((blind == (true, true)).then_some(key));
        }
        Ok(self.contested.lock().len())
    }

    /// Sends each addition twice, with the same id.
    pub(super) async fn add(self: Arc<Self>, mut task: Task) -> Result<usize, String> {
        while task.pause(800).await {
            let number = self.additions.lock().len();
            let [one, other] = self.members(&mut task).map(|member| async move {
                member
                    .await
                    .counter(format!("once/{}", number / DIGITS))
                    .add_once(number.to_string(), 1 << (3 * (number % DIGITS)))
                    .await
                    .is_ok()
            });
            let (one, other) = futures::join!(one, other);
            self.additions.lock().push(one || other);
        }
        Ok(self.additions.lock().iter().filter(|acknowledged| **acknowledged).count())
    }

    /// Checks on each member that every value is present or listed, and that every addition counts once.
    pub(super) async fn judge(&self) -> Result<(), String> {
        let (contested, additions) = (self.contested.lock().clone(), self.additions.lock().clone());
        for node in self.space.members() {
            let member = self.namespace.timeout(Duration::from_secs(10)).on(node);
            let listed = member.conflicts(KeyRange::prefix("rivals/")).all().await.map_err(text)?;
            for (key, present) in contested.iter().zip(member.get_many(contested.clone()).await.map_err(text)?) {
                let losers = listed
                    .iter()
                    .filter(|conflict| conflict.key == *key)
                    .filter_map(|conflict| conflict.loser.value.clone());
                let known: Vec<Bytes> = losers.chain(present.map(|found| found.value)).collect();
                if !VALUES.iter().all(|value| known.iter().any(|known| known == value))
                    && member.conflicts(KeyRange::all()).all().await.map_err(text)?.len() < limits::CONFLICTS
                {
                    return Err(format!("a value of {key} is neither present nor listed on node {node}: {known:?}"));
                }
            }
            for (counter, additions) in additions.chunks(DIGITS).enumerate() {
                let sum = member.counter(format!("once/{counter}")).get().await.map_err(text)?.unwrap_or(0);
                if let Some(wrong) =
                    (0..additions.len()).find(|at| !(additions[*at].into()..=1).contains(&(sum >> (3 * at) & 7)))
                {
                    return Err(format!(
                        "addition {wrong} of once/{counter} does not count once on node {node}: {sum:o}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Returns whether a put was acknowledged, and has found no value.
async fn put_blindly(member: impl Future<Output = Namespace>, key: &str, value: &'static str) -> bool {
    let done = member.await.batch().get(key.to_owned()).put(key.to_owned(), value).run().await;
    done.is_ok_and(
        |done| matches!(done.results.first(), Some(ActionResult::Read { entries, .. }) if entries.is_empty()),
    )
}
