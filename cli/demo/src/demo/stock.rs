//! A strong stock from which both sides of the partition sell. The side without a quorum defers its sales.

use std::time::Duration;

use duet_client::{
    Check, Client, ClientError, Element, Error, Namespace, NewNamespace, NodeId, Refusal, SettingsChange, Submitted,
};
use duet_command::failure::Failure;
use duet_report::collect;
use tokio::time::{Instant, sleep};

use super::{PATIENCE, create, detail};

const NAMESPACE: &str = "stock";
pub(super) const KEY: &str = "tea";
/// The stock before the partition. It covers the sale of the majority, and one of the two deferred sales.
const TEA: i64 = 5;
const SOLD_BY_MAJORITY: i64 = 3;
const SOLD_DEFERRED: i64 = 2;

/// Fills the stock, and waits until the node that will be cut off has the stock and the setting.
pub(super) async fn begin(client: &Client, alone: NodeId) -> Result<(), Failure> {
    create(client, NAMESPACE, NewNamespace::strong()).await?;
    client.admin().change_settings(NAMESPACE, SettingsChange::default().deferred(true)).await?;

    let stock = client.namespace(NAMESPACE)?;
    stock.counter(KEY).set(TEA).await?;
    until("the stock has not reached every node", async || {
        let deferring = collect::deferring(&collect::reports_of(client, &[alone]).await);
        let accepts = deferring.iter().any(|name| name.as_str() == NAMESPACE);
        Ok(accepts && stock.on(alone).with_deferred().counter(KEY).get().await? == Some(TEA))
    })
    .await
}

/// Sells on both sides of the partition.
pub(super) async fn sell(here: &Client, there: &Client) -> Result<(), Failure> {
    let here = here.namespace(NAMESPACE)?;
    let there = there.namespace(NAMESPACE)?;
    detail(&format!(
        "{NAMESPACE} is strong, accepts deferred writes, and has {TEA} {KEY}; each sale checks the stock"
    ));
    if !matches!(sale(&here, SOLD_BY_MAJORITY).await?, Submitted::Committed(_)) {
        return Err(Failure::failed("a write was deferred although it had a quorum"));
    }
    detail(&format!("nodes 1 and 2 sell {SOLD_BY_MAJORITY}: committed"));

    // If the node has not noticed the outage yet, the outcome of a write is unknown.
    until("the node has not noticed that it is cut off", async || {
        let read = there.timeout(Duration::from_secs(5)).counter(KEY).get().await;
        Ok(matches!(read, Err(ClientError::Cluster(Error::NoQuorum { .. }))))
    })
    .await?;
    for _ in 0..2 {
        let Submitted::Deferred(ticket) = sale(&there, SOLD_DEFERRED).await? else {
            return Err(Failure::failed("a strong write was committed without a quorum"));
        };
        detail(&format!("node {} sells {SOLD_DEFERRED}: deferred, ticket {ticket}", ticket.node));
    }
    Ok(())
}

/// Checks that one deferred sale was booked, and that the other one is listed as refused.
pub(super) async fn verify(client: &Client) -> Result<(), Failure> {
    let stock = client.namespace(NAMESPACE)?;
    let mut listed = Vec::new();
    until("the deferred writes still wait", async || {
        let mut writes = stock.deferred();
        listed = writes.all().await?;
        Ok(writes.silent().is_empty() && listed.iter().all(|write| write.refusal.is_some()))
    })
    .await?;

    let left = stock.counter(KEY).get().await?.unwrap_or_default();
    let refused = match &listed[..] {
        [write] if write.refusal == Some(Refusal::Condition) && left == 0 => write.ticket,
        _ => return Err(Failure::failed(format!("{left} {KEY} is left, and these sales are refused: {listed:?}"))),
    };
    detail(&format!("one deferred sale is booked, and {left} {KEY} is left; the stock was never negative"));
    detail(&format!(
        "`duet deferred {NAMESPACE}` lists the other one, {refused}, as refused: {}",
        Refusal::Condition
    ));
    Ok(stock.dismiss_deferred(refused).await?)
}

pub(super) async fn sale(stock: &Namespace, amount: i64) -> Result<Submitted, ClientError> {
    let in_stock = [(Element::counter(KEY), Check::AtLeast(amount))];
    stock.batch().when_elements(in_stock, |then| then.add(KEY, -amount), |none| none).run_or_defer().await
}

/// Waits until a condition holds. `otherwise` is the message if it never does.
pub(super) async fn until(
    otherwise: &str,
    mut holds: impl AsyncFnMut() -> Result<bool, ClientError>,
) -> Result<(), Failure> {
    let deadline = Instant::now() + PATIENCE;
    while !holds().await? {
        if Instant::now() > deadline {
            return Err(Failure::failed(otherwise));
        }
        sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}
