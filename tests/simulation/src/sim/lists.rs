//! Lists and counts with random options, beside a model: in both modes, as of a revision, and through a switch.

use std::collections::{BTreeMap, BTreeSet};

use duet_client::{KeyRange, List, Listed, Namespace, NewNamespace, Retention};
use duet_proto::{Mode, portion::Shrunk};
use futures::TryStreamExt;
use rand::{RngExt, SeedableRng, seq::IndexedRandom};
use rand_chacha::ChaCha8Rng;

use super::{
    Bug, Finding, RECOVERY,
    placement::{Run, at_rest, check},
    simulate, text, until,
};

/// The kind of each key.
type Model = BTreeMap<Vec<u8>, &'static str>;
type Line = (Vec<u8>, &'static str);

/// Runs one seed.
///
/// # Errors
/// If a list differs from the model.
pub fn run_lists(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    let _small = Shrunk::by(seed);
    simulate(seed, async {
        let mut run = Run::start(seed, 3, "", planted).await?;
        run.create("files", NewNamespace::strong()).await?;
        run.admin.set_history("files", Some(Retention::Revisions(10_000))).await.map_err(text)?;
        let files = run.client.namespace("files").map_err(text)?.timeout(RECOVERY);
        until(async || files.at(files.revision().await.map_err(text)?).get("first").await.map_err(text)).await?;
        let rng = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut model = Model::from([(b"first".to_vec(), "value")]);

        change(&files, &mut model, rng).await?;
        let earlier = model.clone();
        let past = files.at(files.revision().await.map_err(text)?);
        change(&files, &mut model, rng).await?;
        compare(&files, &model, rng).await?;
        compare(&past, &earlier, rng).await?;
        follow_size(&files, rng).await?;
        count_during_swaps(&files).await?;

        let mut begun = files.list(KeyRange::all()).with_types().reverse().page(2);
        begun.next().await.transpose().map_err(text)?;
        run.admin.switch_mode("files", Mode::Eventual, Vec::new()).await.map_err(text)?;
        at_rest(&run.admin, |_| true).await?;
        check(begun.total().await.map_err(text)? + 1 == model.len() as u64, "the list has ended at a switch")?;

        // While a member is down, deleted keys leave tombstones.
        run.world.shut_down(3).await;
        change(&files, &mut model, rng).await?;
        compare(&files, &model, rng).await?;
        follow_size(&files, rng).await?;
        run.world.boot(3).await?;
        run.finish().await
    })
}

/// Returns a key from few parts, so that keys share prefixes. Some sort after the rows of typed values.
fn key(parts: std::ops::Range<usize>, rng: &mut ChaCha8Rng) -> Vec<u8> {
    const PARTS: [&[u8]; 6] = [b"a", b"a/", b"/", b"0", b"\0", b"\xff\xff"];
    (0..rng.random_range(parts)).filter_map(|_| PARTS.choose(rng).copied()).flatten().copied().collect()
}

async fn change(files: &Namespace, model: &mut Model, rng: &mut ChaCha8Rng) -> Result<(), String> {
    for _ in 0..60 {
        let key = key(1..4, rng);
        let kind = ["value", "value", "counter", "set"][rng.random_range(0..4)];
        let batch = match kind {
            _ if model.contains_key(&key) => files.batch().delete(key.clone()),
            "value" => files.batch().put(key.clone(), "v"),
            "counter" => files.batch().set_counter(key.clone(), 1),
            _ => files.batch().add_member(key.clone(), "x").add_member(key.clone(), "y"),
        };
        until(async || batch.clone().run().await.map_err(text)).await?;
        if model.remove(&key).is_none() {
            model.insert(key, kind);
        }
    }
    Ok(())
}

/// Asks for the size of a large set between its changes, and after its deletion.
async fn follow_size(files: &Namespace, rng: &mut ChaCha8Rng) -> Result<(), String> {
    let tags = files.set("tags");
    let mut members = BTreeSet::new();
    for changes in [200, 1, 1, 5, 20] {
        let mut batch = files.batch();
        for member in BTreeSet::from_iter((0..changes).map(|_| rng.random_range(0..300).to_string())) {
            if members.remove(&member) {
                batch = batch.remove_member("tags", member);
            } else {
                batch = batch.add_member("tags", member.clone());
                members.insert(member);
            }
        }
        until(async || batch.clone().run().await.map_err(text)).await?;
        let size = tags.size().await.map_err(text)?;
        check(size == members.len() as u64, &format!("a set of {} has the size {size}", members.len()))?;
    }
    tags.delete().await.map_err(text)?;
    check(tags.size().await.map_err(text)? == 0, "a deleted set has a size")
}

/// Asks for the size of a set while transactions replace its members. Each moves a member from one end to the other.
async fn count_during_swaps(files: &Namespace) -> Result<(), String> {
    const SIZE: u64 = 40;
    let member = |number: u64| format!("{number:03}");
    let first = (0..SIZE).fold(files.batch(), |batch, number| batch.add_member("window", member(number)));
    until(async || first.clone().run().await.map_err(text)).await?;

    let window = files.set("window");
    let swaps = async {
        for oldest in 0..SIZE {
            let swap =
                files.batch().remove_member("window", member(oldest)).add_member("window", member(oldest + SIZE));
            until(async || swap.clone().run().await.map_err(text)).await?;
        }
        Ok(())
    };
    let sizes = async {
        for _ in 0..5 {
            let size = window.size().await.map_err(text)?;
            check(size == SIZE, &format!("a set has never had the size {size}"))?;
        }
        Ok::<_, String>(())
    };
    tokio::try_join!(swaps, sizes)?;
    window.delete().await.map(drop).map_err(text)
}

async fn compare(files: &Namespace, model: &Model, rng: &mut ChaCha8Rng) -> Result<(), String> {
    for _ in 0..25 {
        let query = Query {
            prefix: key(0..2, rng),
            after: rng.random_bool(0.3).then(|| key(1..4, rng)),
            reverse: rng.random(),
            folders: rng.random(),
            types: rng.random(),
            page: rng.random_range(1..20),
            limit: rng.random_range(1..60),
        };
        let expected = query.expected(model);
        let found: Vec<_> = query.list(files).map_ok(|listed| line(&listed)).try_collect().await.map_err(text)?;
        check(found == expected, &format!("the list {query:?} is {found:?}, not {expected:?}"))?;
        let total = query.list(files).total().await.map_err(text)?;
        check(total == expected.len() as u64, &format!("the list {query:?} counts {total}"))?;
    }
    Ok(())
}

fn line(listed: &Listed) -> Line {
    let kind = match listed {
        Listed::Entry(_) => "value",
        Listed::Typed(item) => item.element.kind.name(),
        _ => "folder",
    };
    (listed.key().to_vec(), kind)
}

#[derive(Debug)]
struct Query {
    prefix: Vec<u8>,
    after: Option<Vec<u8>>,
    reverse: bool,
    folders: bool,
    types: bool,
    page: u32,
    limit: usize,
}

impl Query {
    fn list(&self, files: &Namespace) -> List {
        let prefix = self.prefix.clone();
        let mut list = if self.folders { files.folder(prefix) } else { files.list(KeyRange::prefix(prefix)) };
        if let Some(key) = self.after.clone() {
            list = list.after(key);
        }
        if self.reverse {
            list = list.reverse();
        }
        if self.types {
            list = list.with_types();
        }
        list.page(self.page).limit(self.limit as u64)
    }

    fn expected(&self, model: &Model) -> Vec<Line> {
        let selected =
            model.iter().filter(|(key, kind)| key.starts_with(&self.prefix) && (self.types || **kind == "value"));
        let mut lines = Vec::from_iter(selected.map(|(key, kind)| self.line(key, kind)));
        lines.dedup();
        if let Some((after, _)) = self.after.as_ref().map(|key| self.line(key, "")) {
            lines.retain(|(key, _)| if self.reverse { *key < after } else { *key > after });
        }
        if self.reverse {
            lines.reverse();
        }
        lines.truncate(self.limit);
        lines
    }

    fn line(&self, key: &[u8], kind: &'static str) -> Line {
        match (self.prefix.len()..key.len()).find(|at| self.folders && key[*at] == b'/') {
            Some(slash) => (key[..=slash].to_vec(), "folder"),
            None => (key.to_vec(), kind),
        }
    }
}
