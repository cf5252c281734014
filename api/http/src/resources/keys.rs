//! Plain keys, whose values are the bodies of requests and answers.

use std::time::Duration;

use axum::{
    body::Body,
    http::{
        HeaderValue, StatusCode,
        header::{CONTENT_TYPE, IF_MATCH, IF_NONE_MATCH},
    },
};
use bytes::Bytes;
use duet_client::{ActionResult, Change, Check, Element, Error, Expect, Expiry, KeyRange, Mode, Stamp};
use duet_proto::{
    Action, Compare, Condition, Lifetime, Mutation, Op, Outcome,
    deferred::{Defer, cannot_defer},
};
use duet_routing::Routed;

use crate::{
    answer::{Answer, done, etag, first, versioned, written},
    call::{Call, lists_tag},
    problem::Problem,
    proxies,
    values::{Ttl, lifetime},
};

pub(crate) async fn get(call: &Call) -> Answer {
    let read = call.batch(vec![Action::get(call.key()?)]).await?;
    let (entry, attributes) = first(read.results.first()).ok_or_else(|| Problem::not_found("plain key"))?;
    let tag = || etag(entry.stamp).to_string();
    if call.header(&IF_MATCH)?.is_some_and(|tags| !lists_tag(&tags, &tag())) {
        return Err(Error::CompareFailed { found: Some(entry.stamp) }.into());
    }
    // A waiting write changes the value, but gives it no new version.
    if call.headers.contains_key(IF_NONE_MATCH) && call.has_cached(&tag())? && entry.stamp != Stamp::default() {
        return versioned(call.namespace()?, entry.stamp, attributes, StatusCode::NOT_MODIFIED);
    }
    let mut response = versioned(call.namespace()?, entry.stamp, attributes, Body::from(entry.value))?;
    response.headers_mut().insert(CONTENT_TYPE, const { HeaderValue::from_static("application/octet-stream") });
    Ok(response)
}

pub(crate) async fn put(call: &Call) -> Answer {
    let key = call.key()?;
    let value = call.body.bytes.clone();
    let expect = expectation(call)?;
    let actions = if call.bytes("ttl").is_some_and(|ttl| ttl == "keep") && call.bytes("lease").is_none() {
        Box::pin(keeping_lifetime(call, key.clone(), value)).await?
    } else {
        match lifetime(call.parsed("ttl")?, call.parsed("lease")?)? {
            Lifetime::Unlimited => {
                return written(call.namespace()?, change(call, Mutation::put(key, value), expect).await?);
            }
            lifetime => vec![Action::Put { key: key.clone(), value, lifetime }],
        }
    };
    let Some(expect) = expect else { return written(call.namespace()?, call.batch(actions).await?.stamp) };
    let look = Action::Read { range: KeyRange::key(key.clone()), limit: 1, keys_only: true };
    let done = call.batch(branch(key, expect, actions, look)).await?;
    match done.results.last() {
        Some(ActionResult::Put) => written(call.namespace()?, done.stamp),
        other => Err(Error::CompareFailed { found: first(other).map(|(entry, _)| entry.stamp) }.into()),
    }
}

pub(crate) async fn expire(call: &Call) -> Answer {
    let Ttl(ms) = call.required("ttl")?;
    if call.namespace()?.expire(call.key()?, ms.map(Duration::from_millis)).await? {
        done()
    } else {
        Err(Problem::not_found("key"))
    }
}

pub(crate) async fn delete(call: &Call) -> Answer {
    let key = call.key()?;
    match expectation(call)? {
        Some(expect) if call.defer()? == Defer::Never => delete_if(call, key, expect).await?,
        expect => match change(call, Mutation { key: key.clone(), change: Change::Delete }, expect).await {
            // The key has a large set or map, which the library deletes in parts.
            Err(problem) if problem.code() == "too_large" && call.defer()? == Defer::Never => {
                call.namespace()?.delete(key).await?;
            }
            deleted => drop(deleted?),
        },
    }
    done()
}

