//! `duet cas`: writes a value if the key is in the expected state.

use bytes::Bytes;
use duet_client::{ActionResult, Client, Consistency, KeyRange, Namespace};
use duet_command::{connection::open, entries::Row, failure::Failure, output::Printer, prompt::value};
use duet_proto::{Change, Expect, Mutation, Op, Outcome};
use duet_routing::Routed;

use super::deferred::print_ticket;
use crate::args::Cas;

/// Runs the command.
pub(super) async fn run(client: &Client, args: &Cas, printer: Printer) -> Result<(), Failure> {
    let namespace = open(client, &args.namespace, false)?;
    let key = args.escapes.bytes(&args.key)?;
    let expect = match args.expect {
        Some(stamp) => Expect::Stamp(stamp),
        None if args.absent => Expect::Absent,
        None => Expect::Present,
    };
    let change = match &args.value {
        Some(text) => Change::Put(value(text, args.escapes).await?),
        None => Change::Delete,
    };
    let stamp = if args.deferring.defer && !keeps_ttl(&namespace, &key, expect, &change).await? {
        let op = Op::CompareAndSet { expect, mutation: Mutation { key: key.clone(), change } };
        match namespace.routing().run_or_defer(op).await.inspect_err(super::deferred::explain)?.outcome {
            Outcome::Written(stamp) => stamp,
            Outcome::Deferred(ticket) => return print_ticket(ticket, printer),
            _ => return Err(Failure::failed("the cluster has given an unexpected answer to the write")),
        }
    } else {
        match namespace.cas_keeping_ttl(key.clone(), expect, change).await.map_err(Failure::from) {
            Err(failure) if args.deferring.defer && failure.code == "no_quorum" => {
                return Err(failure.context("a write that keeps a TTL cannot be deferred"));
            }
            written => written?,
        }
    };
    printer.answer(&Row::new(key, None, Some(stamp)), || stamp.to_string())
}

/// Returns whether the write replaces a value with a TTL. An outbox cannot keep that, so such a write needs a quorum.
async fn keeps_ttl(namespace: &Namespace, key: &Bytes, expect: Expect, change: &Change) -> Result<bool, Failure> {
    if expect == Expect::Absent || *change == Change::Delete {
        return Ok(false);
    }
    let read = namespace.consistency(Consistency::Local).batch().keys(KeyRange::key(key.clone()), 1).run().await?;
    let [ActionResult::Read { attributes, .. }] = &read.results[..] else { return Ok(false) };
    Ok(attributes.iter().any(|(_, known)| known.expiry.is_some()))
}
