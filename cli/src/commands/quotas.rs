//! `duet ns quota`, `duet ns default-quota` and `duet ns record`.

use duet_client::{Client, DefaultQuota};
use duet_command::{
    failure::Failure,
    output::{Printer, count, size, table},
};
use duet_proto::{Recorded, Recording, SettingsPatch, WhenFull};
use duet_report::status::{Quotas, used, word};
use duet_routing::{Routed, settings};
use serde_json::json;

use crate::{args, args::Limit};

/// Runs `duet ns quota`.
pub(super) async fn quota(client: &Client, args: &args::Quota, printer: Printer) -> Result<(), Failure> {
    let name = args.name.as_str();
    let patch = patch(&args.limits);
    let admin = if patch == SettingsPatch::default() { client.admin().or_local() } else { client.admin() };
    let settings = settings::change(admin.routing(), &args.name, &patch).await?;
    super::ns::tell_if_local(&admin);
    let quota = settings.quota();
    let disk = settings.max_disk;

    let (usage, storage) = tokio::try_join!(client.usage(Some(name)), client.storage(Some(name)))?;
    let (_, used) = used(&usage, &storage).remove(&args.name).unwrap_or_default();
    let quotas = Quotas { quota, disk };
    printer.answer(&json!({ "namespace": name, "quota": quotas, "used": used }), || {
        let row = |name: &str, limit: Option<u64>, used: Option<u64>, text: fn(u64) -> String| {
            vec![name.into(), limit.map_or("off".into(), text), used.map_or("–".into(), text)]
        };
        let rows = [
            row("bytes", quota.bytes, used.bytes, size),
            row("keys", quota.keys, used.keys, count),
            row("disk space, on each replica", disk, used.disk, size),
            row("requests per second, on each node", quota.requests, None, count),
            row("watches, on each node", quota.watches, used.watches, count),
        ];
        table(&["QUOTA", ">LIMIT", ">USED"], rows)
    })
}

/// Runs `duet ns default-quota`.
pub(super) async fn default_quota(
    client: &Client,
    args: &args::DefaultQuota,
    printer: Printer,
) -> Result<(), Failure> {
    let admin = client.admin();
    let patch = patch(&args.limits);
    let all = match &args.pattern {
        Some(pattern) if patch != SettingsPatch::default() => {
            settings::change_default_quota(admin.routing(), pattern, &patch).await?
        }
        Some(pattern) => {
            admin.default_quotas().await?.into_iter().filter(|default| default.pattern == *pattern).collect()
        }
        None => admin.default_quotas().await?,
    };

    let entry = |default: &DefaultQuota| {
        let quota = Quotas { quota: default.quota, disk: default.disk };
        json!({ "pattern": default.pattern, "quota": quota })
    };
    printer.answer(&Vec::from_iter(all.iter().map(entry)), || {
        let row = |DefaultQuota { pattern, quota, disk }: &DefaultQuota| {
            let limits = [
                quota.bytes.map(size),
                quota.keys.map(count),
                disk.map(size),
                quota.requests.map(count),
                quota.watches.map(count),
            ];
            Vec::from_iter([pattern.to_string()].into_iter().chain(limits.map(|limit| limit.unwrap_or("off".into()))))
        };
        table(&["PATTERN", ">BYTES", ">KEYS", ">DISK", ">REQUESTS", ">WATCHES"], all.iter().map(row))
    })
}

fn patch(limits: &args::Limits) -> SettingsPatch {
    let new = |option: Option<Limit>| option.map(|Limit(limit)| limit);
    SettingsPatch {
        max_bytes: new(limits.bytes),
        max_keys: new(limits.keys),
        max_requests: new(limits.requests),
        max_watches: new(limits.watches),
        max_disk: new(limits.disk),
        ..SettingsPatch::default()
    }
}

/// Runs `duet ns record`.
pub(super) async fn record(client: &Client, args: &args::Record, printer: Printer) -> Result<(), Failure> {
    let name = &args.name;
    let patch = SettingsPatch { recorded: args.requests, when_full: args.when_full, ..SettingsPatch::default() };
    let recording = settings::change(client.admin().routing(), name, &patch).await?.policy().recording;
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
