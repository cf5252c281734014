//! What programs with the crate `etcd-client` do while somebody else switches the mode of the namespace. Programs in
//! other languages do the same: `tests/etcd/*/switches*`.

use std::{sync::mpsc::Sender, time::Duration};

use anyhow::{Context, Result, anyhow};
use etcd_client::{Client, ConnectOptions, LockOptions, PutOptions, WatchOptions};
use tokio::{
    runtime::Runtime,
    time::{sleep, timeout},
};

/// Keeps the load low: other clients share the machine.
const PAUSE: Duration = Duration::from_millis(50);
/// How long a request may take.
const PATIENCE: Duration = Duration::from_secs(30);
const NUMBER: &str = "rust/number";

/// Starts the program. It ends with the runtime.
///
/// # Errors
/// If it cannot connect.
pub(super) fn start(endpoints: &[String], lines: &Sender<String>) -> Result<Runtime> {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let options = ConnectOptions::new().with_connect_timeout(PATIENCE);
    let client = runtime.block_on(Client::connect(endpoints, Some(options)))?;
    let program = || Program { client: client.clone(), lines: lines.clone() };
    runtime.spawn(program().write());
    runtime.spawn(program().read());
    runtime.spawn(program().watch());
    runtime.spawn(program().lease());
    runtime.spawn(program().lock());
    Ok(runtime)
}

/// A task of the program.
struct Program {
    client: Client,
    lines: Sender<String>,
}

impl Program {
    /// Reports a success, or an error. Returns whether it was a success.
    async fn say(&self, what: &str, result: Result<String>) -> bool {
        let done = result.is_ok();
        let line = match result {
            Ok(result) => format!("{what} {result}"),
            Err(error) => format!("error {what} {error:#}").replace('\n', " "),
        };
        // The test may have ended.
        let _ = self.lines.send(line);
        sleep(PAUSE).await;
        done
    }

    async fn write(mut self) {
        let mut number = 1;
        loop {
            let put = timeout(PATIENCE, self.client.put(NUMBER, number.to_string(), None)).await;
            number += i32::from(self.say("put", flat(put).map(|_| number.to_string())).await);
        }
    }

    async fn read(mut self) {
        loop {
            let found = flat(timeout(PATIENCE, self.client.get(NUMBER, None)).await);
            let value = found.and_then(|found| {
                Ok(found.kvs().first().map_or(Ok("0"), etcd_client::KeyValue::value_str)?.to_owned())
            });
            self.say("get", value).await;
        }
    }

    /// Reads the present state and continues from there, again whenever the watch ends.
    async fn watch(mut self) {
        loop {
            let end = self.follow().await;
            self.say("watch", end).await;
        }
    }

    async fn follow(&mut self) -> Result<String> {
        let found = flat(timeout(PATIENCE, self.client.get(NUMBER, None)).await)?;
        for kv in found.kvs() {
            self.lines.send(format!("watch {}", kv.value_str()?))?;
        }
        let first = found.header().context("a header")?.revision() + 1;
        let mut answers = self.client.watch(NUMBER, Some(WatchOptions::new().with_start_revision(first))).await?;
        while let Some(answer) = answers.message().await? {
            for kv in answer.events().iter().filter_map(etcd_client::Event::kv) {
                self.lines.send(format!("watch {}", kv.value_str()?))?;
            }
            if answer.canceled() {
                let why = answer.cancel_reason();
                let first = answer.compact_revision();
                return Err(anyhow!("canceled, compact_revision {first}: {why}"));
            }
        }
        Err(anyhow!("the stream has ended"))
    }

    /// Keeps one value for as long as the program runs.
    async fn lease(mut self) {
        let granted = async {
            let lease = self.client.lease_grant(10, None).await?.id();
            self.client.put("rust/leased", "here", Some(PutOptions::new().with_lease(lease))).await?;
            anyhow::Ok(lease)
        };
        match granted.await {
            Ok(lease) => self.keep("lease", lease).await,
            Err(error) => {
                self.say("lease", Err(error)).await;
            }
        }
    }

    /// Renews a lease each second, with another stream if one ends. The library leaves both to the program.
    async fn keep(&mut self, what: &str, lease: i64) {
        loop {
            let renewed = async {
                let (mut keeper, mut answers) = self.client.lease_keep_alive(lease).await?;
                loop {
                    keeper.keep_alive().await?;
                    let answer = timeout(PATIENCE, answers.message()).await??.context("the stream has ended")?;
                    self.say(what, Ok(answer.ttl().to_string())).await;
                    sleep(Duration::from_secs(1)).await;
                }
            };
            let end: Result<String> = renewed.await;
            self.say(what, end).await;
        }
    }

    /// Holds a lock for as long as the program runs, while another session tries to get it.
    async fn lock(mut self) {
        let held = async {
            let lease = self.client.lease_grant(10, None).await?.id();
            self.client.lock("rust/lock", Some(LockOptions::new().with_lease(lease))).await?;
            anyhow::Ok(lease)
        };
        let lease = match held.await {
            Ok(lease) => lease,
            Err(error) => {
                self.say("lock", Err(error)).await;
                return;
            }
        };
        self.say("lock", Ok("held".into())).await;
        let mut holder = Program { client: self.client.clone(), lines: self.lines.clone() };
        tokio::spawn(async move { holder.keep("hold", lease).await });
        loop {
            let other = self.try_lock().await;
            self.say("lock", other).await;
        }
    }

    async fn try_lock(&mut self) -> Result<String> {
        let lease = self.client.lease_grant(10, None).await?.id();
        let options = LockOptions::new().with_lease(lease);
        let tried = timeout(Duration::from_secs(1), self.client.lock("rust/lock", Some(options))).await;
        self.client.lease_revoke(lease).await?;
        match tried {
            Ok(locked) => locked.map(|_| "stolen".to_owned()).map_err(Into::into),
            Err(_) => Ok("refused".to_owned()),
        }
    }
}

/// Makes one error of those of a request with a time limit.
fn flat<T, E: Into<anyhow::Error>>(result: Result<Result<T, E>, tokio::time::error::Elapsed>) -> Result<T> {
    result?.map_err(Into::into)
}
