//! A program for `duet-client` of the release d9fd985. It must compile and run with every later release, so never change it.

#[allow(unused_imports, reason = "every export of the release must still exist")]
use duet_client::{
    ActionResult, Admin, Amount, Answered, AsyncUdpSocket, Attributes, BaseInfo, Batch, BatchResult, Boot, BoxFuture,
    Build, Builder, Bytes, CallOptions, CasResult, Certificate, CertificateEnd, CertificateStatus, Change, Changes,
    Check, Class, Cleared, Client, ClientError, ClockFault, ClusterName, ClusterStatus, Consistency, Counter,
    Crossed, Cursor, Denial, Digest, EachNode, Element, ElementChange, Entry, Epoch, Error, Event, EventualCounters,
    EventualStatus, Expect, Expiry, Grant, Grantee, GroupRole, Hlc, Holder, Identity, IntoBytes, InvalidIdentity,
    InvalidName, InvalidSessionToken, InvalidWatchCursor, Item, Items, KeyChange, KeyRange, Kind, LateState,
    LateWrite, Lease, LeaseId, Level, Limits, LocalNamespace, LocalNode, LocalTerm, Lock, Map, MemberProgress,
    Missing, Mode, NamedRealm, Namespace, NamespaceId, NamespaceInfo, NamespaceName, NamespaceStatus, Network,
    NewLock, NewNamespace, NewWatch, NodeBuild, NodeId, NodeInfo, NodeReport, NodeStatus, Options, Part,
    PasswordHash, Pattern, Phase, Principal, QuorumHealth, QuorumView, Quota, QuotaLimit, Realm, Recorded, Recording,
    Resource, Retention, Revisions, Revoked, Right, RightsChange, RightsFault, Role, Runtime, Scan, ScanLimit,
    SessionToken, Set, Stamp, SwitchInfo, SwitchPast, SwitchProgress, SwitchStep, Terms, Tls, TlsError, Token,
    Topology, Txn, TxnResult, Udp, Ungranted, UpgradeInfo, Usage, User, Value, WatchCursor, WhenFull, Whoami, audit,
    limits,
};
use std::time::Duration;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let minute = Duration::from_secs(60);
    let client = Builder::from_env()?.timeout(minute).connect().await?;
    let admin = client.admin();
    admin.create_namespace("third", NewNamespace::eventual()).await?;
    let shop = client.namespace("third")?;
    let mut changes = shop.watch(KeyRange::prefix("visits")).with_types().start().await?;
    let (visits, tags, cart): (Counter, Set, Map) = (shop.counter("visits"), shop.set("tags"), shop.map("cart"));
    assert_eq!((visits.add(5).await?, visits.get().await?), (5, Some(5)));
    assert!(matches!(changes.next().await, Some(Ok(Event::ElementChanged(ElementChange { .. })))));
    tags.add("new").await?;
    assert!(tags.contains("new").await? && tags.remove("new").await? && tags.members().next().await.is_none());
    cart.set("coupon", "none").await?;
    shop.batch().add_to_field("cart", "apples", 2).expire("cart", minute).add_member("tags", "old").run().await?;
    assert_eq!((cart.add("apples", 1).await?, cart.get_all().await?.len()), (3, 2));
    let mut items: Items = shop.items(KeyRange::all()).first_of_each().page(2);
    let Item { element, .. } = items.next().await.ok_or("no item")??;
    assert!(element.kind == Kind::Map && shop.element(element).await?.is_some());
    assert!(matches!(shop.put("cart", "plain").await, Err(ClientError::Cluster(Error::WrongType { .. }))));

    let (reader, grant) = (Grantee::User("ada".into()), Grant::new("third", [Right::Read])?);
    admin.grant(reader.clone(), grant.clone()).await?;
    let realms: Vec<NamedRealm> = admin.rights(Some("third")).await?;
    assert!(realms.iter().any(|NamedRealm { realm, .. }| realm.users.contains_key("ada")));
    admin.revoke(reader, grant).await?;
    let quota = Quota { keys: Some(100), ..Quota::default() };
    let terms: Terms = admin.set_quota("third", quota).await?;
    assert!(terms.quota == quota && admin.terms("third").await?.recording.requests == Recorded::Off);
    let usage: EachNode<Vec<Usage>> = client.usage(Some("third")).await?;
    let Whoami { certificate, .. } = client.whoami().await?;
    assert!(!usage.is_empty() && certificate == Role::Admin && !admin.audit(1).await?.is_empty());
    Ok(admin.delete_namespace("third").await?)
}
