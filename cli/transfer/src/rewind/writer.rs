//! Makes the changes of a rewind, many in one transaction.

use duet_client::{ClientError, Namespace};
use duet_proto::{Action, ActionResult, Error, NamespaceId, Op, Outcome};
use duet_routing::{Precondition, Routed};

use super::change::Change;

/// Writes to one namespace, and to no later one with its name.
pub(super) struct Writer<'a> {
    pub(super) namespace: &'a Namespace,
    pub(super) id: Option<NamespaceId>,
}

impl Writer<'_> {
    /// Makes the changes. Returns for each one the reason why it was left, if it was.
    pub(super) async fn write(&self, changes: &[Change], now_ms: u64) -> Result<Vec<Option<String>>, ClientError> {
        match self.write_together(changes, now_ms).await {
            Err(error) if concerns_one_key(&error) => {}
            result => return result,
        }

        let mut reasons = Vec::new();
        for change in changes.chunks(1) {
            match self.write_together(change, now_ms).await {
                Err(error) if concerns_one_key(&error) => reasons.push(Some(error.to_string())),
                result => reasons.extend(result?),
            }
        }
        Ok(reasons)
    }

    async fn write_together(&self, changes: &[Change], now_ms: u64) -> Result<Vec<Option<String>>, ClientError> {
        let mut made = self.run(changes.iter().flat_map(|change| change.write(now_ms)).collect()).await?;
        if made.contains(&false) {
            // An interrupted run may have made a change without noting it.
            let found = self.run(changes.iter().map(Change::test).collect()).await?;
            made.iter_mut().zip(found).for_each(|(made, found)| *made |= found);
        }
        Ok(made.into_iter().map(|made| (!made).then(|| "it has changed since the rewind began".into())).collect())
    }

    /// Runs a transaction, and returns which of its conditions held.
    async fn run(&self, actions: Vec<Action>) -> Result<Vec<bool>, ClientError> {
        let answer = self.namespace.routing().run_if(Precondition::id(self.id), Op::Batch { actions }).await?;
        let Outcome::Batch(batch) = answer.outcome else {
            let from = format!("namespace {}", self.namespace.name());
            return Err(ClientError::Unexpected { from, what: "no result of a transaction".into() });
        };
        let held = |result| if let ActionResult::If { held } = result { Some(held) } else { None };
        Ok(batch.results.into_iter().filter_map(held).collect())
    }
}

fn concerns_one_key(error: &ClientError) -> bool {
    matches!(error.cluster(), Some(Error::WrongType { .. } | Error::TooLarge { .. }))
}
