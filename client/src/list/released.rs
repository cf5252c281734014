//! Lists from nodes up to 0.3.0, which can only scan forwards.

use std::collections::BTreeMap;

use duet_proto::{KeyPage, KeyScan, Listed};

use crate::{ClientError, Namespace};

/// Reads the whole range, and returns the first `most` lines of the list as its only page.
pub(super) async fn whole_list(namespace: &Namespace, scan: &KeyScan, most: u64) -> Result<KeyPage, ClientError> {
    let mut kept = BTreeMap::new();
    let mut counted = 0;
    let mut add = |line: Listed| {
        let line = scan.folder_of(line.key()).map_or(line, Listed::Folder);
        if scan.count_only && !matches!(line, Listed::Folder(_)) {
            counted += 1;
            return;
        }
        let kind = if let Listed::Typed(item) = &line { Some(item.element.kind) } else { None };
        kept.insert((line.key().clone(), kind), line);
        if kept.len() as u64 > most {
            drop(if scan.reverse { kept.pop_first() } else { kept.pop_last() });
        }
    };

    let mut plain = namespace.scan(scan.range.clone());
    if scan.limit.keys_only || scan.count_only {
        plain = plain.keys_only();
    }
    while let Some(entry) = plain.next().await {
        add(Listed::Entry(entry?));
    }

    let mut typed = namespace.items(scan.range.clone()).first_of_each();
    while scan.with_types
        && let Some(item) = typed.next().await
    {
        match item {
            // The cluster is too old to have typed values.
            Err(error) if error.needs_upgrade() => break,
            item => add(Listed::Typed(item?)),
        }
    }

    let mut lines = Vec::from_iter(kept.into_values());
    if scan.reverse {
        lines.reverse();
    }
    Ok(KeyPage { count: counted + lines.len() as u64, lines, rest: None })
}
