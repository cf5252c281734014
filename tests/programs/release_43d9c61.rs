//! A program for `duet-client` of the release 43d9c61. It must compile and run with every later release, so never change it.

#[allow(unused_imports, reason = "every export of the release must still exist")]
use duet_client::{
    ActionResult, Admin, Age, Amount, Answered, AsyncUdpSocket, Attributes, Balance, BaseInfo, Batch, BatchResult,
    BlockedMove, Boot, BoxFuture, Build, Builder, Bytes, CallOptions, CasResult, Certificate, CertificateEnd,
    CertificateStatus, Change, Changes, Check, Class, Cleared, Client, ClientError, ClockFault, ClusterName,
    ClusterStatus, Conflict, ConflictCause, ConflictId, ConflictWrite, Conflicts, Consistency, Counter, Crossed,
    Cursor, DefaultQuota, Denial, Digest, EachNode, Element, ElementChange, Entry, Epoch, Error, Event,
    EventualCounters, EventualStatus, Expect, Expiry, Freshness, Grant, Grantee, GroupRole, Hidden, Hlc, Holder,
    Identity, IntoBytes, InvalidIdentity, InvalidName, InvalidSessionToken, InvalidWatchCursor, Item, Items,
    KeyChange, KeyRange, Kind, LateState, LateWrite, Lease, LeaseId, Level, Limits, LocalNamespace, LocalNode,
    LocalTerm, Lock, Map, MemberProgress, Missing, Mode, Move, NamedRealm, NamedRightsTable, Namespace, NamespaceId,
    NamespaceInfo, NamespaceName, NamespacePolicy, NamespaceStatus, Network, NewLock, NewNamespace, NewWatch,
    NodeBuild, NodeFacts, NodeId, NodeInfo, NodePhase, NodeReport, NodeShare, NodeStatus, Options, Part,
    PasswordHash, Pattern, Phase, Placement, Principal, QuorumHealth, QuorumView, Quota, QuotaLimit, Realm,
    RecentClient, Recorded, Recording, Resource, Retention, Revisions, Revoked, Right, RightsChange, RightsFault,
    RightsTable, Role, Runtime, Safeguards, Scan, ScanLimit, SessionToken, Set, Site, Stamp, Storage, SwitchInfo,
    SwitchPast, SwitchProgress, SwitchStep, Terms, Tls, TlsError, Token, Topology, Txn, TxnResult, Udp, Ungranted,
    UpgradeInfo, Usage, User, Value, WatchCursor, WhenFull, Whoami, Window, Zone, audit, limits,
};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let minute = Duration::from_secs(60);
    let client = Builder::from_env()?.timeout(minute).connect().await?;
    let admin = client.admin();
    admin.create_namespace("fourth", NewNamespace::eventual()).await?;
    let shop = client.namespace("fourth")?;

    // The guarantees of single requests.
    shop.copies(3).put("tea", "4.50").await?;
    let (price, age) = shop.freshness(Freshness::Quorum).get_with_age("tea").await?;
    assert!(price.is_some_and(|price| price.value == "4.50"));
    assert_eq!(age, Age::Current);
    let conflicts: Vec<Conflict> = shop.conflicts(KeyRange::all()).all().await?;
    assert!(conflicts.is_empty());

    // Counters and sets.
    let sold = shop.copies(3).counter("sold");
    assert_eq!(sold.add_once("order-7", 5).await?, 5);
    assert_eq!(sold.add_once("order-7", 5).await?, 5);
    let _: Window = shop.counter("logins").add_in_window(1, minute).await?;
    assert!(shop.set("tags").insert("new").await?);
    assert_eq!(shop.set("tags").size().await?, 1);

    // Placement.
    let nodes: Vec<NodeFacts> = client.nodes().await?;
    let balance: Balance = admin.balance().await?;
    assert_eq!(balance.nodes.len(), nodes.len());
    let Placement { automatic, leader_zone } = admin.set_automatic("fourth", false).await?;
    assert!(!automatic && leader_zone.is_none());

    // Safeguards and disk space.
    let Safeguards { pinned, .. } = admin.set_pinned("fourth", true).await?;
    assert!(pinned);
    admin.set_pinned("fourth", false).await?;
    admin.set_disk_quota("fourth", Some(1 << 30)).await?;
    let storage: EachNode<Vec<Storage>> = client.storage(Some("fourth")).await?;
    assert_eq!(storage.len(), nodes.len());
    let defaults: Vec<DefaultQuota> = admin.default_quotas().await?;
    assert!(defaults.is_empty());

    Ok(admin.delete_namespace("fourth").await?)
}
