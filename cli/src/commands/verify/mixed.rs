//! Finds the keys that have values of two types. They arise if two sides of a partition choose different types.

use duet_client::Namespace;
use duet_command::{failure::Failure, output::counted};
use duet_proto::{Element, Item, KeyRange};
use duet_report::text::{Text, escape};
use serde::Serialize;

/// The number of such keys that are shown.
const SHOWN: usize = 20;

/// The keys with two types.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Mixed {
    keys: u64,
    first: Vec<Text>,
}

impl Mixed {
    /// Reads the typed values of a namespace, and beside them its plain keys.
    pub(super) async fn find(namespace: &Namespace) -> Result<Mixed, Failure> {
        let mut items = namespace.items(KeyRange::all());
        let mut plain = namespace.scan(KeyRange::all()).keys_only();
        let mut mixed = Mixed::default();
        let mut reached = None;
        let mut last = None::<Element>;
        let mut is_counted = false;
        while let Some(Item { element, .. }) = items.next().await.transpose()? {
            while reached.as_ref().is_none_or(|key| *key < element.key)
                && let Some(entry) = plain.next().await
            {
                reached = Some(entry?.key);
            }
            let before = last.filter(|last| last.key == element.key);
            is_counted &= before.is_some();
            let is_mixed =
                before.is_some_and(|last| last.kind != element.kind) || reached.as_ref() == Some(&element.key);
            if is_mixed && !is_counted {
                mixed.keys += 1;
                is_counted = true;
                mixed.first.extend((mixed.first.len() < SHOWN).then(|| Text(element.key.clone())));
            }
            last = Some(element);
        }
        Ok(mixed)
    }

    pub(super) fn render(&self) -> String {
        if self.keys == 0 {
            return String::new();
        }
        let keys = String::from_iter(self.first.iter().map(|key| format!("  {}\n", escape(&key.0))));
        format!(
            "{} with values of two types; duet del removes both values of a key:\n{keys}",
            counted(self.keys, "key")
        )
    }
}
