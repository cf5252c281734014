//! A program for `duet-client` of the release f683ca4. It must compile and run with every later release, so never change it.

#[allow(unused_imports, reason = "every export of the release must still exist")]
use duet_client::{
    ActionResult, Admin, Answered, AsyncUdpSocket, Attributes, BaseInfo, Batch, BatchResult, Boot, BoxFuture, Build,
    Builder, Bytes, CallOptions, CasResult, Certificate, CertificateEnd, CertificateStatus, Change, Changes, Class,
    Client, ClientError, ClockFault, ClusterName, ClusterStatus, Consistency, Crossed, Cursor, Digest, Entry, Epoch,
    Error, Event, EventualCounters, EventualStatus, Expect, Expiry, GroupRole, Hlc, Holder, Identity, IntoBytes,
    InvalidIdentity, InvalidName, InvalidSessionToken, InvalidWatchCursor, KeyChange, KeyRange, LateState, LateWrite,
    Lease, LeaseId, Level, Limits, LocalNode, Lock, MemberProgress, Mode, Namespace, NamespaceId, NamespaceInfo,
    NamespaceName, NamespaceStatus, Network, NewLock, NewNamespace, NewWatch, NodeBuild, NodeId, NodeInfo,
    NodeReport, NodeStatus, Options, Part, Phase, Principal, QuorumHealth, QuorumView, Resource, Retention,
    Revisions, Revoked, Role, Runtime, Scan, ScanLimit, SessionToken, Stamp, SwitchInfo, SwitchPast, SwitchProgress,
    SwitchStep, Tls, TlsError, Token, Topology, Txn, TxnResult, Udp, UpgradeInfo, Value, WatchCursor, limits,
};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let minute = Duration::from_secs(60);
    let client: Client = Builder::from_env()?.timeout(minute).build()?;
    let admin = client.admin();
    admin.create_namespace("second", NewNamespace::strong()).await?;
    admin.set_history("second", Some(Retention::Revisions(100))).await?;
    assert_eq!(admin.history("second").await?, Some(Retention::Revisions(100)));
    assert!(client.upgrade().await?.level >= Level::TIMESTAMPS && !client.certificates().await?.is_empty());
    assert_eq!(client.timestamps(3).await?.count(), 3);

    let jobs = client.namespace("second")?.repeatable(true);
    // The history begins a moment after it was set.
    while jobs.at(jobs.revision().await?).get("a").await.is_err() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let watch: NewWatch = jobs.watch(KeyRange::prefix("a")).with_present().with_previous().restarting();
    let mut changes: Changes = watch.start().await?;
    assert!(matches!(changes.next().await, Some(Ok(Event::Complete))));
    jobs.put_for("a", &[1_u8, 2][..], minute).await?;
    let Some(Ok(Event::Changed(KeyChange { key, revision, .. }))) = changes.next().await else {
        return Err("no change".into());
    };
    let cursor: WatchCursor = changes.cursor().ok_or("no cursor")?;
    assert!(key == "a" && cursor.to_string().parse::<WatchCursor>()? == cursor);

    let batch: Batch = jobs.batch().when("a", Expect::Present, |then| then.delete("a").put("b", "1"), |other| other);
    let BatchResult { results, .. } = batch.get("b").read(KeyRange::all(), 10).run().await?;
    assert!(matches!(results[..], [ActionResult::If { held: true }, ActionResult::Deleted { keys: 1, .. }, ..]));
    assert!(jobs.at(revision).get("a").await?.is_some());
    assert_eq!(jobs.update("b", |old| old.map(|_| "2")).await?, Some(Bytes::from("2")));
    let CasResult { held, version } = jobs.compare_and_set("b", Expect::Absent, Change::Delete).await?;
    assert!(!held && version == jobs.get_many(["b"]).await?[0].as_ref().map(|value| value.stamp));
    assert_eq!(jobs.delete_range(KeyRange::all()).await?, 1);
    admin.compact("second", revision).await?;

    let lease: Lease = jobs.lease(minute).await?;
    lease.put("worker", "here").await?;
    assert!(!lease.is_lost());
    lease.revoke().await?;
    assert_eq!(jobs.get("worker").await?, None);
    let lock: Lock = jobs.lock("mutex").value("me").lease_time(minute).acquire().await?;
    let holder: Holder = jobs.lock_holder("mutex").await?.ok_or("no holder")?;
    assert!(holder.token == lock.token() && jobs.lock("mutex").try_acquire().await?.is_none());
    lock.release().await?;

    let session: SessionToken = jobs.session_token().to_string().parse()?;
    Client::from_env()?.namespace("second")?.resume_session(&session);
    Ok(admin.delete_namespace("second").await?)
}