/// Deletes a plain value or a counter if it has the expected `ETag`. Sets and maps have none.
async fn delete_if(call: &Call, key: Bytes, expect: Expect) -> Result<(), Problem> {
    let delete = Action::Delete { range: KeyRange::key(key.clone()), limit: 0 };
    let look = Action::Read { range: KeyRange::key(key.clone()), limit: 1, keys_only: true };
    let of_plain = branch(key.clone(), expect, vec![delete.clone()], look);

    let check = if let Expect::Stamp(stamp) = expect { Check::Version(stamp) } else { Check::Present };
    let conditions = vec![Condition::on(Element::counter(key), check)];
    let of_counter = Action::If { conditions, at_start: false, then: 1, otherwise: of_plain.len() as u32 };

    match call.run(Op::Batch { actions: [vec![of_counter, delete], of_plain].concat() }).await? {
        Outcome::Batch(done) if !matches!(done.results.last(), Some(ActionResult::Deleted { .. })) => {
            Err(Error::CompareFailed { found: first(done.results.last()).map(|(entry, _)| entry.stamp) }.into())
        }
        _ => Ok(()),
    }
}

async fn change(call: &Call, mutation: Mutation, expect: Option<Expect>) -> Result<Stamp, Problem> {
    let op = match expect {
        Some(expect) => Op::CompareAndSet { expect, mutation },
        None => Op::Write { mutation },
    };
    match call.run(op).await? {
        Outcome::Written(stamp) => Ok(stamp),
        _ => Err(Problem::unexpected()),
    }
}

/// Returns the actions that write a value which ends like the present one.
async fn keeping_lifetime(call: &Call, key: Bytes, value: Bytes) -> Result<Vec<Action>, Problem> {
    if call.defer()? != Defer::Never {
        return Err(cannot_defer("writes that keep a TTL").into());
    }
    let namespace = call.namespace()?;
    let read =
        call.batch(vec![Action::Read { range: KeyRange::key(key.clone()), limit: 1, keys_only: true }]).await?;
    let put = |lifetime| Action::Put { key: key.clone(), value: value.clone(), lifetime };
    if namespace.routing().position().is_some_and(|position| position.mode == Mode::Strong) {
        let update = Action::Update { key: key.clone(), value: Some(value.clone()), lifetime: None };
        return Ok(branch(key.clone(), Expect::Present, vec![update], put(Lifetime::Unlimited)));
    }
    Ok(vec![put(match first(read.results.first()).and_then(|(_, known)| known.expiry) {
        None => Lifetime::Unlimited,
        Some(Expiry::At(at_ms)) => Lifetime::Millis((namespace.time_until(at_ms).await?.as_millis() as u64).max(1)),
        Some(Expiry::Lease(lease)) => Lifetime::Lease(lease),
        Some(Expiry::Renewable { lease, ttl_ms, .. }) => Lifetime::Renewable { lease, ttl_ms },
    })])
}

fn branch(key: Bytes, expect: Expect, then: Vec<Action>, otherwise: Action) -> Vec<Action> {
    let head = Action::If {
        conditions: vec![Compare { key, expect }.into()],
        at_start: false,
        then: then.len() as u32,
        otherwise: 1,
    };
    [head].into_iter().chain(then).chain([otherwise]).collect()
}

/// Returns the condition of a write.
pub(super) fn expectation(call: &Call) -> Result<Option<Expect>, Problem> {
    Ok(match (call.header(&IF_MATCH)?.as_deref(), call.header(&IF_NONE_MATCH)?.as_deref()) {
        (None, None) => None,
        (None, Some("*")) => Some(Expect::Absent),
        (Some("*"), None) => Some(Expect::Present),
        // No value has the default version, as none has an unknown tag.
        (Some(tags), None) if let [tag] = Vec::from_iter(proxies::versions(tags))[..] => {
            Some(Expect::Stamp(tag.parse().unwrap_or_default()))
        }
        _ => {
            return Err(Problem::invalid(
                "a write takes either If-Match with one ETag or *, or If-None-Match with *",
            ));
        }
    })
}
