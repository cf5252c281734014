//! The question before an import replaces values: those of the namespace, or those of earlier records in the file.

use duet_cli_common::{failure::Failure, output::counted, prompt::accept};
use duet_client::Namespace;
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
    if !all_new && !args.yes && plan.input.is_none() {
        let comparer = &Comparer::new(namespace, false);
        let mut records = read_ahead(plan.again(), progress);
        let compare = async |ahead: Result<Ahead, Failure>| {
            let (Found { record, .. }, _room) = ahead?;
            let effect = within_quota(|| comparer.effect(&record)).await?;
            Ok::<_, Failure>((Named(record.name.key().clone()), effect))
        };
        let effects = stream::poll_fn(|cx| records.poll_recv(cx)).map(compare);
        let mut effects = std::pin::pin!(effects.buffered(args.concurrency as usize));

        let mut replaced = Examples::default();
        let mut unknown = Examples::default();
        all_new = true;
        while let Some((key, effect)) = effects.try_next().await? {
            all_new &= effect == Effect::Adds;
            match effect {
                Effect::Replaces => replaced.note(key),
                Effect::Unknown => unknown.note(key),
                Effect::Adds | Effect::Repeats => {}
            }
        }
        let name = &args.namespace;
        losses.extend(replaced.describe("value").map(|values| format!("the import replaces {values} in {name}")));
        losses.extend(
            unknown.describe("key").map(|keys| format!("the import may replace {keys} that you cannot read")),
        );
    }

    accept(&losses, args.yes, "Import the file?")?;
    Ok((Comparer::new(namespace, all_new), args.yes || !losses.is_empty()))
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
