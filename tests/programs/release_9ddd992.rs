//! A program for `duet-client` of the release 9ddd992. It must compile and run with every later release, so never change it.

#[allow(unused_imports, reason = "every export of the release must still exist")]
use duet_client::{
    Admin, Builder, CallOptions, Change, Class, Client, ClientError, ClusterStatus, Consistency, Crossed, Cursor,
    Entry, Epoch, Error, Expect, KeyRange, LateState, LateWrite, Mode, Namespace, NamespaceInfo, NamespaceName,
    NamespaceStatus, Network, NewNamespace, NodeId, NodeInfo, NodeReport, NodeStatus, Options, Scan, ScanLimit,
    Stamp, SwitchInfo, Tls, TlsError, Token, Topology, Txn, TxnResult, Udp, Value, limits,
};
use std::{env::var, sync::Arc, time::Duration};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let tls = Tls::load(var("DUET_CACERT")?.as_ref(), var("DUET_CERT")?.as_ref(), var("DUET_KEY")?.as_ref())?;
    let mut options = Options::default();
    (options.in_flight, options.call.consistency) = (100, Consistency::Linearizable);
    let builder: Builder =
        Client::builder().endpoints(var("DUET_ENDPOINTS")?.split(',')).tls(tls.clone()).options(options);
    let client = builder.network(Arc::new(Udp)).session(true).timeout(Duration::from_secs(30)).connect().await?;
    client.renew(tls)?;
    let admin: Admin = client.admin().timeout(client.options().timeout);
    let info: NamespaceInfo = admin.create_namespace("first", NewNamespace::strong()).await?;
    assert_eq!((info.mode, info.epoch), (Mode::Strong, Epoch(1)));

    let orders: Namespace = client.namespace("first")?.exactly_once(true).consistency(Consistency::Linearizable);
    let written: Stamp = orders.put("order/1", "two coffees").await?;
    let Value { value, stamp } = orders.get(String::from("order/1")).await?.ok_or("no value")?;
    assert_eq!((&value[..], stamp), (&b"two coffees"[..], written));
    orders.cas("order/1", Expect::Stamp(stamp), Change::Put(b"tea".to_vec().into())).await?;
    let refused: ClientError = orders.cas("order/1", Expect::Absent, Change::Delete).await.err().ok_or("no error")?;
    assert_eq!((refused.class(), refused.code()), (Class::Caller, "compare_failed"));
    assert!(matches!(refused.cluster(), Some(Error::CompareFailed { found: Some(_) })));

    let txn: Txn = orders.txn().when("order/1", Expect::Present).put("order/2", "cake").delete("order/0");
    let TxnResult { held, reads, .. } =
        txn.otherwise_put("lost", "").otherwise_delete("x").read("order/2").commit().await?;
    assert!(held && reads[0].is_some());
    let mut scan: Scan = orders.scan(KeyRange::prefix("order/")).after("order/1").page(1).limit(5).keys_only();
    let Entry { key, .. } = scan.next().await.ok_or("no entry")??;
    assert!(key == "order/2" && scan.next().await.is_none() && scan.crossed().is_none());
    let (page, next) = orders.scan_page(KeyRange::all(), ScanLimit::default(), None).await?;
    assert_eq!((page.len(), next), (2, None));

    admin.switch_mode("first", Mode::Eventual, Vec::new()).await?;
    while admin.switch("first").await?.progress.is_some() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    orders.delete("order/2").await?;
    let tokens: Vec<Token> = orders.tokens();
    orders.resume(&tokens);
    assert_eq!(orders.with(orders.options()).get_with_epoch("order/2").await?, (None, Epoch(2)));

    let ClusterStatus { topology, nodes } = client.status().await?;
    assert_eq!(topology.nodes.len(), nodes.iter().filter(|node| node.status.is_ok()).count());
    assert!(admin.namespaces().await?.iter().any(|info| info.name == *orders.name()));
    Ok(admin.delete_namespace("first").await?)
}
