//! A namespace that is deleted and created again under the same name, and switched in between. Watchers must not continue in
//! another namespace, whether they know a revision or a cursor.

use std::{sync::Arc, time::Duration};

use duet_client::{Admin, ClientError, Error, Event, KeyRange, Namespace, NewNamespace, Retention, WatchCursor};
use duet_proto::{KeyChange, Mode, Role};
use parking_lot::Mutex;
use rand::RngExt;
use tokio::{task::JoinHandle, time::sleep};

use super::{
    Feature, Run, Task,
    resuming::{self, Entries},
};
use crate::sim::{text, until};

const NAME: &str = "space-reused";

/// A watcher of all namespaces that have the name.
pub(super) struct Follower {
    namespace: Namespace,
    known: Arc<Mutex<Entries>>,
    task: JoinHandle<()>,
}

impl Follower {
    /// Creates the namespace, and starts its operator and all its clients. Their numbers begin with `first`.
    pub(super) async fn start(run: &mut Run<'_>, first: u32) -> Result<Follower, String> {
        let admin = run.operator.admin();
        create(&admin).await?;
        let work = operate(admin, run.task(0));
        run.spawn(Feature::ReusedName, work);
        let client = run.world.client(first, Role::Client).await?;
        let namespace = client.namespace(NAME).map_err(text)?.session(false);
        let work = resuming::write(namespace.clone(), run.task(0));
        run.spawn(Feature::ReusedName, work);
        for _ in 0..3 {
            let work = resuming::resume(namespace.clone(), run.task(0), run.clients.read_again.clone());
            run.spawn(Feature::ReusedName, async { work.await.map(|_| 0) });
        }
        let namespace =
            run.world.client(first + 1, Role::Client).await?.namespace(NAME).map_err(text)?.session(false);
        let known = Arc::new(Mutex::new(Entries::new()));
        Ok(Follower { task: tokio::spawn(follow(namespace.clone(), known.clone())), namespace, known })
    }

    /// Waits until the watcher knows all entries.
    pub(super) async fn finish(self) -> Result<(), String> {
        until(async || match (resuming::entries_of(&self.namespace).await.map_err(text)?, &*self.known.lock()) {
            (found, known) if found == *known => Ok(()),
            (found, known) => Err(format!("a watcher of {NAME} knows {known:?}, but there is {found:?}")),
        })
        .await?;
        self.task.abort();
        Ok(())
    }
}

/// Switches the namespace there and back, or deletes it and creates it again. Returns the number of deletions.
async fn operate(admin: Admin, mut task: Task) -> Result<usize, String> {
    let mut deleted = 0;
    while task.pause(2500).await {
        if task.rng.random() {
            delete(&admin).await?;
            create(&admin).await?;
            deleted += 1;
            continue;
        }
        for mode in [Mode::Eventual, Mode::Strong] {
            switch(&admin, mode).await?;
            task.pause(400).await;
        }
    }
    Ok(deleted)
}

/// Repeats a request until it succeeds. After a fault, an earlier one may have done the work.
async fn insist<T, F>(ask: impl Fn() -> F) -> Result<(), String>
where
    F: Future<Output = Result<T, ClientError>>,
{
    for _ in 0..300 {
        match ask().await.map(drop) {
            Ok(()) | Err(ClientError::Cluster(Error::NamespaceExists { .. })) => return Ok(()),
            Err(_) => sleep(Duration::from_millis(200)).await,
        }
    }
    ask().await.map(drop).map_err(|error| format!("{NAME}: {error}"))
}

async fn create(admin: &Admin) -> Result<(), String> {
    insist(|| admin.create_namespace(NAME, NewNamespace::strong())).await?;
    insist(|| admin.set_history(NAME, Some(Retention::Revisions(1000)))).await
}

async fn delete(admin: &Admin) -> Result<(), String> {
    insist(|| async {
        match admin.delete_namespace(NAME).await {
            Err(ClientError::Cluster(Error::NamespaceNotFound { .. })) => Ok(()),
            deleted => deleted,
        }
    })
    .await
}

async fn switch(admin: &Admin, mode: Mode) -> Result<(), String> {
    insist(|| async {
        match admin.switch_mode(NAME, mode, Vec::new()).await?.mode {
            now if now == mode => Ok(()),
            now => Err(ClientError::Unexpected { from: "the catalog".into(), what: format!("the mode stays {now}") }),
        }
    })
    .await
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
