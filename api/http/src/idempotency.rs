//! Writes that run once, however often a client sends them and through whichever nodes.
//!
//! A strong namespace remembers the answers to numbered writes (`specs/strong-engine-machine.md`). Every node derives the same
//! number from the headers of a request:
//!
//! | headers | session | sequence | position before the first copy |
//! | --- | --- | --- | --- |
//! | `Idempotency-Key` | a hash of the user and a secret | a hash of the key and the write | unknown, so the present one |
//! | also `Duet-Attempt` | a hash of the user and the key | from the header | from the header |
//!
//! With the true position, the namespace notices when it may have forgotten an answer. Without it, a late retry runs again.

use axum::http::{HeaderMap, HeaderName};
use duet_client::{CallOptions, ClientError, Consistency, Epoch, Error, Mode, Namespace, NamespaceId};
use duet_proto::{
    Op, Outcome, RequestOptions, SessionId, TypedAction, WayInBug, WriteId, deferred::Defer, idempotency,
};
use duet_routing::{Position, Routed};

use crate::{answer::add_header, call::Call, problem::Problem};

pub(crate) const KEY: HeaderName = HeaderName::from_static("idempotency-key");
pub(crate) const ATTEMPT: HeaderName = HeaderName::from_static("duet-attempt");
const POSITION: HeaderName = HeaderName::from_static("duet-position");
const KEY_BYTES: usize = 255;
/// How often a write is sent again with a newer position.
const ROUNDS: usize = 8;

/// Adds the header from which a client makes `Duet-Attempt`. An eventual namespace has none.
pub(crate) fn add_position(headers: &mut HeaderMap, Position { id, mode, epoch, index }: Position) {
    if mode == Mode::Strong {
        add_header(headers, POSITION, format_args!("{}.{}.{index}", id.0, epoch.0));
    }
}

/// Returns the namespace and the number in `Duet-Attempt`, still without a session.
pub(crate) fn attempt(call: &Call) -> Result<Option<(NamespaceId, WriteId)>, Problem> {
    let wrong = || Problem::invalid("the header Duet-Attempt must have two numbers and a Duet-Position, or 0.0.0");
    call.header(&ATTEMPT)?.map(|text| parse(&text).ok_or_else(wrong)).transpose()
}

/// Runs a write whose request has one of the headers.
pub(crate) async fn run(call: &Call, op: Op, options: RequestOptions) -> Result<Outcome, Problem> {
    let defer = options.defer;
    let namespace = call.namespace()?;
    let key = call.header(&KEY)?.unwrap_or_default();
    let user = call.user.id.as_bytes();
    let key = key.trim_matches('"').as_bytes();
    if !(1..=KEY_BYTES).contains(&key.len()) {
        return Err(Problem::invalid(format!("the header Idempotency-Key must have 1 to {KEY_BYTES} characters")));
    }
    if WayInBug::HttpRepeatsWrites.is_planted() {
        return Ok(namespace.routing().run(op).await?.outcome);
    }
    let Some((id, number)) = attempt(call)? else {
        // A client that knew the session could declare its writes answered, and so block the user.
        let session = idempotency::session(&[b"key", user, &secret(call, namespace, defer).await?]);
        return once(namespace, session, key, op, options).await;
    };
    let number = WriteId { session: idempotency::session(&[b"attempt", user, key]), ..number };
    if position(namespace, defer).await?.id > id {
        return Err(Error::SessionExpired { floor: 0, seen: number.seen }.into());
    }
    Ok(namespace.routing().run_numbered(op, number, Some(&options)).await?.outcome)
}

/// Returns the secret that all nodes share. With another one, a retry through another node would run again.
async fn secret(call: &Call, namespace: &Namespace, defer: Defer) -> Result<Vec<u8>, Problem> {
    let known = || call.users.authenticator.secret();
    if let Some(secret) = known() {
        return Ok(secret);
    }
    // This waits a moment for the catalog.
    position(namespace, defer).await?;
    let why = "this node is still joining the cluster, and cannot take an Idempotency-Key yet".into();
    Ok(known().ok_or_else(|| Error::Changing { namespace: namespace.name().clone(), why })?)
}

/// Runs a write unless the namespace remembers its answer.
async fn once(
    namespace: &Namespace,
    session: SessionId,
    key: &[u8],
    op: Op,
    options: RequestOptions,
) -> Result<Outcome, Problem> {
    let defer = options.defer;
    let sequence = idempotency::sequence(key, &op);
    let options = RequestOptions { has_idempotency_key: true, ..options };
    let adds = op.typed_actions().any(|action| matches!(action, TypedAction::Add(..)));
    for _ in 0..ROUNDS {
        let known = position(namespace, defer).await?;
        let (epoch, seen) = match known.mode {
            Mode::Strong => (known.epoch, known.index),
            // These cannot run now. But the members know the answer if an earlier copy has run before the switch.
            Mode::Eventual if adds || op.is_conditional() => {
                (Epoch(known.epoch.0.saturating_sub(1)).max(Epoch::FIRST), u64::MAX)
            }
            // The refusal of this number tells whether the namespace is still eventual.
            Mode::Eventual => (known.epoch, 0),
        };
        match namespace
            .routing()
            .run_numbered(op.clone(), WriteId { session, sequence, answered_below: 0, seen, epoch }, Some(&options))
            .await
        {
            Err(ClientError::Cluster(Error::EpochChanged { mode: mode @ Mode::Eventual, .. }))
                if adds || op.is_conditional() =>
            {
                let why = if op.is_conditional() {
                    "conditions need a strong namespace"
                } else {
                    "an addition with an Idempotency-Key needs a strong namespace; give it an id instead"
                };
                return Err(Error::Unsupported { mode, why: why.into() }.into());
            }
            Err(ClientError::Cluster(Error::EpochChanged { mode: Mode::Eventual, .. })) => {
                return Ok(namespace.repeatable(true).routing().run(op).await?.outcome);
            }
            Err(ClientError::Cluster(Error::EpochChanged { .. } | Error::SessionExpired { .. })) => {}
            result => return Ok(result?.outcome),
        }
    }
    Err(Error::Overloaded { why: "the log of the namespace moves too fast for a write with a key".into() }.into())
}

async fn position(namespace: &Namespace, defer: Defer) -> Result<Position, Problem> {
    if namespace.routing().position().is_none() {
        // A write that may be deferred must not need a quorum for this.
        let consistency = if defer == Defer::Never { Consistency::Linearizable } else { Consistency::Local };
        let reader = namespace.with(CallOptions { consistency, ..namespace.options() });
        // An empty batch needs no right to any key.
        Box::pin(reader.batch().run()).await?;
    }
    Ok(namespace.routing().position().ok_or_else(|| Error::Changing {
        namespace: namespace.name().clone(),
        why: "this node does not know it yet".into(),
    })?)
}

/// Reads `SEQUENCE OLDEST ID.EPOCH.INDEX`.
fn parse(text: &str) -> Option<(NamespaceId, WriteId)> {
    let numbers: Vec<u64> = text.splitn(5, [' ', '.']).map(|number| number.parse().ok()).collect::<Option<_>>()?;
    let [sequence, answered_below, id, epoch, seen] = numbers[..] else { return None };
    let epoch = Epoch(epoch.try_into().ok()?).max(Epoch::FIRST);
    Some((NamespaceId(id), WriteId { session: SessionId::default(), sequence, answered_below, seen, epoch }))
}
