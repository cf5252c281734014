//! A write that has lost in the partition, and is put back.

use bytes::Bytes;
use duet_client::{KeyRange, Namespace};
use duet_command::failure::Failure;
use duet_report::{conflict::describe, text::escape};

use super::{PATIENCE, detail, eventual::Ledger};

/// Shows the conflict of a key that both sides have written, and puts its loser back.
pub(super) async fn put_back(carts: &Namespace, key: Bytes, expected: &mut Ledger) -> Result<(), Failure> {
    let listed = tokio::time::timeout(PATIENCE, carts.conflicts(KeyRange::key(key.clone())).follow().next()).await;
    let conflict =
        listed.ok().flatten().ok_or_else(|| Failure::failed("a write has lost, but no conflict is listed"))??;
    detail(&format!("the writes that have lost are kept; one of `duet conflicts {}`:", carts.name()));
    describe(carts, &conflict).lines().for_each(|line| detail(&format!("  {line}")));
    let stamp = carts.put_back(&conflict, None).await?;
    let value = carts.get(key.clone()).await?.map(|found| found.value).unwrap_or_default();
    detail(&format!("after --put-back, {} is \"{}\" again", escape(&key), escape(&value)));
    expected.insert(key, (stamp, conflict.loser.value));
    Ok(())
}
