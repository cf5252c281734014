//! The conflicts of a namespace: the writes that last-writer-wins has discarded.

use std::{collections::VecDeque, time::Duration};

use duet_proto::{
    Action, ActionResult, Check, Class, Compare, Condition, Conflict, ConflictCause, ConflictId, ConflictScan,
    Element, Error, Expect, KeyRange, Lifetime, Op, Outcome, RequestOptions, Stamp, TypedAction, limits,
};

use crate::{ClientError, Namespace, batch::millis, typed::first_value};

/// The time between two requests for new conflicts.
const POLL: Duration = Duration::from_millis(500);

/// The conflicts of a range of keys, the oldest first.
///
/// ```no_run
/// # async fn example(carts: duet_client::Namespace) -> Result<(), duet_client::ClientError> {
/// let mut conflicts = carts.conflicts(duet_client::KeyRange::all()).follow();
/// while let Some(conflict) = conflicts.next().await.transpose()? {
///     // This program prefers a value to a concurrent delete.
///     if conflict.winner.value.is_none() {
///         carts.put_back(&conflict, None).await?;
///     }
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Conflicts {
    namespace: Namespace,
    range: KeyRange,
    known: VecDeque<ConflictId>,
    fetched: VecDeque<Conflict>,
    more: bool,
    follows: bool,
    is_full: bool,
}

impl Conflicts {
    /// Waits for new conflicts after the listed ones, also while the cluster cannot be reached.
    #[must_use]
    pub fn follow(self) -> Conflicts {
        Conflicts { follows: true, ..self }
    }

    /// Returns the next conflict, or `None` at the end of the list.
    pub async fn next(&mut self) -> Option<Result<Conflict, ClientError>> {
        while self.fetched.is_empty() && (self.more || self.follows) {
            if !self.more {
                tokio::time::sleep(POLL).await;
            }
            let scan = ConflictScan { range: self.range.clone(), known: self.known.iter().copied().collect() };
            let answer = self.namespace.session(false).handle.run(Op::Conflicts(Box::new(scan))).await;
            self.is_full |= answer.as_ref().is_ok_and(|answer| answer.meta.is_list_full);
            match answer.map(|answer| answer.outcome) {
                Ok(Outcome::Conflicts { conflicts, more }) => {
                    self.known.extend(conflicts.iter().map(|conflict| conflict.id));
                    // A list that is renewed faster than it is read would never end.
                    self.more = more && (self.follows || self.known.len() < 2 * limits::CONFLICTS);
                    self.known.drain(..self.known.len().saturating_sub(2 * limits::CONFLICTS));
                    self.fetched = conflicts.into();
                }
                Ok(other) => return Some(Err(self.namespace.unexpected(&other))),
                Err(error) if self.follows && error.class() == Class::Retry => self.more = false,
                Err(error) => return Some(Err(error)),
            }
        }
        self.fetched.pop_front().map(Ok)
    }

    /// Returns whether the list had reached a limit when it was read. Older conflicts may be missing then.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.is_full
    }

    /// Returns all listed conflicts.
    ///
    /// # Errors
    ///
    /// [`ClientError`].
    pub async fn all(self) -> Result<Vec<Conflict>, ClientError> {
        let mut rest = Conflicts { follows: false, ..self };
        let mut all = Vec::new();
        while let Some(conflict) = rest.next().await {
            all.push(conflict?);
        }
        Ok(all)
    }
}

impl Namespace {
    /// Returns the conflicts of a range of keys. It needs the right to read them.
    #[must_use]
    pub fn conflicts(&self, range: KeyRange) -> Conflicts {
        Conflicts {
            namespace: self.clone(),
            range,
            known: VecDeque::new(),
            fetched: VecDeque::new(),
            more: true,
            follows: false,
            is_full: false,
        }
    }

