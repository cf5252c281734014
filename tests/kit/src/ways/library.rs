//! The calls through the Rust library.

use duet_client::{ActionResult, ClientError, Expect, KeyRange, Namespace};
use duet_proto::{Action, Comparison, Condition, LeaseChange, Lifetime, Op, Outcome, Test};
use duet_routing::Routed;

use super::{Call, Failure, LOCK, LOCK_WAIT, Reply, Values, Version};

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        Failure::new(error.class(), error.code(), &error)
    }
}

/// Like [`send`], in a process that has only the token of a session.
///
/// # Errors
/// The error of the library.
pub async fn send_in_session(
    namespace: &Namespace,
    token: &str,
    values: Values,
    call: Call,
) -> Result<Reply, Failure> {
    let tokens = Vec::from_iter(token.parse().ok());
    let namespace = Namespace::from(namespace.routing().separate_session(&tokens));
    let reply = send(&namespace, values, call).await?;
    Ok(Reply { session: namespace.session_token().to_string(), ..reply })
}

/// Runs a call.
///
/// # Errors
/// The error of the library.
pub async fn send(namespace: &Namespace, values: Values, call: Call) -> Result<Reply, Failure> {
    let routing = namespace.routing();
    let mut reply = Reply::default();
    match call {
        Call::Get(key) => {
            let found = namespace.get(key).await?;
            (reply.value, reply.version) =
                found.map(|found| (values.number(&found.value), Version::Stamp(found.stamp))).unzip();
        }
        Call::Put(key, value) => _ = namespace.put(key, values.bytes(value)).await?,
        Call::Replace(key, Version::Stamp(stamp), value) => {
            let txn = namespace.txn().when(key.clone(), Expect::Stamp(stamp));
            reply.held = txn.put(key, values.bytes(value)).commit().await?.held;
        }
        Call::Replace(..) => return Err(Failure::foreign_version()),
        Call::Swap { key, expected, value } => {
            let test = match expected {
                Some(expected) => Test::Value(Comparison::Equal, values.bytes(expected)),
                None => Test::State(Expect::Absent),
            };
            let key = bytes::Bytes::from(key);
            let conditions = vec![Condition { range: KeyRange::key(key.clone()), test }];
            let actions = vec![
                Action::If { conditions, at_start: false, then: 1, otherwise: 1 },
                Action::Put { key: key.clone(), value: values.bytes(value), lifetime: Lifetime::Unlimited },
                Action::get(key),
            ];
            let Outcome::Batch(done) = routing.run(Op::Batch { actions }).await?.outcome else {
                return Err(Failure::unexpected("a batch has another answer"));
            };
            match done.results.last() {
                Some(ActionResult::Read { entries, .. }) => {
                    reply.value = entries.first().map(|found| values.number(&found.value))
                }
                _ => reply.held = true,
            }
        }
        Call::Grant(ttl) => {
            reply.lease = routing.new_lease_id();
            routing.change_lease(reply.lease, LeaseChange::Grant { ttl_ms: ttl.as_millis() as u64 }).await?;
        }
        Call::Renew(lease) => routing.change_lease(lease, LeaseChange::Renew).await?,
        Call::Revoke(lease) => routing.change_lease(lease, LeaseChange::Revoke).await?,
        Call::Lock(lease) => reply.held = namespace.lock(LOCK).queue(lease, LOCK_WAIT).await?.is_some(),
    }
    Ok(reply)
}
