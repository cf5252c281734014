//! Causes a conflict without a partition.

use duet_client::{ActionResult, Bytes, ClientError, KeyRange, Namespace, NodeId};

/// Writes a key through nodes 1 and 2 at once, until the value "lost" has lost against "won". Returns when all three members
/// list only that conflict.
///
/// # Errors
///
/// If a request fails.
pub async fn contest(namespace: &Namespace, key: Bytes) -> Result<(), ClientError> {
    let put = async |node, value| {
        let done =
            namespace.on(NodeId(node)).copies(3).batch().get(key.clone()).put(key.clone(), value).run().await?;
        Ok::<_, ClientError>(
            matches!(&done.results[0], ActionResult::Read { entries, .. } if entries.is_empty())
                .then_some(done.stamp),
        )
    };
    loop {
        namespace.copies(3).delete(key.clone()).await?;
        let (Some(lost), Some(won)) = tokio::try_join!(put(1, "lost"), put(2, "won"))? else { continue };
        for member in [1, 2, 3].map(|node| namespace.on(NodeId(node))).iter().filter(|_| lost < won) {
            let mut conflicts = member.conflicts(KeyRange::key(key.clone())).follow();
            while conflicts.next().await.transpose()?.is_some_and(|conflict| conflict.loser.stamp != lost) {}
            for other in
                member.conflicts(KeyRange::key(key.clone())).all().await?.iter().filter(|it| it.loser.stamp != lost)
            {
                member.dismiss(other).await?;
            }
        }
        if lost < won {
            return Ok(());
        }
    }
}
