//! The audit log in pages, the newest entry first.

use duet_client::Client;
use duet_proto::audit::{AuditEvent, Chain};
use duet_report::audit::is_step_of_node;
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Failure;

/// The entries of one answer, and of one read of the catalog.
const ENTRIES: usize = 50;
const CHUNK: u64 = 1000;
/// A search ends after so many chunks, and the user may continue it.
const CHUNKS: usize = 20;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct AuditQuery {
    /// The `next` of an earlier answer.
    before: Option<u64>,
    /// Words that an entry must all have, in any case.
    words: String,
    only_refused: bool,
    /// Whether to list the steps that nodes take by themselves.
    with_nodes: bool,
}

pub(crate) async fn page(client: &Client, asked: AuditQuery) -> Result<Value, Failure> {
    let admin = client.admin();
    let mut entries = Vec::new();
    let mut before = (admin.audit_end().await?.number + 1).min(asked.before.unwrap_or(u64::MAX));
    for _ in 0..CHUNKS {
        let first = before.saturating_sub(CHUNK).max(1);
        let mut chunk = Vec::new();
        let mut from = first;
        // Long entries fill an answer of the catalog before the chunk is complete.
        while from < before {
            let read = Vec::from_iter(admin.audit(from).await?.iter().filter_map(|line| numbered(line)));
            from = read.last().map_or(before, |(number, _)| from.max(*number) + 1);
            chunk.extend(read.into_iter().filter(|(number, _)| *number < before));
        }
        if chunk.is_empty() {
            return Ok(json!({ "entries": entries, "next": null }));
        }
        for (number, event) in chunk.into_iter().rev().filter(|(_, event)| asked.selects(event)) {
            if entries.len() == ENTRIES {
                return Ok(json!({ "entries": entries, "next": number + 1 }));
            }
            entries.push(json!({ "number": number, "event": event }));
        }
        before = first;
    }
    Ok(json!({ "entries": entries, "next": before }))
}

fn numbered(line: &[u8]) -> Option<(u64, AuditEvent)> {
    Some((Chain::before(line)?.number + 1, serde_json::from_slice(line).ok()?))
}

impl AuditQuery {
    fn selects(&self, event: &AuditEvent) -> bool {
        let AuditEvent { user, address, namespace, action, outcome, detail, .. } = event;
        let namespace = namespace.as_ref().map(ToString::to_string);
        let cells = [user, address, &namespace, detail].into_iter().flatten().chain([action, outcome]);
        let cells = Vec::from_iter(cells.map(|cell| cell.to_lowercase()));
        (self.with_nodes || !is_step_of_node(event))
            && (!self.only_refused || outcome != "ok")
            && self.words.to_lowercase().split_whitespace().all(|word| cells.iter().any(|cell| cell.contains(word)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_must_pass_all_filters() {
        let user = Some("Ada".into());
        let action = "grant".into();
        let outcome = "ok".into();
        let grant = AuditEvent { user, action, outcome, ..AuditEvent::default() };
        let finds = |words: &str| AuditQuery { words: words.into(), ..AuditQuery::default() }.selects(&grant);
        assert_eq!(["", "GRANT  ada", "ada revoke"].map(finds), [true, true, false]);
        assert!(!AuditQuery { only_refused: true, ..AuditQuery::default() }.selects(&grant));
        let step = AuditEvent { action: "report replica".into(), ..grant };
        assert!(
            !AuditQuery::default().selects(&step)
                && AuditQuery { with_nodes: true, ..AuditQuery::default() }.selects(&step)
        );
    }
}
