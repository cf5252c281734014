//! Calls for a gateway: a service that runs the requests of its own clients, and keeps no state for them.
//!
//! Such a client can continue through another gateway. So its session, the numbers of its writes and its leases come with each
//! request. None of these calls is part of the public interface.

use std::sync::Arc;

use duet_proto::{Answer, Epoch, Error, Mode, NamespaceId, Op, Response, Try};

use crate::{
    ClientError, Namespace, SessionToken,
    client::{deadline, unexpected},
    large::{large_write, time_for},
    plan::RequestPlan,
    request::{RequestPolicy, RequestRun},
};

/// The latest state of a namespace that a client has seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The id of the namespace.
    pub id: NamespaceId,
    /// Its mode.
    pub mode: Mode,
    /// Its epoch.
    pub epoch: Epoch,
    /// In strong mode, the index in its log.
    pub index: u64,
}

#[doc(hidden)]
impl Namespace {
    /// Returns a handle with a session of its own, which continues some tokens.
    #[must_use]
    pub fn separate_session(&self, tokens: &[SessionToken]) -> Namespace {
        if let Some(known) = self.shared.local.as_ref().and_then(|local| local.namespace(self.name())) {
            let own = self.shared.pool.own_node();
            self.state.with(|state| {
                // Without a mode, the next request fetches the topology. Other nodes would ignore a token with an old id.
                state.mode.take_if(|_| known.id > state.id);
                // An eventual write to another member would have an unknown outcome if that member has died.
                state.last_answered = own.filter(|own| state.members.contains(own)).or(state.last_answered);
            });
        }
        Namespace {
            shared: self.shared.clone(),
            state: Arc::new(self.state.separate(tokens)),
            options: self.options,
            oldest: None,
        }
    }

    /// Returns the position, unless the client does not know the namespace yet.
    #[must_use]
    pub fn position(&self) -> Option<Position> {
        self.state.with(|state| {
            Some(Position { id: state.id, mode: state.mode?, epoch: state.epoch, index: state.position })
        })
    }

    /// Runs a write with a number that the caller has chosen, and only in the epoch of that number.
    ///
    /// # Errors
    /// After `EpochChanged`, no copy with this number has run or will run. After `SessionExpired`, this copy has not run.
    /// In both cases, [`Namespace::position`] then has a newer position.
    pub async fn run_numbered(&self, op: Op, number: Try) -> Result<Answer, ClientError> {
        let (shared, namespace) = (&self.shared, &*self.state);
        op.validate(shared.options.value_bytes)?;
        let timeout = self.options.timeout.unwrap_or(shared.options.timeout);
        let (deadline, large) = (deadline(timeout), large_write(&op));
        let _room = match large {
            Some(size) => Some(shared.room_for(size, deadline, timeout).await?),
            None => None,
        };
        let (plan, mut request) = RequestPlan::numbered(namespace, op, number);
        request.tuning.copies = self.options.copies;
        let hold = large.map(time_for).unwrap_or_default();
        let policy =
            RequestPolicy { namespace: Some(namespace), write: true, hold, ..shared.policy(deadline, timeout) };
        let mut run = RequestRun::for_data(shared, policy, plan, request);
        let result = run.run().await;
        if let Err(ClientError::Cluster(Error::SessionExpired { floor, .. })) = result {
            Box::pin(shared.learn_position(&run, floor)).await;
        }
        let answered = result?;
        let Response::Data(answer) = answered.response else { return Err(unexpected(&answered)) };
        namespace.with(|state| {
            state.learn(answered.from.node, &answer.meta);
            state.seen.answered(run.shown_tokens(), answer.meta.epoch, None);
        });
        Ok(answer)
    }
}