    /// Writes the loser of a conflict again, dismisses the conflict, and returns the new version.
    ///
    /// The key must still have the winner, or else the state `expect`. In an eventual namespace, one member compares. A
    /// write that this member has not seen becomes a new conflict.
    ///
    /// # Errors
    ///
    /// As [`Namespace::cas`]. `InvalidRequest` if the loser is neither a plain value nor the value of a field, was too large to be kept, or has expired.
    pub async fn put_back(&self, conflict: &Conflict, expect: Option<Expect>) -> Result<Stamp, ClientError> {
        let key = &conflict.key;
        let expect = match expect {
            Some(expect) => expect,
            None => self.winning_state(conflict).await?,
        };
        let (condition, look) = match rival_element(conflict) {
            Some(element) => {
                let check = match expect {
                    Expect::Absent => Check::Absent,
                    Expect::Present => Check::Present,
                    Expect::Stamp(stamp) => Check::Version(stamp),
                };
                (Condition::on(element.clone(), check), Action::Typed(TypedAction::Get(element)))
            }
            None => (
                Compare { key: key.clone(), expect }.into(),
                Action::Read { range: KeyRange::key(key.clone()), limit: 1, keys_only: true },
            ),
        };
        let actions = vec![
            Action::If { conditions: vec![condition], at_start: false, then: 1, otherwise: 1 },
            self.repetition(conflict).await?,
            look,
        ];
        let options = RequestOptions { compares_locally: true, ..RequestOptions::default() };
        let mut done = match self.handle.run_with(Op::Batch { actions }, &options).await?.outcome {
            Outcome::Batch(done) => done,
            other => return Err(self.unexpected(&other)),
        };
        if let Some(read @ ActionResult::Read { .. }) = done.results.pop() {
            return Err(Error::CompareFailed { found: first_value(read).map(|found| found.stamp) }.into());
        }
        // An error would tell the caller that nothing was written.
        if let Err(error) = self.dismiss(conflict).await {
            tracing::warn!(%error, conflict = %conflict.id, "the loser was put back, but its conflict is still listed");
        }
        Ok(done.stamp)
    }

    /// Removes a conflict with its values from the list. It needs the right to write the key.
    ///
    /// # Errors
    ///
    /// [`ClientError`].
    pub async fn dismiss(&self, conflict: &Conflict) -> Result<(), ClientError> {
        match self.session(false).call(Op::Dismiss { key: conflict.key.clone(), id: conflict.id }).await {
            Ok(_) | Err(ClientError::Cluster(Error::Compacted { .. })) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the state that the winner of a conflict has given its key.
    async fn winning_state(&self, Conflict { key, cause, winner, .. }: &Conflict) -> Result<Expect, ClientError> {
        if *cause != ConflictCause::Restore {
            return Ok(winner.value.as_ref().map(|_| winner.stamp).into());
        }
        // Saved values have the stamps of earlier epochs.
        match self.get(key.clone()).await?.map(|found| found.stamp) {
            Some(stamp) if stamp.epoch >= winner.stamp.epoch => {
                Err(Error::CompareFailed { found: Some(stamp) }.into())
            }
            saved => Ok(saved.into()),
        }
    }

    /// Returns the action that repeats the loser of a conflict.
    async fn repetition(&self, conflict: &Conflict) -> Result<Action, ClientError> {
        let Conflict { key, cause, loser, .. } = conflict;
        let lifetime = match loser.deadline_ms {
            Some(deadline_ms) => Lifetime::Millis(millis(self.time_until(deadline_ms).await?)),
            None => Lifetime::Unlimited,
        };
        let why = match loser.value.clone() {
            _ if *cause == ConflictCause::TwoTypes => {
                "the key has kept both values; delete the key, and write one of them again"
            }
            Some(value)
                if !loser.truncated
                    && let Some(element) = rival_element(conflict) =>
            {
                return Ok(Action::Typed(TypedAction::Put(element, value)));
            }
            _ if loser.element.is_some() && *cause != ConflictCause::Concurrent => {
                "it is a part of a counter, a set or a map; if it is still wanted, add it again, \
                 with its id if it had one"
            }
            _ if loser.truncated => "its value was too large to be kept",
            _ if lifetime == Lifetime::Millis(0) => "its value has expired since",
            Some(value) => return Ok(Action::Put { key: key.clone(), value, lifetime }),
            None => return Ok(Action::Delete { range: KeyRange::key(key.clone()), limit: 0 }),
        };
        Err(Error::InvalidRequest { why: format!("this write cannot be put back: {why}") }.into())
    }
}

/// Returns the field or the counter of a conflict between two of its values.
fn rival_element(Conflict { key, cause, loser, .. }: &Conflict) -> Option<Element> {
    let (kind, name) = loser.element.clone().filter(|_| *cause == ConflictCause::Concurrent)?;
    Some(Element { key: key.clone(), kind, name })
}
