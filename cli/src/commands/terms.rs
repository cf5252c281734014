//! `duet ns quota` and `duet ns record`.

use duet_client::Client;
use duet_proto::{Quota, Recorded, Recording, WhenFull};
use duet_report::status::{used, word};
use serde_json::json;

use crate::{
    args::{self, Limit},
    failure::Failure,
    output::{Printer, count, size, table},
};

/// Runs `duet ns quota`.
pub(super) async fn quota(client: &Client, verb: &args::Quota, printer: Printer) -> Result<(), Failure> {
    let (admin, name) = (client.admin(), verb.name.as_str());
    let before = admin.terms(name).await?.quota;
    let new = |limit: Option<Limit>, before| limit.map_or(before, |Limit(limit)| limit);
    let quota = Quota {
        bytes: new(verb.bytes, before.bytes),
        keys: new(verb.keys, before.keys),
        requests: new(verb.requests, before.requests),
        watches: new(verb.watches, before.watches),
    };
    if verb.bytes.or(verb.keys).or(verb.requests).or(verb.watches).is_some() {
        admin.set_quota(name, quota).await?;
    }
    let answers = client.usage(Some(name)).await?;
    let used = used(&answers).get(&verb.name).map(|(_, used)| *used).unwrap_or_default();
    printer.answer(&json!({ "namespace": name, "quota": quota, "used": used }), || {
        let row = |name: &str, limit: Option<u64>, used: Option<u64>, text: fn(u64) -> String| {
            vec![name.into(), limit.map_or("off".into(), text), used.map_or("–".into(), text)]
        };
        let rows = [
            row("bytes", quota.bytes, used.bytes, size),
            row("keys", quota.keys, used.keys, count),
            row("requests per second, on each node", quota.requests, None, count),
            row("watches, on each node", quota.watches, used.watches, count),
        ];
        table(&["QUOTA", ">LIMIT", ">USED"], rows)
    })
}

/// Runs `duet ns record`.
pub(super) async fn record(client: &Client, verb: &args::Record, printer: Printer) -> Result<(), Failure> {
    let (admin, name) = (client.admin(), verb.name.as_str());
    let before = admin.terms(name).await?.recording;
    let recording = Recording {
        requests: verb.requests.unwrap_or(before.requests),
        when_full: verb.when_full.unwrap_or(before.when_full),
    };
    if verb.requests.is_some() || verb.when_full.is_some() {
        admin.set_recording(name, recording).await?;
    }
    printer.answer(&json!({ "namespace": name, "recording": recording }), || match recording {
        Recording { requests: Recorded::Off, .. } => "off".into(),
        Recording { requests, when_full } => {
            let then = if when_full == WhenFull::Refuse { "refuses them" } else { "counts the lost entries" };
            format!(
                "{}, in {name}.jsonl in each node's `audit.dir`; a node that cannot write it {then}",
                word(requests)
            )
        }
    })
}
