//! The question before an import replaces values: those of the namespace, or those of earlier records in the file.

use duet_client::Namespace;
use duet_command::{failure::Failure, output::counted, prompt::accept};
use duet_report::text::Named;
use futures::{StreamExt, TryStreamExt, stream};

use super::{
    Ahead, Found, Plan,
    effect::{self, Comparer, Effect},
    read_ahead,
    state::Progress,
    writer::within_quota,
};
use crate::args::Import;

/// Asks if the import would replace values. Returns the comparer for the writer, and whether the writer may replace values.
pub(super) async fn ask_before_replacing(
    namespace: &Namespace,
    plan: &Plan,
    progress: &Progress,
    args: &Import,
) -> Result<(Comparer, bool), Failure> {
    let mut losses = Vec::from_iter(plan.repeats.loss());
    let mut all_new = effect::is_empty(namespace).await;

    // A stream cannot be read twice. The writer stops at its first replacement instead.
    let comparer = Comparer::new(namespace, all_new).await;
    if !all_new && (!args.yes || comparer.has_typed) && plan.input.is_none() {
        let found = Comparison::of(&comparer, plan.again(), Some(progress), args).await?;
        if let Some(keys) = found.clashing.describe("key") {
            let name = &args.namespace;
            let why = format!("{name} has another type for {keys}; delete such keys first; nothing was stored");
            return Err(Failure { code: "wrong_type", ..Failure::failed(why) });
        }
        all_new = !found.has_known_names;
        losses.extend(found.losses(args));
    }

    accept(&losses, args.yes, "Import the file?")?;
    Ok((Comparer::new(namespace, all_new).await, args.yes || !losses.is_empty()))
}

/// The effects that the records of a file would have.
#[derive(Default)]
pub(super) struct Comparison {
    replaced: Examples,
    clashing: Examples,
    unknown: Examples,
    /// Whether some record does more than to add a value.
    has_known_names: bool,
}

impl Comparison {
    /// Reads the file, and compares each record after `progress`.
    pub(super) async fn of(
        comparer: &Comparer,
        plan: Plan,
        progress: Option<&Progress>,
        args: &Import,
    ) -> Result<Comparison, Failure> {
        let mut records = read_ahead(plan, progress);
        let compare = async |ahead: Result<Ahead, Failure>| {
            let (Found { record, ttl, .. }, _room) = ahead?;
            let effect = within_quota(|| comparer.effect(&record, ttl)).await?;
            Ok::<_, Failure>((Named(record.name.key().clone()), effect))
        };
        let effects = stream::poll_fn(|cx| records.poll_recv(cx)).map(compare);
        let mut effects = std::pin::pin!(effects.buffered(args.concurrency as usize));

        let mut found = Comparison::default();
        while let Some((key, effect)) = effects.try_next().await? {
            found.has_known_names |= effect != Effect::Adds;
            match effect {
                Effect::Replaces => found.replaced.note(key),
                Effect::Clashes => found.clashing.note(key),
                Effect::Unknown => found.unknown.note(key),
                Effect::Adds | Effect::Repeats => {}
            }
        }
        Ok(found)
    }

    /// Returns the sentences for the question.
    pub(super) fn losses(&self, args: &Import) -> Vec<String> {
        let name = &args.namespace;
        let replaced = self
            .replaced
            .describe("value")
            .map(|values| format!("the import replaces {values} in {name}, or changes their TTLs"));
        let unknown =
            self.unknown.describe("key").map(|keys| format!("the import may replace {keys} that you cannot read"));
        replaced.into_iter().chain(unknown).collect()
    }
}

/// A number of records, and the first of them.
#[derive(Clone, Debug, Default)]
struct Examples {
    number: u64,
    first: Vec<String>,
}

impl Examples {
    fn note(&mut self, name: impl ToString) {
        self.number += 1;
        if self.first.len() < 3 {
            self.first.push(name.to_string());
        }
    }

    /// Returns a text such as "2 values (tea, cake)", unless there are no records.
    fn describe(&self, noun: &str) -> Option<String> {
        let more = if self.number > self.first.len() as u64 { ", …" } else { "" };
        (self.number > 0).then(|| format!("{} ({}{more})", counted(self.number, noun), self.first.join(", ")))
    }
}

/// The records of a file that contradict an earlier record of the same file.
#[derive(Clone, Debug, Default)]
pub(super) struct Repeats(Examples);

impl Repeats {
    pub(super) fn note(&mut self, key: &Named, line: u64) {
        self.0.note(format_args!("{key} in line {line}"));
    }

    pub(super) fn loss(&self) -> Option<String> {
        self.0.describe("key").map(|keys| format!("the file repeats {keys} with another value; the last value wins"))
    }
}
