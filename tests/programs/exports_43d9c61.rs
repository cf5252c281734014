//! The exports of `duet-client` in the release 43d9c61, written by `tools/freeze-exports`.
//! This program must compile with every later release, so never change it.

#![allow(warnings, clippy::all, reason = "only errors show that an export has changed")]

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

fn main() {}

/// Checks the type of a field. A reference would also accept each type that dereferences to `T`.
fn has_type<T>(field: *const T) {}

const _: () = {
    fn _variants(this: &ActionResult) {
        match this {
            ActionResult::Read { entries, attributes, more, total } => {
                has_type::<Vec<Entry>>(entries);
                has_type::<Vec<(u32, Attributes)>>(attributes);
                has_type::<bool>(more);
                has_type::<Option<u64>>(total);
            }
            ActionResult::Put => {}
            ActionResult::Deleted { keys, more } => {
                has_type::<u32>(keys);
                has_type::<bool>(more);
            }
            ActionResult::If { held } => {
                has_type::<bool>(held);
            }
        }
    }
    // Not exported: Record.
    fn read() {
        let _ = ActionResult::read;
    }
    fn _traits(
        this: ActionResult,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn timeout<'this>(this: &'this Admin, timeout: std::time::Duration) -> Admin {
        Admin::timeout(this, timeout)
    }
    fn create_namespace<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        new: NewNamespace,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::create_namespace(this, name, new)
    }
    fn namespaces<'this>(this: &'this Admin) -> impl Future<Output = Result<Vec<NamespaceInfo>, ClientError>> + Send {
        Admin::namespaces(this)
    }
    fn namespace<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::namespace(this, name)
    }
    fn delete_namespace<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::delete_namespace(this, name)
    }
    fn set_members<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        members: Vec<NodeId>,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::set_members(this, name, members)
    }
    fn set_copies<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        copies: u32,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::set_copies(this, name, copies)
    }
    fn switch_mode<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        to: Mode,
        without: Vec<NodeId>,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::switch_mode(this, name, to, without)
    }
    fn abort_switch<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::abort_switch(this, name)
    }
    fn forget<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        node: NodeId,
    ) -> impl Future<Output = Result<NamespaceInfo, ClientError>> + Send {
        Admin::forget(this, name, node)
    }
    fn switch<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<SwitchInfo, ClientError>> + Send {
        Admin::switch(this, name)
    }
    fn late<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        node: NodeId,
        limit: u32,
    ) -> impl Future<Output = Result<Vec<LateWrite>, ClientError>> + Send {
        Admin::late(this, name, node, limit)
    }
    fn add_node<'this>(
        this: &'this Admin,
        address: impl Into<String> + Send,
    ) -> impl Future<Output = Result<NodeInfo, ClientError>> + Send {
        Admin::add_node(this, address)
    }
    fn remove_node<'this>(this: &'this Admin, node: NodeId) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::remove_node(this, node)
    }
    fn hold_level<'this>(
        this: &'this Admin,
        hold: bool,
    ) -> impl Future<Output = Result<UpgradeInfo, ClientError>> + Send {
        Admin::hold_level(this, hold)
    }
    fn set_history<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        history: Option<Retention>,
    ) -> impl Future<Output = Result<Option<Retention>, ClientError>> + Send {
        Admin::set_history(this, name, history)
    }
    fn compact<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        revision: u64,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::compact(this, name, revision)
    }
    fn history<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<Option<Retention>, ClientError>> + Send {
        Admin::history(this, name)
    }
    fn balance<'this>(this: &'this Admin) -> impl Future<Output = Result<Balance, ClientError>> + Send {
        Admin::balance(this)
    }
    fn hold_balance<'this>(this: &'this Admin, hold: bool) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::hold_balance(this, hold)
    }
    fn placement<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<Placement, ClientError>> + Send {
        Admin::placement(this, name)
    }
    fn set_automatic<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        automatic: bool,
    ) -> impl Future<Output = Result<Placement, ClientError>> + Send {
        Admin::set_automatic(this, name, automatic)
    }
    fn set_leader_zone<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        zone: Option<Zone>,
    ) -> impl Future<Output = Result<Placement, ClientError>> + Send {
        Admin::set_leader_zone(this, name, zone)
    }
    fn drain_node<'this>(
        this: &'this Admin,
        node: NodeId,
        drain: bool,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::drain_node(this, node, drain)
    }
    fn replace_node<'this>(
        this: &'this Admin,
        node: NodeId,
        address: Option<String>,
    ) -> impl Future<Output = Result<NodeInfo, ClientError>> + Send {
        Admin::replace_node(this, node, address)
    }
    fn set_pinned<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        pinned: bool,
    ) -> impl Future<Output = Result<Safeguards, ClientError>> + Send {
        Admin::set_pinned(this, name, pinned)
    }
    fn set_restoring<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        restoring: bool,
    ) -> impl Future<Output = Result<Safeguards, ClientError>> + Send {
        Admin::set_restoring(this, name, restoring)
    }
    fn raise_revision<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        above: u64,
    ) -> impl Future<Output = Result<Safeguards, ClientError>> + Send {
        Admin::raise_revision(this, name, above)
    }
    fn safeguards<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<Safeguards, ClientError>> + Send {
        Admin::safeguards(this, name)
    }
    fn comparing<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<EachNode<Vec<RecentClient>>, ClientError>> + Send {
        Admin::comparing(this, name)
    }
    fn set_disk_quota<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        bytes: Option<u64>,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::set_disk_quota(this, name, bytes)
    }
    fn set_default_quota<'this>(
        this: &'this Admin,
        default: DefaultQuota,
    ) -> impl Future<Output = Result<Vec<DefaultQuota>, ClientError>> + Send {
        Admin::set_default_quota(this, default)
    }
    fn default_quotas<'this>(
        this: &'this Admin,
    ) -> impl Future<Output = Result<Vec<DefaultQuota>, ClientError>> + Send {
        Admin::default_quotas(this)
    }
    fn grant<'this>(
        this: &'this Admin,
        to: Grantee,
        grant: Grant,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::grant(this, to, grant)
    }
    fn revoke<'this>(
        this: &'this Admin,
        from: Grantee,
        grant: Grant,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::revoke(this, from, grant)
    }
    fn set_closed<'this>(
        this: &'this Admin,
        namespace: Option<&str>,
        closed: bool,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::set_closed(this, namespace, closed)
    }
    fn change_rights<'this>(
        this: &'this Admin,
        namespace: Option<&str>,
        change: RightsChange,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::change_rights(this, namespace, change)
    }
    fn rights<'this>(
        this: &'this Admin,
        namespace: Option<&str>,
    ) -> impl Future<Output = Result<Vec<NamedRightsTable>, ClientError>> + Send {
        Admin::rights(this, namespace)
    }
    fn ungranted<'this>(
        this: &'this Admin,
        namespace: Option<&str>,
    ) -> impl Future<Output = Result<EachNode<Vec<Ungranted>>, ClientError>> + Send {
        Admin::ungranted(this, namespace)
    }
    fn set_quota<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        quota: Quota,
    ) -> impl Future<Output = Result<NamespacePolicy, ClientError>> + Send {
        Admin::set_quota(this, name, quota)
    }
    fn set_recording<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        recording: Recording,
    ) -> impl Future<Output = Result<NamespacePolicy, ClientError>> + Send {
        Admin::set_recording(this, name, recording)
    }
    fn terms<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
    ) -> impl Future<Output = Result<NamespacePolicy, ClientError>> + Send {
        Admin::terms(this, name)
    }
    fn recount<'this>(
        this: &'this Admin,
        name: impl AsRef<str> + Send,
        node: NodeId,
    ) -> impl Future<Output = Result<[Amount; 2], ClientError>> + Send {
        Admin::recount(this, name, node)
    }
    fn audit<'this>(this: &'this Admin, from: u64) -> impl Future<Output = Result<Vec<Bytes>, ClientError>> + Send {
        Admin::audit(this, from)
    }
    fn audit_end<'this>(this: &'this Admin) -> impl Future<Output = Result<audit::Chain, ClientError>> + Send {
        Admin::audit_end(this)
    }
    fn note_backup<'this>(
        this: &'this Admin,
        namespaces: u64,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Admin::note_backup(this, namespaces)
    }
    fn _traits(this: Admin) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _variants(this: &Age) {
        match this {
            Age::Current => {}
            Age::AtMost(field_0) => {
                has_type::<std::time::Duration>(field_0);
            }
            Age::Unknown => {}
        }
    }
    fn millis(this: Age) -> Option<u64> {
        Age::millis(this)
    }
    fn _traits(
        this: Age,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Amount) {
        let Amount { digest, keys, bytes } = this;
        has_type::<Digest>(digest);
        has_type::<u64>(keys);
        has_type::<Option<u64>>(bytes);
    }
    fn without(this: Amount, hidden: Hidden) -> Amount {
        Amount::without(this, hidden)
    }
    fn _traits(
        this: Amount,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Answered) {
        let Answered { namespace, refused, written, took } = this;
        has_type::<NamespaceName>(namespace);
        has_type::<u64>(refused);
        has_type::<u64>(written);
        has_type::<[u64; 18]>(took);
    }
    const _: [u64; 17] = Answered::BOUNDS_US;
    fn _traits(
        this: Answered,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Attributes) {
        let Attributes { expiry, revisions } = this;
        has_type::<Option<Expiry>>(expiry);
        has_type::<Option<Revisions>>(revisions);
    }
    fn _traits(
        this: Attributes,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Balance) {
        let Balance { held, outage, nodes, running, planned, blocked, fixed } = this;
        has_type::<bool>(held);
        has_type::<Option<String>>(outage);
        has_type::<Vec<NodeShare>>(nodes);
        has_type::<Vec<Move>>(running);
        has_type::<Vec<Move>>(planned);
        has_type::<Vec<BlockedMove>>(blocked);
        has_type::<u64>(fixed);
    }
    fn _traits(
        this: Balance,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &BaseInfo) {
        let BaseInfo { last, digest, keys } = this;
        has_type::<Stamp>(last);
        has_type::<Digest>(digest);
        has_type::<u64>(keys);
    }
    fn _traits(
        this: BaseInfo,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn set_counter(this: Batch, key: impl IntoBytes, number: i64) -> Batch {
        Batch::set_counter(this, key, number)
    }
    fn get(this: Batch, key: impl IntoBytes) -> Batch {
        Batch::get(this, key)
    }
    fn read(this: Batch, range: KeyRange, limit: u32) -> Batch {
        Batch::read(this, range, limit)
    }
    fn keys(this: Batch, range: KeyRange, limit: u32) -> Batch {
        Batch::keys(this, range, limit)
    }
    fn put(this: Batch, key: impl IntoBytes, value: impl IntoBytes) -> Batch {
        Batch::put(this, key, value)
    }
    fn put_for(this: Batch, key: impl IntoBytes, value: impl IntoBytes, lifetime: std::time::Duration) -> Batch {
        Batch::put_for(this, key, value, lifetime)
    }
    fn put_with(this: Batch, key: impl IntoBytes, value: impl IntoBytes, lease: &Lease) -> Batch {
        Batch::put_with(this, key, value, lease)
    }
    fn delete(this: Batch, key: impl IntoBytes) -> Batch {
        Batch::delete(this, key)
    }
    fn delete_range(this: Batch, range: KeyRange) -> Batch {
        Batch::delete_range(this, range)
    }
    fn when(
        this: Batch,
        key: impl IntoBytes,
        expect: Expect,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        Batch::when(this, key, expect, then, otherwise)
    }
    fn when_all<K: IntoBytes>(
        this: Batch,
        compares: impl IntoIterator<Item = (K, Expect)>,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        Batch::when_all(this, compares, then, otherwise)
    }
    fn when_elements(
        this: Batch,
        checks: impl IntoIterator<Item = (Element, Check)>,
        then: impl FnOnce(Batch) -> Batch,
        otherwise: impl FnOnce(Batch) -> Batch,
    ) -> Batch {
        Batch::when_elements(this, checks, then, otherwise)
    }
    fn run(this: Batch) -> impl Future<Output = Result<BatchResult, ClientError>> + Send {
        Batch::run(this)
    }
    fn add(this: Batch, key: impl IntoBytes, amount: i64) -> Batch {
        Batch::add(this, key, amount)
    }
    fn add_once(this: Batch, element: Element, id: impl IntoBytes, amount: i64) -> Batch {
        Batch::add_once(this, element, id, amount)
    }
    fn get_counter(this: Batch, key: impl IntoBytes) -> Batch {
        Batch::get_counter(this, key)
    }
    fn add_member(this: Batch, key: impl IntoBytes, member: impl IntoBytes) -> Batch {
        Batch::add_member(this, key, member)
    }
    fn remove_member(this: Batch, key: impl IntoBytes, member: impl IntoBytes) -> Batch {
        Batch::remove_member(this, key, member)
    }
    fn get_member(this: Batch, key: impl IntoBytes, member: impl IntoBytes) -> Batch {
        Batch::get_member(this, key, member)
    }
    fn members(this: Batch, key: impl IntoBytes, limit: u32) -> Batch {
        Batch::members(this, key, limit)
    }
    fn set_field(this: Batch, key: impl IntoBytes, field: impl IntoBytes, value: impl IntoBytes) -> Batch {
        Batch::set_field(this, key, field, value)
    }
    fn add_to_field(this: Batch, key: impl IntoBytes, field: impl IntoBytes, amount: i64) -> Batch {
        Batch::add_to_field(this, key, field, amount)
    }
    fn remove_field(this: Batch, key: impl IntoBytes, field: impl IntoBytes) -> Batch {
        Batch::remove_field(this, key, field)
    }
    fn get_field(this: Batch, key: impl IntoBytes, field: impl IntoBytes) -> Batch {
        Batch::get_field(this, key, field)
    }
    fn fields(this: Batch, key: impl IntoBytes, limit: u32) -> Batch {
        Batch::fields(this, key, limit)
    }
    fn expire(this: Batch, key: impl IntoBytes, lifetime: impl Into<Option<std::time::Duration>>) -> Batch {
        Batch::expire(this, key, lifetime)
    }
    fn expire_once(this: Batch, key: impl IntoBytes, lifetime: std::time::Duration) -> Batch {
        Batch::expire_once(this, key, lifetime)
    }
    fn _traits(this: Batch) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &BatchResult) {
        let BatchResult { stamp, revision, compacted, results } = this;
        has_type::<Stamp>(stamp);
        has_type::<u64>(revision);
        has_type::<u64>(compacted);
        has_type::<Vec<ActionResult>>(results);
    }
    fn _traits(
        this: BatchResult,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &BlockedMove) {
        let BlockedMove { namespace, node, awaits_writes, why } = this;
        has_type::<NamespaceName>(namespace);
        has_type::<NodeId>(node);
        has_type::<bool>(awaits_writes);
        has_type::<String>(why);
    }
    fn _traits(
        this: BlockedMove,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Boot) {
        let Boot(field_0) = this;
        has_type::<u64>(field_0);
    }
    fn _traits(
        this: Boot,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = std::num::ParseIntError> {
        this
    }
};

const _: () = {
    fn _alias<'a, T>(this: &BoxFuture<'a, T>) {
        has_type::<std::pin::Pin<Box<dyn Future<Output = T> + Send + 'a>>>(this);
    }
};

const _: () = {
    fn _fields(this: &Build) {
        let Build { version, oldest, newest } = this;
        has_type::<String>(version);
        has_type::<Level>(oldest);
        has_type::<Level>(newest);
    }
    fn new(version: impl Into<String>) -> Build {
        Build::new(version)
    }
    fn first() -> Build {
        Build::first()
    }
    fn supports<'this>(this: &'this Build, level: Level) -> bool {
        Build::supports(this, level)
    }
    fn _traits(
        this: Build,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn from_env() -> Result<Builder, ClientError> {
        Builder::from_env()
    }
    fn endpoints(this: Builder, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        Builder::endpoints(this, endpoints)
    }
    fn tls(this: Builder, tls: Tls) -> Builder {
        Builder::tls(this, tls)
    }
    fn options(this: Builder, options: Options) -> Builder {
        Builder::options(this, options)
    }
    fn timeout(this: Builder, timeout: std::time::Duration) -> Builder {
        Builder::timeout(this, timeout)
    }
    fn session(this: Builder, session: bool) -> Builder {
        Builder::session(this, session)
    }
    fn zone(this: Builder, zone: Zone) -> Builder {
        Builder::zone(this, zone)
    }
    fn network(this: Builder, network: std::sync::Arc<dyn Network>) -> Builder {
        Builder::network(this, network)
    }
    fn within(this: Builder, node: NodeId, local: std::sync::Arc<dyn LocalNode>) -> Builder {
        Builder::within(this, node, local)
    }
    fn transport(this: Builder, limits: Limits) -> Builder {
        Builder::transport(this, limits)
    }
    fn seed(this: Builder, seed: u64) -> Builder {
        Builder::seed(this, seed)
    }
    fn build(this: Builder) -> Result<Client, ClientError> {
        Builder::build(this)
    }
    fn connect(this: Builder) -> impl Future<Output = Result<Client, ClientError>> + Send {
        Builder::connect(this)
    }
    fn _traits(this: Builder) -> impl Clone + Default + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _alias(this: Bytes) -> bytes::Bytes {
        this
    }
    fn _traits(this: Bytes) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _fields(this: &CallOptions) {
        let CallOptions {
            timeout,
            consistency,
            session,
            exactly_once,
            repeatable,
            revision,
            node,
            freshness,
            copies,
        } = this;
        has_type::<Option<std::time::Duration>>(timeout);
        has_type::<Consistency>(consistency);
        has_type::<bool>(session);
        has_type::<bool>(exactly_once);
        has_type::<bool>(repeatable);
        has_type::<Option<u64>>(revision);
        has_type::<Option<NodeId>>(node);
        has_type::<Freshness>(freshness);
        has_type::<u32>(copies);
    }
    fn _traits(
        this: CallOptions,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &CasResult) {
        let CasResult { held, version } = this;
        has_type::<bool>(held);
        has_type::<Option<Stamp>>(version);
    }
    fn _traits(
        this: CasResult,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Certificate) {
        match this {
            Certificate::Node => {}
            Certificate::Authority => {}
        }
    }
    fn _traits(
        this: Certificate,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &CertificateEnd) {
        let CertificateEnd { certificate, name, intermediate, from, until } = this;
        has_type::<Certificate>(certificate);
        has_type::<String>(name);
        has_type::<bool>(intermediate);
        has_type::<i64>(from);
        has_type::<i64>(until);
    }
    fn lifetime_s<'this>(this: &'this CertificateEnd) -> i64 {
        CertificateEnd::lifetime_s(this)
    }
    fn is_near<'this>(this: &'this CertificateEnd, now_s: i64) -> bool {
        CertificateEnd::is_near(this, now_s)
    }
    fn _traits(
        this: CertificateEnd,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &CertificateStatus) {
        let CertificateStatus { expires, authority_expires, revoked, fault } = this;
        has_type::<i64>(expires);
        has_type::<i64>(authority_expires);
        has_type::<u64>(revoked);
        has_type::<Option<String>>(fault);
    }
    const _: i64 = CertificateStatus::SOON_S;
    fn ends<'this>(this: &'this CertificateStatus, now_s: i64) -> impl Iterator<Item = (Certificate, i64)> {
        CertificateStatus::ends(this, now_s)
    }
    fn _traits(
        this: CertificateStatus,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Change) {
        match this {
            Change::Put(field_0) => {
                has_type::<Bytes>(field_0);
            }
            Change::Delete => {}
        }
    }
    fn put(value: impl IntoBytes) -> Change {
        Change::put(value)
    }
    fn _traits(
        this: Change,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn next<'this>(this: &'this mut Changes) -> impl Future<Output = Option<Result<Event, ClientError>>> + Send {
        Changes::next(this)
    }
    fn cursor<'this>(this: &'this Changes) -> Option<WatchCursor> {
        Changes::cursor(this)
    }
    fn confirmed<'this>(this: &'this Changes) -> std::time::Instant {
        Changes::confirmed(this)
    }
    fn _traits(
        this: Changes,
    ) -> impl Send + Unpin + futures::Stream<Item = Result<Event, ClientError>> + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _variants(this: &Check) {
        match this {
            Check::Present => {}
            Check::Absent => {}
            Check::Is(field_0) => {
                has_type::<Bytes>(field_0);
            }
            Check::AtLeast(field_0) => {
                has_type::<i64>(field_0);
            }
            Check::AtMost(field_0) => {
                has_type::<i64>(field_0);
            }
            _ => {}
        }
    }
    fn holds<'this>(this: &'this Check, value: Option<&Bytes>) -> bool {
        Check::holds(this, value)
    }
    fn _traits(
        this: Check,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Class) {
        match this {
            Class::Retry => {}
            Class::Caller => {}
            Class::Fatal => {}
            Class::Unknown => {}
        }
    }
    fn _traits(
        this: Class,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Cleared) {
        let Cleared { key, revision, .. } = this;
        has_type::<Bytes>(key);
        has_type::<u64>(revision);
    }
    fn new(key: Bytes, revision: u64) -> Cleared {
        Cleared::new(key, revision)
    }
    fn _traits(
        this: Cleared,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn builder() -> Builder {
        Client::builder()
    }
    fn from_env() -> Result<Client, ClientError> {
        Client::from_env()
    }
    fn namespace<'this>(this: &'this Client, name: impl AsRef<str>) -> Result<Namespace, ClientError> {
        Client::namespace(this, name)
    }
    fn admin<'this>(this: &'this Client) -> Admin {
        Client::admin(this)
    }
    fn topology<'this>(
        this: &'this Client,
    ) -> impl Future<Output = Result<std::sync::Arc<Topology>, ClientError>> + Send {
        Client::topology(this)
    }
    fn last_topology<'this>(this: &'this Client) -> Option<std::sync::Arc<Topology>> {
        Client::last_topology(this)
    }
    fn timestamps<'this>(
        this: &'this Client,
        count: u32,
    ) -> impl Future<Output = Result<std::ops::Range<u64>, ClientError>> + Send {
        Client::timestamps(this, count)
    }
    fn upgrade<'this>(this: &'this Client) -> impl Future<Output = Result<UpgradeInfo, ClientError>> + Send {
        Client::upgrade(this)
    }
    fn status<'this>(this: &'this Client) -> impl Future<Output = Result<ClusterStatus, ClientError>> + Send {
        Client::status(this)
    }
    fn certificates<'this>(
        this: &'this Client,
    ) -> impl Future<Output = Result<std::collections::BTreeMap<NodeId, Vec<CertificateEnd>>, ClientError>> + Send
    {
        Client::certificates(this)
    }
    fn renew<'this>(this: &'this Client, tls: Tls) -> Result<(), ClientError> {
        Client::renew(this, tls)
    }
    fn options<'this>(this: &'this Client) -> &'this Options {
        Client::options(this)
    }
    fn nodes<'this>(this: &'this Client) -> impl Future<Output = Result<Vec<NodeFacts>, ClientError>> + Send {
        Client::nodes(this)
    }
    fn storage<'this>(
        this: &'this Client,
        namespace: Option<&str>,
    ) -> impl Future<Output = Result<EachNode<Vec<Storage>>, ClientError>> + Send {
        Client::storage(this, namespace)
    }
    fn whoami<'this>(this: &'this Client) -> impl Future<Output = Result<Whoami, ClientError>> + Send {
        Client::whoami(this)
    }
    fn usage<'this>(
        this: &'this Client,
        namespace: Option<&str>,
    ) -> impl Future<Output = Result<EachNode<Vec<Usage>>, ClientError>> + Send {
        Client::usage(this, namespace)
    }
    fn _traits(this: Client) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _variants(this: &ClientError) {
        match this {
            ClientError::Cluster(field_0) => {
                has_type::<Error>(field_0);
            }
            ClientError::Unreachable { tried } => {
                has_type::<Vec<(String, String)>>(tried);
            }
            ClientError::Refused { tried } => {
                has_type::<Vec<(String, String)>>(tried);
            }
            ClientError::TimedOut { after, why } => {
                has_type::<std::time::Duration>(after);
                has_type::<String>(why);
            }
            ClientError::Configuration { why } => {
                has_type::<String>(why);
            }
            ClientError::Unexpected { from, what } => {
                has_type::<String>(from);
                has_type::<String>(what);
            }
            _ => {}
        }
    }
    fn class<'this>(this: &'this ClientError) -> Class {
        ClientError::class(this)
    }
    fn code<'this>(this: &'this ClientError) -> &'static str {
        ClientError::code(this)
    }
    fn cluster<'this>(this: &'this ClientError) -> Option<&'this Error> {
        ClientError::cluster(this)
    }
    fn _traits(
        this: ClientError,
    ) -> impl Clone
    + Eq
    + From<Error>
    + From<InvalidName>
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &ClockFault) {
        let ClockFault { ahead_ms, allowed_ms } = this;
        has_type::<u64>(ahead_ms);
        has_type::<u64>(allowed_ms);
    }
    fn _traits(
        this: ClockFault,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn new(name: impl AsRef<str>) -> Result<ClusterName, InvalidName> {
        ClusterName::new(name)
    }
    fn as_str<'this>(this: &'this ClusterName) -> &'this str {
        ClusterName::as_str(this)
    }
    fn _traits(
        this: ClusterName,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + TryFrom<String, Error = InvalidName>
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidName> {
        this
    }
};

const _: () = {
    fn _fields(this: &ClusterStatus) {
        let ClusterStatus { topology, nodes } = this;
        has_type::<Topology>(topology);
        has_type::<Vec<NodeReport>>(nodes);
    }
    fn _traits(
        this: ClusterStatus,
    ) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug + std::panic::RefUnwindSafe + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Conflict) {
        let Conflict { id, key, cause, found_ms, loser, winner, .. } = this;
        has_type::<ConflictId>(id);
        has_type::<Bytes>(key);
        has_type::<ConflictCause>(cause);
        has_type::<u64>(found_ms);
        has_type::<ConflictWrite>(loser);
        has_type::<ConflictWrite>(winner);
    }
    fn size<'this>(this: &'this Conflict) -> usize {
        Conflict::size(this)
    }
    fn _traits(
        this: Conflict,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &ConflictCause) {
        match this {
            ConflictCause::Concurrent => {}
            ConflictCause::Late => {}
            ConflictCause::TwoTypes => {}
            _ => {}
        }
    }
    fn _traits(
        this: ConflictCause,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &ConflictId) {
        let ConflictId(field_0) = this;
        has_type::<u64>(field_0);
    }
    fn _traits(
        this: ConflictId,
    ) -> impl Clone
    + Copy
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = String> {
        this
    }
};

const _: () = {
    fn _fields(this: &ConflictWrite) {
        let ConflictWrite { stamp, value, truncated, element, deadline_ms, .. } = this;
        has_type::<Stamp>(stamp);
        has_type::<Option<Bytes>>(value);
        has_type::<bool>(truncated);
        has_type::<Option<(Kind, Bytes)>>(element);
        has_type::<Option<u64>>(deadline_ms);
    }
    fn node<'this>(this: &'this ConflictWrite) -> NodeId {
        ConflictWrite::node(this)
    }
    fn _traits(
        this: ConflictWrite,
    ) -> impl Clone
    + Eq
    + From<Item>
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn follow(this: Conflicts) -> Conflicts {
        Conflicts::follow(this)
    }
    fn next<'this>(this: &'this mut Conflicts) -> impl Future<Output = Option<Result<Conflict, ClientError>>> + Send {
        Conflicts::next(this)
    }
    fn all(this: Conflicts) -> impl Future<Output = Result<Vec<Conflict>, ClientError>> + Send {
        Conflicts::all(this)
    }
    fn _traits(this: Conflicts) -> impl Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _variants(this: &Consistency) {
        match this {
            Consistency::Linearizable => {}
            Consistency::Local => {}
        }
    }
    fn _traits(
        this: Consistency,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn expire<'this>(
        this: &'this Counter,
        lifetime: impl Into<Option<std::time::Duration>> + Send,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Counter::expire(this, lifetime)
    }
    fn delete<'this>(this: &'this Counter) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Counter::delete(this)
    }
    fn add<'this>(this: &'this Counter, amount: i64) -> impl Future<Output = Result<i64, ClientError>> + Send {
        Counter::add(this, amount)
    }
    fn add_once<'this>(
        this: &'this Counter,
        id: impl IntoBytes + Send,
        amount: i64,
    ) -> impl Future<Output = Result<i64, ClientError>> + Send {
        Counter::add_once(this, id, amount)
    }
    fn add_in_window<'this>(
        this: &'this Counter,
        amount: i64,
        length: std::time::Duration,
    ) -> impl Future<Output = Result<Window, ClientError>> + Send {
        Counter::add_in_window(this, amount, length)
    }
    fn set<'this>(this: &'this Counter, number: i64) -> impl Future<Output = Result<(), ClientError>> + Send {
        Counter::set(this, number)
    }
    fn get<'this>(this: &'this Counter) -> impl Future<Output = Result<Option<i64>, ClientError>> + Send {
        Counter::get(this)
    }
    fn _traits(this: Counter) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &Crossed) {
        let Crossed { last, epoch, mode } = this;
        has_type::<Bytes>(last);
        has_type::<Epoch>(epoch);
        has_type::<Mode>(mode);
    }
    fn _traits(
        this: Crossed,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Cursor) {
        let Cursor { epoch, last } = this;
        has_type::<Epoch>(epoch);
        has_type::<Bytes>(last);
    }
    fn _traits(
        this: Cursor,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &DefaultQuota) {
        let DefaultQuota { pattern, quota, disk } = this;
        has_type::<Pattern>(pattern);
        has_type::<Quota>(quota);
        has_type::<Option<u64>>(disk);
    }
    fn _traits(
        this: DefaultQuota,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Denial) {
        let Denial { user, namespace, missing } = this;
        has_type::<Option<String>>(user);
        has_type::<NamespaceName>(namespace);
        has_type::<Missing>(missing);
    }
    fn _traits(
        this: Denial,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Digest) {
        let Digest(field_0) = this;
        has_type::<u128>(field_0);
    }
    const _: Digest = Digest::EMPTY;
    // Not exported: Record.
    fn of() {
        let _ = Digest::of;
    }
    // Not exported: Record.
    fn replace() {
        let _ = Digest::replace;
    }
    fn _traits(
        this: Digest,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _alias<T>(this: &EachNode<T>) {
        has_type::<std::collections::BTreeMap<NodeId, Result<T, ClientError>>>(this);
    }
};

const _: () = {
    fn _fields(this: &Element) {
        let Element { key, kind, name } = this;
        has_type::<Bytes>(key);
        has_type::<Kind>(kind);
        has_type::<Bytes>(name);
    }
    fn counter(key: impl IntoBytes) -> Element {
        Element::counter(key)
    }
    fn member(key: impl IntoBytes, member: impl IntoBytes) -> Element {
        Element::member(key, member)
    }
    fn field(key: impl IntoBytes, field: impl IntoBytes) -> Element {
        Element::field(key, field)
    }
    fn _traits(
        this: Element,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &ElementChange) {
        let ElementChange { element, value, stamp, revision, .. } = this;
        has_type::<Element>(element);
        has_type::<Option<Bytes>>(value);
        has_type::<Stamp>(stamp);
        has_type::<u64>(revision);
    }
    fn new(element: Element, value: Option<Bytes>, stamp: Stamp, revision: u64) -> ElementChange {
        ElementChange::new(element, value, stamp, revision)
    }
    fn _traits(
        this: ElementChange,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Entry) {
        let Entry { key, stamp, value } = this;
        has_type::<Bytes>(key);
        has_type::<Stamp>(stamp);
        has_type::<Bytes>(value);
    }
    fn _traits(
        this: Entry,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Epoch) {
        let Epoch(field_0) = this;
        has_type::<u32>(field_0);
    }
    const _: Epoch = Epoch::FIRST;
    fn next(this: Epoch) -> Epoch {
        Epoch::next(this)
    }
    fn _traits(
        this: Epoch,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = std::num::ParseIntError> {
        this
    }
};

const _: () = {
    fn _variants(this: &Error) {
        match this {
            Error::NoQuorum { namespace, seen } => {
                has_type::<NamespaceName>(namespace);
                has_type::<QuorumView>(seen);
            }
            Error::OutcomeUnknown { why } => {
                has_type::<String>(why);
            }
            Error::CompareFailed { found } => {
                has_type::<Option<Stamp>>(found);
            }
            Error::NamespaceNotFound { name } => {
                has_type::<NamespaceName>(name);
            }
            Error::NamespaceExists { name } => {
                has_type::<NamespaceName>(name);
            }
            Error::NodeNotFound { node } => {
                has_type::<NodeId>(node);
            }
            Error::NotHere { members } => {
                has_type::<Vec<(NodeId, String)>>(members);
            }
            Error::EpochChanged { namespace, epoch, mode } => {
                has_type::<NamespaceName>(namespace);
                has_type::<Epoch>(epoch);
                has_type::<Mode>(mode);
            }
            Error::Changing { namespace, why } => {
                has_type::<NamespaceName>(namespace);
                has_type::<String>(why);
            }
            Error::Unsupported { mode, why } => {
                has_type::<Mode>(mode);
                has_type::<String>(why);
            }
            Error::TooLarge { what, size, limit } => {
                has_type::<Resource>(what);
                has_type::<u64>(size);
                has_type::<u64>(limit);
            }
            Error::InvalidName(field_0) => {
                has_type::<InvalidName>(field_0);
            }
            Error::InvalidRequest { why } => {
                has_type::<String>(why);
            }
            Error::Unauthorized { needed, has } => {
                has_type::<Role>(needed);
                has_type::<Role>(has);
            }
            Error::SessionExpired { floor, seen } => {
                has_type::<u64>(floor);
                has_type::<u64>(seen);
            }
            Error::ClockSkew(field_0) => {
                has_type::<ClockFault>(field_0);
            }
            Error::NotEnoughCopies { have, need } => {
                has_type::<u32>(have);
                has_type::<u32>(need);
            }
            Error::TokenNotCovered { why } => {
                has_type::<String>(why);
            }
            Error::DiskFull { node, free, reserve } => {
                has_type::<NodeId>(node);
                has_type::<u64>(free);
                has_type::<u64>(reserve);
            }
            Error::Overloaded { why } => {
                has_type::<String>(why);
            }
            Error::TimedOut { after_ms, why } => {
                has_type::<u64>(after_ms);
                has_type::<String>(why);
            }
            Error::Unavailable { node, why } => {
                has_type::<NodeId>(node);
                has_type::<String>(why);
            }
            Error::Version { theirs, ours } => {
                has_type::<u32>(theirs);
                has_type::<u32>(ours);
            }
            Error::Malformed { why } => {
                has_type::<String>(why);
            }
            Error::Corrupt { node, what } => {
                has_type::<NodeId>(node);
                has_type::<String>(what);
            }
            Error::Internal { node, why } => {
                has_type::<NodeId>(node);
                has_type::<String>(why);
            }
            Error::NeedsUpgrade { what, needs, has } => {
                has_type::<String>(what);
                has_type::<Level>(needs);
                has_type::<Level>(has);
            }
            Error::Late { now_ms } => {
                has_type::<u64>(now_ms);
            }
            Error::LeaseNotFound { lease } => {
                has_type::<LeaseId>(lease);
            }
            Error::LeaseExists { lease } => {
                has_type::<LeaseId>(lease);
            }
            Error::Compacted { why, first } => {
                has_type::<String>(why);
                has_type::<Option<u64>>(first);
            }
            Error::WrongType { key, found } => {
                has_type::<Bytes>(key);
                has_type::<Option<Kind>>(found);
            }
            Error::Denied(field_0) => {
                has_type::<Box<Denial>>(field_0);
            }
            Error::QuotaExceeded { namespace, quota } => {
                has_type::<NamespaceName>(namespace);
                has_type::<QuotaLimit>(quota);
            }
            Error::Rights(field_0) => {
                has_type::<RightsFault>(field_0);
            }
            Error::Aborted { reason } => {
                has_type::<u32>(reason);
            }
            _ => {}
        }
    }
    fn wrong_type(key: &Bytes, found: Option<Kind>) -> Error {
        Error::wrong_type(key, found)
    }
    fn for_version(this: Error, version: u32) -> Error {
        Error::for_version(this, version)
    }
    fn class<'this>(this: &'this Error) -> Class {
        Error::class(this)
    }
    fn code<'this>(this: &'this Error) -> &'static str {
        Error::code(this)
    }
    fn _traits(
        this: Error,
    ) -> impl Clone
    + Eq
    + From<InvalidName>
    + From<RightsFault>
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Event) {
        match this {
            Event::Present(field_0) => {
                has_type::<Entry>(field_0);
            }
            Event::Complete => {}
            Event::Changed(field_0) => {
                has_type::<KeyChange>(field_0);
            }
            Event::Restarted => {}
            Event::Progress => {}
            Event::PresentItem(field_0) => {
                has_type::<Item>(field_0);
            }
            Event::ElementChanged(field_0) => {
                has_type::<ElementChange>(field_0);
            }
            Event::Cleared(field_0) => {
                has_type::<Cleared>(field_0);
            }
            _ => {}
        }
    }
    fn _traits(
        this: Event,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &EventualCounters) {
        let EventualCounters {
            conflicts_won,
            conflicts_lost,
            digest_mismatches,
            conflicting_markers,
            damaged,
            healed,
            clock_refused,
            strangers,
            below_floor,
            gaps,
            sessions,
            interrupted,
            forgotten,
        } = this;
        has_type::<u64>(conflicts_won);
        has_type::<u64>(conflicts_lost);
        has_type::<u64>(digest_mismatches);
        has_type::<u64>(conflicting_markers);
        has_type::<u64>(damaged);
        has_type::<u64>(healed);
        has_type::<u64>(clock_refused);
        has_type::<u64>(strangers);
        has_type::<u64>(below_floor);
        has_type::<u64>(gaps);
        has_type::<u64>(sessions);
        has_type::<u64>(interrupted);
        has_type::<u64>(forgotten);
    }
    fn _traits(
        this: EventualCounters,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &EventualStatus) {
        let EventualStatus {
            whole,
            clean,
            version,
            copies,
            frontier,
            lag_ms,
            lag_writes,
            converged_ms,
            converged_sum_ms,
            clock,
            fence,
            counters,
        } = this;
        has_type::<bool>(whole);
        has_type::<bool>(clean);
        has_type::<u64>(version);
        has_type::<u32>(copies);
        has_type::<Vec<(NodeId, Hlc)>>(frontier);
        has_type::<u64>(lag_ms);
        has_type::<u64>(lag_writes);
        has_type::<[u64; 16]>(converged_ms);
        has_type::<u64>(converged_sum_ms);
        has_type::<Option<ClockFault>>(clock);
        has_type::<Option<u64>>(fence);
        has_type::<EventualCounters>(counters);
    }
    fn _traits(
        this: EventualStatus,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Expect) {
        match this {
            Expect::Stamp(field_0) => {
                has_type::<Stamp>(field_0);
            }
            Expect::Absent => {}
            Expect::Present => {}
        }
    }
    fn _traits(
        this: Expect,
    ) -> impl Clone
    + Copy
    + Eq
    + From<Option<Stamp>>
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Expiry) {
        match this {
            Expiry::At(field_0) => {
                has_type::<u64>(field_0);
            }
            Expiry::Lease(field_0) => {
                has_type::<LeaseId>(field_0);
            }
            Expiry::Renewable { at_ms, lease, ttl_ms } => {
                has_type::<u64>(at_ms);
                has_type::<LeaseId>(lease);
                has_type::<u64>(ttl_ms);
            }
        }
    }
    fn deadline<'this>(this: &'this Expiry) -> Option<u64> {
        Expiry::deadline(this)
    }
    fn lease<'this>(this: &'this Expiry) -> Option<LeaseId> {
        Expiry::lease(this)
    }
    fn _traits(
        this: Expiry,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Freshness) {
        match this {
            Freshness::Default => {}
            Freshness::Quorum => {}
            Freshness::IfPossible => {}
            Freshness::Within(field_0) => {
                has_type::<std::time::Duration>(field_0);
            }
            _ => {}
        }
    }
    fn _traits(
        this: Freshness,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = String> {
        this
    }
};

const _: () = {
    fn _fields(this: &Grant) {
        let Grant { namespaces, range, rights } = this;
        has_type::<Pattern>(namespaces);
        has_type::<KeyRange>(range);
        has_type::<std::collections::BTreeSet<Right>>(rights);
    }
    fn new(namespaces: impl AsRef<str>, rights: impl IntoIterator<Item = Right>) -> Result<Grant, InvalidName> {
        Grant::new(namespaces, rights)
    }
    fn of(this: Grant, range: KeyRange) -> Grant {
        Grant::of(this, range)
    }
    fn _traits(
        this: Grant,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Grantee) {
        match this {
            Grantee::User(field_0) => {
                has_type::<String>(field_0);
            }
            Grantee::Role(field_0) => {
                has_type::<String>(field_0);
            }
        }
    }
    fn role<'this>(this: &'this Grantee) -> String {
        Grantee::role(this)
    }
    fn _traits(
        this: Grantee,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &GroupRole) {
        match this {
            GroupRole::Leader => {}
            GroupRole::Follower => {}
            GroupRole::Candidate => {}
            GroupRole::Learner => {}
            GroupRole::Member => {}
            GroupRole::Failed => {}
        }
    }
    fn _traits(
        this: GroupRole,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Hidden) {
        let Hidden { keys, bytes } = this;
        has_type::<u64>(keys);
        has_type::<u64>(bytes);
    }
    fn _traits(
        this: Hidden,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Hlc) {
        let Hlc(field_0) = this;
        has_type::<u64>(field_0);
    }
    const _: Hlc = Hlc::ZERO;
    const _: Hlc = Hlc::MAX;
    fn from_millis(millis: u64) -> Hlc {
        Hlc::from_millis(millis)
    }
    fn millis(this: Hlc) -> u64 {
        Hlc::millis(this)
    }
    fn counter(this: Hlc) -> u16 {
        Hlc::counter(this)
    }
    fn next(this: Hlc) -> Hlc {
        Hlc::next(this)
    }
    fn _traits(
        this: Hlc,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Holder) {
        let Holder { value, token } = this;
        has_type::<Bytes>(value);
        has_type::<u64>(token);
    }
    fn _traits(
        this: Holder,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Identity) {
        let Identity { cluster, principal } = this;
        has_type::<ClusterName>(cluster);
        has_type::<Principal>(principal);
    }
    fn node(cluster: ClusterName, node: NodeId) -> Identity {
        Identity::node(cluster, node)
    }
    fn client(cluster: ClusterName, name: impl Into<String>, role: Role) -> Result<Identity, InvalidIdentity> {
        Identity::client(cluster, name, role)
    }
    fn node_id<'this>(this: &'this Identity) -> Option<NodeId> {
        Identity::node_id(this)
    }
    fn role<'this>(this: &'this Identity) -> Option<Role> {
        Identity::role(this)
    }
    fn _traits(
        this: Identity,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidIdentity> {
        this
    }
};

const _: () = {
    fn _supertraits(this: impl IntoBytes) -> impl Sized {
        this
    }
    fn _object(this: &dyn IntoBytes) {}
    fn into_bytes<This: IntoBytes>(this: This) -> Bytes {
        This::into_bytes(this)
    }
    struct Minimal<T>(T);
    impl<T> IntoBytes for Minimal<T>
    where
        Self: Sized,
    {
        fn into_bytes(self: Self) -> Bytes {
            unreachable!()
        }
    }
};

const _: () = {
    fn _fields(this: &InvalidIdentity) {
        let InvalidIdentity { uri, why } = this;
        has_type::<String>(uri);
        has_type::<&'static str>(why);
    }
    fn _traits(
        this: InvalidIdentity,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &InvalidName) {
        let InvalidName { what, name, max } = this;
        has_type::<String>(what);
        has_type::<String>(name);
        has_type::<usize>(max);
    }
    fn _traits(
        this: InvalidName,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &InvalidSessionToken) {
        let InvalidSessionToken = this;
    }
    fn _traits(
        this: InvalidSessionToken,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &InvalidWatchCursor) {
        let InvalidWatchCursor = this;
    }
    fn _traits(
        this: InvalidWatchCursor,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Item) {
        let Item { element, value, stamp, deadline_ms, .. } = this;
        has_type::<Element>(element);
        has_type::<Bytes>(value);
        has_type::<Stamp>(stamp);
        has_type::<Option<u64>>(deadline_ms);
    }
    fn new(element: Element, value: Bytes, stamp: Stamp, deadline_ms: Option<u64>) -> Item {
        Item::new(element, value, stamp, deadline_ms)
    }
    fn _traits(
        this: Item,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn page(this: Items, elements: u32) -> Items {
        Items::page(this, elements)
    }
    fn first_of_each(this: Items) -> Items {
        Items::first_of_each(this)
    }
    fn after(this: Items, element: &Element) -> Items {
        Items::after(this, element)
    }
    fn after_name(this: Items, name: impl IntoBytes) -> Items {
        Items::after_name(this, name)
    }
    fn next<'this>(this: &'this mut Items) -> impl Future<Output = Option<Result<Item, ClientError>>> + Send {
        Items::next(this)
    }
    fn _traits(
        this: Items,
    ) -> impl Send + Unpin + futures::Stream<Item = Result<Item, ClientError>> + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &KeyChange) {
        let KeyChange { key, stamp, value, attributes, expired, previous, previous_attributes, revision } = this;
        has_type::<Bytes>(key);
        has_type::<Stamp>(stamp);
        has_type::<Option<Bytes>>(value);
        has_type::<Attributes>(attributes);
        has_type::<bool>(expired);
        has_type::<Option<Bytes>>(previous);
        has_type::<Attributes>(previous_attributes);
        has_type::<u64>(revision);
    }
    fn _traits(
        this: KeyChange,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &KeyRange) {
        let KeyRange { start, end } = this;
        has_type::<Bytes>(start);
        has_type::<Option<Bytes>>(end);
    }
    fn all() -> KeyRange {
        KeyRange::all()
    }
    fn prefix(prefix: impl IntoBytes) -> KeyRange {
        KeyRange::prefix(prefix)
    }
    fn key(key: impl IntoBytes) -> KeyRange {
        KeyRange::key(key)
    }
    fn only_key<'this>(this: &'this KeyRange) -> Option<&'this Bytes> {
        KeyRange::only_key(this)
    }
    fn validate<'this>(this: &'this KeyRange) -> Result<(), Error> {
        KeyRange::validate(this)
    }
    fn contains<'this>(this: &'this KeyRange, key: &[u8]) -> bool {
        KeyRange::contains(this, key)
    }
    fn describe<'this>(this: &'this KeyRange) -> String {
        KeyRange::describe(this)
    }
    fn includes<'this>(this: &'this KeyRange, other: &KeyRange) -> bool {
        KeyRange::includes(this, other)
    }
    fn after<'this>(this: &'this KeyRange, key: &[u8]) -> Option<KeyRange> {
        KeyRange::after(this, key)
    }
    fn _traits(
        this: KeyRange,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Kind) {
        match this {
            Kind::Counter => {}
            Kind::Map => {}
            Kind::Set => {}
            _ => {}
        }
    }
    const _: [Kind; 3] = Kind::ALL;
    fn name(this: Kind) -> &'static str {
        Kind::name(this)
    }
    fn _traits(
        this: Kind,
    ) -> impl Clone
    + Copy
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &LateState) {
        match this {
            LateState::Waiting => {}
            LateState::Brought => {}
            LateState::Refused => {}
        }
    }
    fn _traits(
        this: LateState,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &LateWrite) {
        let LateWrite { key, stamp, tombstone, state } = this;
        has_type::<Bytes>(key);
        has_type::<Stamp>(stamp);
        has_type::<bool>(tombstone);
        has_type::<LateState>(state);
    }
    fn _traits(
        this: LateWrite,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn id<'this>(this: &'this Lease) -> LeaseId {
        Lease::id(this)
    }
    fn put<'this>(
        this: &'this Lease,
        key: impl IntoBytes + Send,
        value: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Lease::put(this, key, value)
    }
    fn lost<'this>(this: &'this Lease) -> impl Future<Output = ()> + Send {
        Lease::lost(this)
    }
    fn is_lost<'this>(this: &'this Lease) -> bool {
        Lease::is_lost(this)
    }
    fn lasts_until<'this>(this: &'this Lease) -> Option<std::time::Instant> {
        Lease::lasts_until(this)
    }
    fn revoke(this: Lease) -> impl Future<Output = Result<(), ClientError>> + Send {
        Lease::revoke(this)
    }
    fn _traits(this: Lease) -> impl Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &LeaseId) {
        let LeaseId(field_0) = this;
        has_type::<u64>(field_0);
    }
    fn _traits(
        this: LeaseId,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Level) {
        let Level(field_0) = this;
        has_type::<u32>(field_0);
    }
    const _: Level = Level::FIRST;
    const _: Level = Level::TIMESTAMPS;
    const _: Level = Level::REVISIONS;
    const _: Level = Level::CLOCKS;
    const _: Level = Level::TYPES;
    const _: Level = Level::TEAMS;
    const _: Level = Level::ABORTS;
    const _: Level = Level::SAFEGUARDS;
    const _: Level = Level::FINAL_DELETES;
    const _: Level = Level::TIED_USERS;
    const _: Level = Level::DISTANT_SITES;
    const _: Level = Level::DISK_QUOTAS;
    const _: Level = Level::PLACEMENT;
    const _: Level = Level::DISASTERS;
    const _: Level = Level::CONFLICTS;
    const _: Level = Level::NEWEST;
    fn next(this: Level) -> Level {
        Level::next(this)
    }
    fn _traits(
        this: Level,
    ) -> impl Clone
    + Copy
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Limits) {
        let Limits {
            client_connections,
            handshakes,
            in_flight,
            answers,
            answers_hard,
            big_requests,
            lane,
            idle,
            keep_alive,
            handshake,
            max_age,
        } = this;
        has_type::<usize>(client_connections);
        has_type::<usize>(handshakes);
        has_type::<usize>(in_flight);
        has_type::<usize>(answers);
        has_type::<usize>(answers_hard);
        has_type::<usize>(big_requests);
        has_type::<usize>(lane);
        has_type::<std::time::Duration>(idle);
        has_type::<std::time::Duration>(keep_alive);
        has_type::<std::time::Duration>(handshake);
        has_type::<std::time::Duration>(max_age);
    }
    fn _traits(
        this: Limits,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &LocalNamespace) {
        let LocalNamespace { id, mode, history } = this;
        has_type::<NamespaceId>(id);
        has_type::<Mode>(mode);
        has_type::<bool>(history);
    }
    fn _traits(
        this: LocalNamespace,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _supertraits(this: impl LocalNode) -> impl std::fmt::Debug + Send + Sync + 'static {
        this
    }
    fn _object(this: &dyn LocalNode) {}
    // Not exported: Request.
    fn answer<This: LocalNode>() {
        let _ = This::answer;
    }
    fn now_ms<'this, This: LocalNode>(this: &'this This) -> u64 {
        This::now_ms(this)
    }
    fn namespace<'this, This: LocalNode>(this: &'this This, name: &NamespaceName) -> Option<LocalNamespace> {
        This::namespace(this, name)
    }
    fn term<'this, This: LocalNode>(this: &'this This, name: &NamespaceName) -> LocalTerm {
        This::term(this, name)
    }
    fn in_contact<'this, This: LocalNode>(this: &'this This, name: &NamespaceName) -> bool {
        This::in_contact(this, name)
    }
    fn way_to<'this, This: LocalNode>(this: &'this This, node: NodeId) -> Option<std::sync::Arc<dyn LocalNode>> {
        This::way_to(this, node)
    }
    // Users cannot implement this trait in full. Not exported: Request.
};

const _: () = {
    fn _variants(this: &LocalTerm) {
        match this {
            LocalTerm::Known(field_0) => {
                has_type::<u64>(field_0);
            }
            LocalTerm::Elsewhere => {}
            LocalTerm::Untold => {}
        }
    }
    fn _traits(
        this: LocalTerm,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn token<'this>(this: &'this Lock) -> u64 {
        Lock::token(this)
    }
    fn lost<'this>(this: &'this Lock) -> impl Future<Output = ()> + Send {
        Lock::lost(this)
    }
    fn is_lost<'this>(this: &'this Lock) -> bool {
        Lock::is_lost(this)
    }
    fn lasts_until<'this>(this: &'this Lock) -> Option<std::time::Instant> {
        Lock::lasts_until(this)
    }
    fn release(this: Lock) -> impl Future<Output = Result<(), ClientError>> + Send {
        Lock::release(this)
    }
    fn _traits(this: Lock) -> impl Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn expire<'this>(
        this: &'this Map,
        lifetime: impl Into<Option<std::time::Duration>> + Send,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Map::expire(this, lifetime)
    }
    fn delete<'this>(this: &'this Map) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Map::delete(this)
    }
    fn set<'this>(
        this: &'this Map,
        field: impl IntoBytes + Send,
        value: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Map::set(this, field, value)
    }
    fn add<'this>(
        this: &'this Map,
        field: impl IntoBytes + Send,
        amount: i64,
    ) -> impl Future<Output = Result<i64, ClientError>> + Send {
        Map::add(this, field, amount)
    }
    fn add_once<'this>(
        this: &'this Map,
        field: impl IntoBytes + Send,
        id: impl IntoBytes + Send,
        amount: i64,
    ) -> impl Future<Output = Result<i64, ClientError>> + Send {
        Map::add_once(this, field, id, amount)
    }
    fn remove<'this>(
        this: &'this Map,
        field: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Map::remove(this, field)
    }
    fn get<'this>(
        this: &'this Map,
        field: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Option<Value>, ClientError>> + Send {
        Map::get(this, field)
    }
    fn get_many<'this, F: IntoBytes + Send>(
        this: &'this Map,
        fields: impl IntoIterator<Item = F> + Send,
    ) -> impl Future<Output = Result<Vec<Option<Value>>, ClientError>> + Send {
        Map::get_many(this, fields)
    }
    fn get_all<'this>(
        this: &'this Map,
    ) -> impl Future<Output = Result<std::collections::BTreeMap<Bytes, Bytes>, ClientError>> + Send {
        Map::get_all(this)
    }
    fn size<'this>(this: &'this Map) -> impl Future<Output = Result<u64, ClientError>> + Send {
        Map::size(this)
    }
    fn fields<'this>(this: &'this Map) -> Items {
        Map::fields(this)
    }
    fn _traits(this: Map) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &MemberProgress) {
        let MemberProgress { node, matched, lag, active, snapshot, learner } = this;
        has_type::<NodeId>(node);
        has_type::<u64>(matched);
        has_type::<u64>(lag);
        has_type::<bool>(active);
        has_type::<bool>(snapshot);
        has_type::<bool>(learner);
    }
    fn _traits(
        this: MemberProgress,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Missing) {
        match this {
            Missing::Any => {}
            Missing::Keys(field_0, field_1) => {
                has_type::<Right>(field_0);
                has_type::<KeyRange>(field_1);
            }
            Missing::Lease(field_0, field_1) => {
                has_type::<Right>(field_0);
                has_type::<LeaseId>(field_1);
            }
            _ => {}
        }
    }
    fn _traits(
        this: Missing,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Mode) {
        match this {
            Mode::Strong => {}
            Mode::Eventual => {}
        }
    }
    fn _traits(
        this: Mode,
    ) -> impl Clone
    + Copy
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = String> {
        this
    }
};

const _: () = {
    fn _fields(this: &Move) {
        let Move { namespace, leadership, from, to, why } = this;
        has_type::<NamespaceName>(namespace);
        has_type::<bool>(leadership);
        has_type::<Vec<NodeId>>(from);
        has_type::<Vec<NodeId>>(to);
        has_type::<String>(why);
    }
    fn _traits(
        this: Move,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _alias(this: NamedRealm) -> NamedRightsTable {
        this
    }
};

const _: () = {
    fn _fields(this: &NamedRightsTable) {
        let NamedRightsTable { namespace, realm } = this;
        has_type::<Option<NamespaceName>>(namespace);
        has_type::<RightsTable>(realm);
    }
    fn _traits(
        this: NamedRightsTable,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn batch<'this>(this: &'this Namespace) -> Batch {
        Namespace::batch(this)
    }
    fn put_for<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
        value: impl IntoBytes + Send,
        lifetime: std::time::Duration,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Namespace::put_for(this, key, value, lifetime)
    }
    fn get_many<'this, K: IntoBytes + Send>(
        this: &'this Namespace,
        keys: impl IntoIterator<Item = K> + Send,
    ) -> impl Future<Output = Result<Vec<Option<Value>>, ClientError>> + Send {
        Namespace::get_many(this, keys)
    }
    fn delete_range<'this>(
        this: &'this Namespace,
        range: KeyRange,
    ) -> impl Future<Output = Result<u64, ClientError>> + Send {
        Namespace::delete_range(this, range)
    }
    fn update<'this, V: IntoBytes + Send>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
        next: impl FnMut(Option<&[u8]>) -> Option<V> + Send,
    ) -> impl Future<Output = Result<Option<Bytes>, ClientError>> + Send {
        Namespace::update(this, key, next)
    }
    fn conflicts<'this>(this: &'this Namespace, range: KeyRange) -> Conflicts {
        Namespace::conflicts(this, range)
    }
    fn put_back<'this>(
        this: &'this Namespace,
        conflict: &Conflict,
        expect: Option<Expect>,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Namespace::put_back(this, conflict, expect)
    }
    fn dismiss<'this>(
        this: &'this Namespace,
        conflict: &Conflict,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Namespace::dismiss(this, conflict)
    }
    fn expire<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
        lifetime: impl Into<Option<std::time::Duration>> + Send,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Namespace::expire(this, key, lifetime)
    }
    fn freshness<'this>(this: &'this Namespace, freshness: Freshness) -> Namespace {
        Namespace::freshness(this, freshness)
    }
    fn copies<'this>(this: &'this Namespace, copies: u32) -> Namespace {
        Namespace::copies(this, copies)
    }
    fn get_with_age<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<(Option<Value>, Age), ClientError>> + Send {
        Namespace::get_with_age(this, key)
    }
    fn track_age<'this>(this: &'this Namespace) -> Namespace {
        Namespace::track_age(this)
    }
    fn age<'this>(this: &'this Namespace) -> Age {
        Namespace::age(this)
    }
    fn items<'this>(this: &'this Namespace, range: KeyRange) -> Items {
        Namespace::items(this, range)
    }
    fn lease<'this>(
        this: &'this Namespace,
        time: std::time::Duration,
    ) -> impl Future<Output = Result<Lease, ClientError>> + Send {
        Namespace::lease(this, time)
    }
    fn lock<'this>(this: &'this Namespace, name: impl IntoBytes) -> NewLock {
        Namespace::lock(this, name)
    }
    fn lock_holder<'this>(
        this: &'this Namespace,
        name: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Option<Holder>, ClientError>> + Send {
        Namespace::lock_holder(this, name)
    }
    fn name<'this>(this: &'this Namespace) -> &'this NamespaceName {
        Namespace::name(this)
    }
    fn time_until<'this>(
        this: &'this Namespace,
        deadline_ms: u64,
    ) -> impl Future<Output = Result<std::time::Duration, ClientError>> + Send {
        Namespace::time_until(this, deadline_ms)
    }
    fn timeout<'this>(this: &'this Namespace, timeout: std::time::Duration) -> Namespace {
        Namespace::timeout(this, timeout)
    }
    fn consistency<'this>(this: &'this Namespace, consistency: Consistency) -> Namespace {
        Namespace::consistency(this, consistency)
    }
    fn session<'this>(this: &'this Namespace, session: bool) -> Namespace {
        Namespace::session(this, session)
    }
    fn exactly_once<'this>(this: &'this Namespace, exactly_once: bool) -> Namespace {
        Namespace::exactly_once(this, exactly_once)
    }
    fn repeatable<'this>(this: &'this Namespace, repeatable: bool) -> Namespace {
        Namespace::repeatable(this, repeatable)
    }
    fn at<'this>(this: &'this Namespace, revision: u64) -> Namespace {
        Namespace::at(this, revision)
    }
    fn revision<'this>(this: &'this Namespace) -> impl Future<Output = Result<u64, ClientError>> + Send {
        Namespace::revision(this)
    }
    fn on<'this>(this: &'this Namespace, node: NodeId) -> Namespace {
        Namespace::on(this, node)
    }
    fn with<'this>(this: &'this Namespace, options: CallOptions) -> Namespace {
        Namespace::with(this, options)
    }
    fn options<'this>(this: &'this Namespace) -> CallOptions {
        Namespace::options(this)
    }
    fn tokens<'this>(this: &'this Namespace) -> Vec<Token> {
        Namespace::tokens(this)
    }
    fn resume<'this>(this: &'this Namespace, tokens: &[Token]) -> () {
        Namespace::resume(this, tokens)
    }
    fn session_token<'this>(this: &'this Namespace) -> SessionToken {
        Namespace::session_token(this)
    }
    fn resume_session<'this>(this: &'this Namespace, token: &SessionToken) -> () {
        Namespace::resume_session(this, token)
    }
    fn get<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Option<Value>, ClientError>> + Send {
        Namespace::get(this, key)
    }
    fn get_with_epoch<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<(Option<Value>, Epoch), ClientError>> + Send {
        Namespace::get_with_epoch(this, key)
    }
    fn epoch<'this>(this: &'this Namespace) -> Epoch {
        Namespace::epoch(this)
    }
    fn put<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
        value: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Namespace::put(this, key, value)
    }
    fn delete<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Namespace::delete(this, key)
    }
    fn cas<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
        expect: Expect,
        change: Change,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Namespace::cas(this, key, expect, change)
    }
    fn compare_and_set<'this>(
        this: &'this Namespace,
        key: impl IntoBytes + Send,
        expect: Expect,
        change: Change,
    ) -> impl Future<Output = Result<CasResult, ClientError>> + Send {
        Namespace::compare_and_set(this, key, expect, change)
    }
    fn txn<'this>(this: &'this Namespace) -> Txn {
        Namespace::txn(this)
    }
    fn scan<'this>(this: &'this Namespace, range: KeyRange) -> Scan {
        Namespace::scan(this, range)
    }
    fn watch<'this>(this: &'this Namespace, range: KeyRange) -> NewWatch {
        Namespace::watch(this, range)
    }
    fn scan_page<'this>(
        this: &'this Namespace,
        range: KeyRange,
        limit: ScanLimit,
        cursor: Option<Cursor>,
    ) -> impl Future<Output = Result<(Vec<Entry>, Option<Cursor>), ClientError>> + Send {
        Namespace::scan_page(this, range, limit, cursor)
    }
    fn counter<'this>(this: &'this Namespace, key: impl IntoBytes) -> Counter {
        Namespace::counter(this, key)
    }
    fn set<'this>(this: &'this Namespace, key: impl IntoBytes) -> Set {
        Namespace::set(this, key)
    }
    fn map<'this>(this: &'this Namespace, key: impl IntoBytes) -> Map {
        Namespace::map(this, key)
    }
    fn element<'this>(
        this: &'this Namespace,
        __arg1: Element,
    ) -> impl Future<Output = Result<Option<Value>, ClientError>> + Send {
        Namespace::element(this, __arg1)
    }
    fn _traits(this: Namespace) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &NamespaceId) {
        let NamespaceId(field_0) = this;
        has_type::<u64>(field_0);
    }
    const _: NamespaceId = NamespaceId::SYSTEM;
    const _: NamespaceId = NamespaceId::FIRST_USER;
    fn part(this: NamespaceId, parts: usize) -> usize {
        NamespaceId::part(this, parts)
    }
    fn _traits(
        this: NamespaceId,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = std::num::ParseIntError> {
        this
    }
};

const _: () = {
    fn _fields(this: &NamespaceInfo) {
        let NamespaceInfo { id, name, mode, epoch, phase, members, copies, leader } = this;
        has_type::<NamespaceId>(id);
        has_type::<NamespaceName>(name);
        has_type::<Mode>(mode);
        has_type::<Epoch>(epoch);
        has_type::<Phase>(phase);
        has_type::<Vec<NodeId>>(members);
        has_type::<u32>(copies);
        has_type::<Option<NodeId>>(leader);
    }
    fn _traits(
        this: NamespaceInfo,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn new(name: impl AsRef<str>) -> Result<NamespaceName, InvalidName> {
        NamespaceName::new(name)
    }
    fn as_str<'this>(this: &'this NamespaceName) -> &'this str {
        NamespaceName::as_str(this)
    }
    const _: &'static str = NamespaceName::SYSTEM;
    fn system() -> NamespaceName {
        NamespaceName::system()
    }
    fn is_system<'this>(this: &'this NamespaceName) -> bool {
        NamespaceName::is_system(this)
    }
    fn _traits(
        this: NamespaceName,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + TryFrom<String, Error = InvalidName>
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidName> {
        this
    }
};

const _: () = {
    fn _fields(this: &NamespacePolicy) {
        let NamespacePolicy { quota, recording } = this;
        has_type::<Quota>(quota);
        has_type::<Recording>(recording);
    }
    fn _traits(
        this: NamespacePolicy,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &NamespaceStatus) {
        let NamespaceStatus {
            id,
            name,
            mode,
            epoch,
            phase,
            role,
            quorum,
            term,
            leader,
            last,
            committed,
            applied,
            first,
            keys,
            tombstones,
            digest,
            members,
            eventual,
        } = this;
        has_type::<NamespaceId>(id);
        has_type::<NamespaceName>(name);
        has_type::<Mode>(mode);
        has_type::<Epoch>(epoch);
        has_type::<Phase>(phase);
        has_type::<GroupRole>(role);
        has_type::<QuorumHealth>(quorum);
        has_type::<u64>(term);
        has_type::<Option<NodeId>>(leader);
        has_type::<u64>(last);
        has_type::<u64>(committed);
        has_type::<u64>(applied);
        has_type::<u64>(first);
        has_type::<u64>(keys);
        has_type::<u64>(tombstones);
        has_type::<Digest>(digest);
        has_type::<Vec<MemberProgress>>(members);
        has_type::<Option<EventualStatus>>(eventual);
    }
    fn _traits(
        this: NamespaceStatus,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _supertraits(this: impl Network) -> impl std::fmt::Debug + Send + Sync + 'static {
        this
    }
    fn _object(this: &dyn Network) {}
    fn bind<'this, This: Network>(
        this: &'this This,
        address: std::net::SocketAddr,
    ) -> std::io::Result<std::sync::Arc<dyn AsyncUdpSocket>> {
        This::bind(this, address)
    }
    // Not exported: AbsentPorts.
    fn bind_reporting<This: Network>() {
        let _ = This::bind_reporting;
    }
    fn runtime<'this, This: Network>(this: &'this This) -> std::sync::Arc<dyn Runtime> {
        This::runtime(this)
    }
    fn resolve<'a, This: Network>(
        this: &'a This,
        address: &'a str,
    ) -> BoxFuture<'a, std::io::Result<Vec<std::net::SocketAddr>>> {
        This::resolve(this, address)
    }
    struct Minimal<T>(T);
    impl<T> Network for Minimal<T>
    where
        Self: std::fmt::Debug + Send + Sync + 'static,
    {
        fn bind(self: &Self, address: std::net::SocketAddr) -> std::io::Result<std::sync::Arc<dyn AsyncUdpSocket>> {
            unreachable!()
        }
        fn resolve<'a>(
            self: &'a Self,
            address: &'a str,
        ) -> BoxFuture<'a, std::io::Result<Vec<std::net::SocketAddr>>> {
            unreachable!()
        }
    }
    // Users cannot implement this trait in full. Not exported: AbsentPorts.
};

const _: () = {
    fn value(this: NewLock, value: impl IntoBytes) -> NewLock {
        NewLock::value(this, value)
    }
    fn lease_time(this: NewLock, time: std::time::Duration) -> NewLock {
        NewLock::lease_time(this, time)
    }
    fn acquire(this: NewLock) -> impl Future<Output = Result<Lock, ClientError>> + Send {
        NewLock::acquire(this)
    }
    fn acquire_unless(
        this: NewLock,
        interrupted: impl Future<Output = ()> + Send,
    ) -> impl Future<Output = Result<Option<Lock>, ClientError>> + Send {
        NewLock::acquire_unless(this, interrupted)
    }
    fn try_acquire(this: NewLock) -> impl Future<Output = Result<Option<Lock>, ClientError>> + Send {
        NewLock::try_acquire(this)
    }
    fn _traits(this: NewLock) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &NewNamespace) {
        let NewNamespace { mode, replicas, members, copies } = this;
        has_type::<Mode>(mode);
        has_type::<Option<u32>>(replicas);
        has_type::<Vec<NodeId>>(members);
        has_type::<u32>(copies);
    }
    fn strong() -> NewNamespace {
        NewNamespace::strong()
    }
    fn eventual() -> NewNamespace {
        NewNamespace::eventual()
    }
    fn _traits(
        this: NewNamespace,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn with_present(this: NewWatch) -> NewWatch {
        NewWatch::with_present(this)
    }
    fn after(this: NewWatch, cursor: WatchCursor) -> NewWatch {
        NewWatch::after(this, cursor)
    }
    fn with_types(this: NewWatch) -> NewWatch {
        NewWatch::with_types(this)
    }
    fn with_previous(this: NewWatch) -> NewWatch {
        NewWatch::with_previous(this)
    }
    fn with_progress(this: NewWatch) -> NewWatch {
        NewWatch::with_progress(this)
    }
    fn page(this: NewWatch, bytes: u32) -> NewWatch {
        NewWatch::page(this, bytes)
    }
    fn restarting(this: NewWatch) -> NewWatch {
        NewWatch::restarting(this)
    }
    fn start(this: NewWatch) -> impl Future<Output = Result<Changes, ClientError>> + Send {
        NewWatch::start(this)
    }
    fn _traits(this: NewWatch) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeBuild) {
        let NodeBuild { node, build, blocks } = this;
        has_type::<NodeId>(node);
        has_type::<Option<Build>>(build);
        has_type::<Option<String>>(blocks);
    }
    fn _traits(
        this: NodeBuild,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeFacts) {
        let NodeFacts { id, site, phase, voter, silent_ms, free, load } = this;
        has_type::<NodeId>(id);
        has_type::<Site>(site);
        has_type::<NodePhase>(phase);
        has_type::<bool>(voter);
        has_type::<Option<u64>>(silent_ms);
        has_type::<Option<u64>>(free);
        has_type::<Option<u64>>(load);
    }
    fn _traits(
        this: NodeFacts,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeId) {
        let NodeId(field_0) = this;
        has_type::<u32>(field_0);
    }
    fn _traits(
        this: NodeId,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = std::num::ParseIntError> {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeInfo) {
        let NodeInfo { id, address, boot } = this;
        has_type::<NodeId>(id);
        has_type::<String>(address);
        has_type::<Boot>(boot);
    }
    fn _traits(
        this: NodeInfo,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &NodePhase) {
        match this {
            NodePhase::Serving => {}
            NodePhase::Draining => {}
            NodePhase::ReplacedBy(field_0) => {
                has_type::<NodeId>(field_0);
            }
            NodePhase::Leaving => {}
        }
    }
    fn _traits(
        this: NodePhase,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeReport) {
        let NodeReport { info, status } = this;
        has_type::<NodeInfo>(info);
        has_type::<Result<NodeStatus, ClientError>>(status);
    }
    fn _traits(
        this: NodeReport,
    ) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug + std::panic::RefUnwindSafe + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeShare) {
        let NodeShare { node, replicas, bytes, leaders } = this;
        has_type::<NodeFacts>(node);
        has_type::<u64>(replicas);
        has_type::<u64>(bytes);
        has_type::<u64>(leaders);
    }
    fn _traits(
        this: NodeShare,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &NodeStatus) {
        let NodeStatus {
            node,
            address,
            version,
            boot,
            uptime_ms,
            disk_free,
            disk_full,
            connected,
            namespaces,
            expected,
            certificates,
            answered,
        } = this;
        has_type::<NodeId>(node);
        has_type::<String>(address);
        has_type::<String>(version);
        has_type::<Boot>(boot);
        has_type::<u64>(uptime_ms);
        has_type::<u64>(disk_free);
        has_type::<bool>(disk_full);
        has_type::<Vec<NodeId>>(connected);
        has_type::<Vec<NamespaceStatus>>(namespaces);
        has_type::<Vec<(NamespaceName, Mode)>>(expected);
        has_type::<CertificateStatus>(certificates);
        has_type::<Vec<Answered>>(answered);
    }
    fn _traits(
        this: NodeStatus,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Options) {
        let Options {
            timeout,
            dial_patience,
            patience,
            no_quorum_grace,
            status_patience,
            backoff_min,
            backoff_max,
            in_flight,
            write_bytes,
            value_bytes,
            call,
        } = this;
        has_type::<std::time::Duration>(timeout);
        has_type::<std::time::Duration>(dial_patience);
        has_type::<std::time::Duration>(patience);
        has_type::<std::time::Duration>(no_quorum_grace);
        has_type::<std::time::Duration>(status_patience);
        has_type::<std::time::Duration>(backoff_min);
        has_type::<std::time::Duration>(backoff_max);
        has_type::<usize>(in_flight);
        has_type::<usize>(write_bytes);
        has_type::<usize>(value_bytes);
        has_type::<CallOptions>(call);
    }
    fn _traits(
        this: Options,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Part) {
        match this {
            Part::Authority => {}
            Part::Certificate => {}
            Part::Key => {}
            Part::Revoked => {}
        }
    }
    fn _traits(
        this: Part,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &PasswordHash) {
        let PasswordHash(field_0) = this;
        has_type::<String>(field_0);
    }
    fn of_key(sha256: &[u8; 32]) -> PasswordHash {
        PasswordHash::of_key(sha256)
    }
    fn is_of_key<'this>(this: &'this PasswordHash) -> bool {
        PasswordHash::is_of_key(this)
    }
    fn fingerprint<'this>(this: &'this PasswordHash) -> u64 {
        PasswordHash::fingerprint(this)
    }
    fn _traits(
        this: PasswordHash,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn new(text: impl AsRef<str>) -> Result<Pattern, InvalidName> {
        Pattern::new(text)
    }
    fn name<'this>(this: &'this Pattern) -> Option<NamespaceName> {
        Pattern::name(this)
    }
    fn matches<'this>(this: &'this Pattern, name: &NamespaceName) -> bool {
        Pattern::matches(this, name)
    }
    fn _traits(
        this: Pattern,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + TryFrom<String, Error = InvalidName>
    + Unpin
    + for<'any> From<&'any NamespaceName>
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidName> {
        this
    }
};

const _: () = {
    fn _variants(this: &Phase) {
        match this {
            Phase::Stable => {}
            Phase::Moving => {}
            Phase::Switching => {}
            Phase::Deleting => {}
        }
    }
    fn _traits(
        this: Phase,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Placement) {
        let Placement { automatic, leader_zone } = this;
        has_type::<bool>(automatic);
        has_type::<Option<Zone>>(leader_zone);
    }
    fn _traits(
        this: Placement,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Principal) {
        match this {
            Principal::Node(field_0) => {
                has_type::<NodeId>(field_0);
            }
            Principal::Client { name, role } => {
                has_type::<String>(name);
                has_type::<Role>(role);
            }
        }
    }
    fn _traits(
        this: Principal,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &QuorumHealth) {
        match this {
            QuorumHealth::Healthy => {}
            QuorumHealth::Degraded => {}
            QuorumHealth::Lost => {}
            QuorumHealth::NotNeeded => {}
        }
    }
    fn _traits(
        this: QuorumHealth,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &QuorumView) {
        let QuorumView { term, leader, voters, reachable } = this;
        has_type::<u64>(term);
        has_type::<Option<NodeId>>(leader);
        has_type::<Vec<NodeId>>(voters);
        has_type::<Vec<NodeId>>(reachable);
    }
    fn _traits(
        this: QuorumView,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Quota) {
        let Quota { bytes, keys, requests, watches } = this;
        has_type::<Option<u64>>(bytes);
        has_type::<Option<u64>>(keys);
        has_type::<Option<u64>>(requests);
        has_type::<Option<u64>>(watches);
    }
    fn _traits(
        this: Quota,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &QuotaLimit) {
        match this {
            QuotaLimit::Bytes(field_0) => {
                has_type::<u64>(field_0);
            }
            QuotaLimit::Keys(field_0) => {
                has_type::<u64>(field_0);
            }
            QuotaLimit::Requests(field_0) => {
                has_type::<u64>(field_0);
            }
            QuotaLimit::Watches(field_0) => {
                has_type::<u64>(field_0);
            }
            QuotaLimit::Changes(field_0) => {
                has_type::<u64>(field_0);
            }
            QuotaLimit::Disk(field_0) => {
                has_type::<u64>(field_0);
            }
            _ => {}
        }
    }
    fn _traits(
        this: QuotaLimit,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _alias(this: Realm) -> RightsTable {
        this
    }
};

const _: () = {
    fn _fields(this: &RecentClient) {
        let RecentClient { user, host } = this;
        has_type::<Option<String>>(user);
        has_type::<Option<std::net::IpAddr>>(host);
    }
    fn _traits(
        this: RecentClient,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Recorded) {
        match this {
            Recorded::Off => {}
            Recorded::Writes => {}
            Recorded::All => {}
        }
    }
    fn _traits(
        this: Recorded,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Recording) {
        let Recording { requests, when_full } = this;
        has_type::<Recorded>(requests);
        has_type::<WhenFull>(when_full);
    }
    fn _traits(
        this: Recording,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Resource) {
        match this {
            Resource::Key => {}
            Resource::Value => {}
            Resource::TransactionOps => {}
            Resource::TransactionBytes => {}
            Resource::ScanEntries => {}
            Resource::ScanBytes => {}
            Resource::Frame => {}
            Resource::Namespaces => {}
            Resource::Members => {}
            Resource::Nodes => {}
            Resource::Timestamps => {}
        }
    }
    fn _traits(
        this: Resource,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Retention) {
        match this {
            Retention::Millis(field_0) => {
                has_type::<u64>(field_0);
            }
            Retention::Revisions(field_0) => {
                has_type::<u64>(field_0);
            }
        }
    }
    fn _traits(
        this: Retention,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Revisions) {
        let Revisions { created, changed, writes } = this;
        has_type::<u64>(created);
        has_type::<u64>(changed);
        has_type::<u64>(writes);
    }
    fn _traits(
        this: Revisions,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn load(path: &std::path::Path) -> Result<Revoked, TlsError> {
        Revoked::load(path)
    }
    fn parse(text: &[u8]) -> Result<Revoked, TlsError> {
        Revoked::parse(text)
    }
    fn len<'this>(this: &'this Revoked) -> usize {
        Revoked::len(this)
    }
    fn is_empty<'this>(this: &'this Revoked) -> bool {
        Revoked::is_empty(this)
    }
    fn remarks<'this>(this: &'this Revoked) -> &'this [String] {
        Revoked::remarks(this)
    }
    fn _traits(
        this: Revoked,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Right) {
        match this {
            Right::Read => {}
            Right::Write => {}
            Right::Admin => {}
        }
    }
    const _: [Right; 3] = Right::ALL;
    fn _traits(
        this: Right,
    ) -> impl Clone
    + Copy
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &RightsChange) {
        match this {
            RightsChange::SetClosed(field_0) => {
                has_type::<bool>(field_0);
            }
            RightsChange::AddUser(field_0, field_1) => {
                has_type::<String>(field_0);
                has_type::<Option<PasswordHash>>(field_1);
            }
            RightsChange::DeleteUser(field_0) => {
                has_type::<String>(field_0);
            }
            RightsChange::SetPassword(field_0, field_1) => {
                has_type::<String>(field_0);
                has_type::<Option<PasswordHash>>(field_1);
            }
            RightsChange::AddRole(field_0) => {
                has_type::<String>(field_0);
            }
            RightsChange::DeleteRole(field_0) => {
                has_type::<String>(field_0);
            }
            RightsChange::GiveRole { user, role } => {
                has_type::<String>(user);
                has_type::<String>(role);
            }
            RightsChange::TakeRole { user, role } => {
                has_type::<String>(user);
                has_type::<String>(role);
            }
            RightsChange::Grant { to, grant, replaces } => {
                has_type::<Grantee>(to);
                has_type::<Grant>(grant);
                has_type::<bool>(replaces);
            }
            RightsChange::Revoke { from, grant, within } => {
                has_type::<Grantee>(from);
                has_type::<Grant>(grant);
                has_type::<bool>(within);
            }
            RightsChange::Replace(field_0) => {
                has_type::<RightsTable>(field_0);
            }
        }
    }
    fn _traits(
        this: RightsChange,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &RightsFault) {
        match this {
            RightsFault::UserExists(field_0) => {
                has_type::<String>(field_0);
            }
            RightsFault::UserNotFound(field_0) => {
                has_type::<String>(field_0);
            }
            RightsFault::RoleExists(field_0) => {
                has_type::<String>(field_0);
            }
            RightsFault::RoleNotFound(field_0) => {
                has_type::<String>(field_0);
            }
            RightsFault::RoleNotGiven(field_0) => {
                has_type::<String>(field_0);
            }
            RightsFault::NotGranted(field_0) => {
                has_type::<String>(field_0);
            }
            _ => {}
        }
    }
    fn _traits(
        this: RightsFault,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::error::Error
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &RightsTable) {
        let RightsTable { closed, users, roles, revision } = this;
        has_type::<bool>(closed);
        has_type::<std::collections::BTreeMap<String, User>>(users);
        has_type::<std::collections::BTreeMap<String, Vec<Grant>>>(roles);
        has_type::<u64>(revision);
    }
    const _: &'static str = RightsTable::ROOT;
    fn _traits(
        this: RightsTable,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &Role) {
        match this {
            Role::Client => {}
            Role::Admin => {}
        }
    }
    fn _traits(
        this: Role,
    ) -> impl Clone
    + Copy
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Safeguards) {
        let Safeguards { pinned, restoring, first_revision, token_generation } = this;
        has_type::<bool>(pinned);
        has_type::<bool>(restoring);
        has_type::<u64>(first_revision);
        has_type::<u64>(token_generation);
    }
    fn _traits(
        this: Safeguards,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn limit(this: Scan, entries: u64) -> Scan {
        Scan::limit(this, entries)
    }
    fn page(this: Scan, entries: u32) -> Scan {
        Scan::page(this, entries)
    }
    fn keys_only(this: Scan) -> Scan {
        Scan::keys_only(this)
    }
    fn after(this: Scan, key: impl IntoBytes) -> Scan {
        Scan::after(this, key)
    }
    fn next<'this>(this: &'this mut Scan) -> impl Future<Output = Option<Result<Entry, ClientError>>> + Send {
        Scan::next(this)
    }
    fn crossed<'this>(this: &'this mut Scan) -> Option<Crossed> {
        Scan::crossed(this)
    }
    fn _traits(
        this: Scan,
    ) -> impl Send + Unpin + futures::Stream<Item = Result<Entry, ClientError>> + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &ScanLimit) {
        let ScanLimit { entries, bytes, keys_only } = this;
        has_type::<u32>(entries);
        has_type::<u32>(bytes);
        has_type::<bool>(keys_only);
    }
    fn _traits(
        this: ScanLimit,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _traits(
        this: SessionToken,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidSessionToken> {
        this
    }
};

const _: () = {
    fn expire<'this>(
        this: &'this Set,
        lifetime: impl Into<Option<std::time::Duration>> + Send,
    ) -> impl Future<Output = Result<(), ClientError>> + Send {
        Set::expire(this, lifetime)
    }
    fn delete<'this>(this: &'this Set) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Set::delete(this)
    }
    fn add<'this>(
        this: &'this Set,
        member: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<Stamp, ClientError>> + Send {
        Set::add(this, member)
    }
    fn insert<'this>(
        this: &'this Set,
        member: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Set::insert(this, member)
    }
    fn size<'this>(this: &'this Set) -> impl Future<Output = Result<u64, ClientError>> + Send {
        Set::size(this)
    }
    fn remove<'this>(
        this: &'this Set,
        member: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Set::remove(this, member)
    }
    fn contains<'this>(
        this: &'this Set,
        member: impl IntoBytes + Send,
    ) -> impl Future<Output = Result<bool, ClientError>> + Send {
        Set::contains(this, member)
    }
    fn members<'this>(this: &'this Set) -> Items {
        Set::members(this)
    }
    fn _traits(this: Set) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &Site) {
        let Site { zone, tie_breaker } = this;
        has_type::<Option<Zone>>(zone);
        has_type::<bool>(tie_breaker);
    }
    fn _traits(
        this: Site,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Stamp) {
        let Stamp { epoch, hlc, node } = this;
        has_type::<Epoch>(epoch);
        has_type::<Hlc>(hlc);
        has_type::<NodeId>(node);
    }
    const _: usize = Stamp::LEN;
    fn to_bytes(this: Stamp) -> [u8; 16] {
        Stamp::to_bytes(this)
    }
    fn from_bytes(bytes: [u8; 16]) -> Stamp {
        Stamp::from_bytes(bytes)
    }
    fn _traits(
        this: Stamp,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Storage) {
        let Storage { namespace, quota, disk, hidden } = this;
        has_type::<NamespaceName>(namespace);
        has_type::<Option<u64>>(quota);
        has_type::<Option<u64>>(disk);
        has_type::<Hidden>(hidden);
    }
    fn _traits(
        this: Storage,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &SwitchInfo) {
        let SwitchInfo { namespace, progress, base, owed, history } = this;
        has_type::<NamespaceInfo>(namespace);
        has_type::<Option<SwitchProgress>>(progress);
        has_type::<Option<BaseInfo>>(base);
        has_type::<Vec<(NodeId, Epoch)>>(owed);
        has_type::<Vec<SwitchPast>>(history);
    }
    fn _traits(
        this: SwitchInfo,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &SwitchPast) {
        let SwitchPast { epoch, to, asked_ms, sealed_ms, ended_ms, attempts, apart, aborted, forgotten } = this;
        has_type::<Epoch>(epoch);
        has_type::<Mode>(to);
        has_type::<u64>(asked_ms);
        has_type::<u64>(sealed_ms);
        has_type::<u64>(ended_ms);
        has_type::<u64>(attempts);
        has_type::<Vec<NodeId>>(apart);
        has_type::<bool>(aborted);
        has_type::<Vec<NodeId>>(forgotten);
    }
    fn is_switch<'this>(this: &'this SwitchPast) -> bool {
        SwitchPast::is_switch(this)
    }
    fn _traits(
        this: SwitchPast,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &SwitchProgress) {
        let SwitchProgress { to, step, attempts, asked_ms, without, done, waits_for } = this;
        has_type::<Mode>(to);
        has_type::<SwitchStep>(step);
        has_type::<u64>(attempts);
        has_type::<u64>(asked_ms);
        has_type::<Vec<NodeId>>(without);
        has_type::<Vec<NodeId>>(done);
        has_type::<Vec<NodeId>>(waits_for);
    }
    fn _traits(
        this: SwitchProgress,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _variants(this: &SwitchStep) {
        match this {
            SwitchStep::Gathering => {}
            SwitchStep::Sealing => {}
            SwitchStep::Converging => {}
            SwitchStep::Ending => {}
        }
    }
    fn _traits(
        this: SwitchStep,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _alias(this: Terms) -> NamespacePolicy {
        this
    }
};

const _: () = {
    fn load(ca: &std::path::Path, cert: &std::path::Path, key: &std::path::Path) -> Result<Tls, TlsError> {
        Tls::load(ca, cert, key)
    }
    fn from_pem(ca: &[u8], cert: &[u8], key: &[u8]) -> Result<Tls, TlsError> {
        Tls::from_pem(ca, cert, key)
    }
    fn revoking(this: Tls, revoked: Revoked) -> Result<Tls, TlsError> {
        Tls::revoking(this, revoked)
    }
    fn revoked<'this>(this: &'this Tls) -> &'this Revoked {
        Tls::revoked(this)
    }
    fn identity<'this>(this: &'this Tls) -> &'this Identity {
        Tls::identity(this)
    }
    fn expires<'this>(this: &'this Tls) -> i64 {
        Tls::expires(this)
    }
    fn authority_expires<'this>(this: &'this Tls) -> i64 {
        Tls::authority_expires(this)
    }
    fn ends<'this>(this: &'this Tls) -> &'this [CertificateEnd; 2] {
        Tls::ends(this)
    }
    fn is_outdated<'this>(this: &'this Tls) -> bool {
        Tls::is_outdated(this)
    }
    fn expect_cluster<'this>(this: &'this Tls, cluster: &ClusterName) -> Result<(), TlsError> {
        Tls::expect_cluster(this, cluster)
    }
    fn _traits(this: Tls) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _variants(this: &TlsError) {
        match this {
            TlsError::Read { part, path, source } => {
                has_type::<Part>(part);
                has_type::<String>(path);
                has_type::<std::io::Error>(source);
            }
            TlsError::Invalid { part, why } => {
                has_type::<Part>(part);
                has_type::<String>(why);
            }
            TlsError::NotNow { part, from, until, now } => {
                has_type::<Part>(part);
                has_type::<i64>(from);
                has_type::<i64>(until);
                has_type::<i64>(now);
            }
            TlsError::IntermediateNotNow { name, from, until, now } => {
                has_type::<String>(name);
                has_type::<i64>(from);
                has_type::<i64>(until);
                has_type::<i64>(now);
            }
            TlsError::Identity(field_0) => {
                has_type::<InvalidIdentity>(field_0);
            }
            TlsError::OtherAuthority { why } => {
                has_type::<String>(why);
            }
            TlsError::MissingUsage { name, usage, is_node } => {
                has_type::<String>(name);
                has_type::<&'static str>(usage);
                has_type::<bool>(is_node);
            }
            TlsError::KeyMismatch => {}
            TlsError::Revoked => {}
            TlsError::WrongClient { expected, found } => {
                has_type::<String>(expected);
                has_type::<String>(found);
            }
            TlsError::WrongCluster { expected, found } => {
                has_type::<ClusterName>(expected);
                has_type::<ClusterName>(found);
            }
            _ => {}
        }
    }
    fn unnamed_file<'this>(this: &'this TlsError) -> Option<Part> {
        TlsError::unnamed_file(this)
    }
    fn _traits(
        this: TlsError,
    ) -> impl From<InvalidIdentity> + Send + Sync + Unpin + std::error::Error + std::fmt::Debug + std::fmt::Display
    {
        this
    }
};

const _: () = {
    fn _fields(this: &Token) {
        let Token { epoch, seen } = this;
        has_type::<Epoch>(epoch);
        has_type::<Vec<(NodeId, Hlc)>>(seen);
    }
    fn join<'this>(this: &'this mut Token, other: &Token) -> () {
        Token::join(this, other)
    }
    fn _traits(
        this: Token,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Topology) {
        let Topology { cluster, me, nodes, namespaces, version } = this;
        has_type::<ClusterName>(cluster);
        has_type::<NodeId>(me);
        has_type::<Vec<NodeInfo>>(nodes);
        has_type::<Vec<NamespaceInfo>>(namespaces);
        has_type::<u64>(version);
    }
    fn _traits(
        this: Topology,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn when(this: Txn, key: impl IntoBytes, expect: Expect) -> Txn {
        Txn::when(this, key, expect)
    }
    fn put(this: Txn, key: impl IntoBytes, value: impl IntoBytes) -> Txn {
        Txn::put(this, key, value)
    }
    fn delete(this: Txn, key: impl IntoBytes) -> Txn {
        Txn::delete(this, key)
    }
    fn then(this: Txn, key: impl IntoBytes, change: Change) -> Txn {
        Txn::then(this, key, change)
    }
    fn otherwise_put(this: Txn, key: impl IntoBytes, value: impl IntoBytes) -> Txn {
        Txn::otherwise_put(this, key, value)
    }
    fn otherwise_delete(this: Txn, key: impl IntoBytes) -> Txn {
        Txn::otherwise_delete(this, key)
    }
    fn otherwise(this: Txn, key: impl IntoBytes, change: Change) -> Txn {
        Txn::otherwise(this, key, change)
    }
    fn read(this: Txn, key: impl IntoBytes) -> Txn {
        Txn::read(this, key)
    }
    fn commit(this: Txn) -> impl Future<Output = Result<TxnResult, ClientError>> + Send {
        Txn::commit(this)
    }
    fn _traits(this: Txn) -> impl Clone + Send + Sync + Unpin + std::fmt::Debug {
        this
    }
};

const _: () = {
    fn _fields(this: &TxnResult) {
        let TxnResult { held, stamp, reads } = this;
        has_type::<bool>(held);
        has_type::<Stamp>(stamp);
        has_type::<Vec<Option<(Stamp, Bytes)>>>(reads);
    }
    fn _traits(
        this: TxnResult,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Udp) {
        let Udp = this;
    }
    fn _traits(
        this: Udp,
    ) -> impl Clone
    + Copy
    + Default
    + Network
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Ungranted) {
        let Ungranted { user, address, needed } = this;
        has_type::<Option<String>>(user);
        has_type::<Option<std::net::SocketAddr>>(address);
        has_type::<Option<Denial>>(needed);
    }
    fn _traits(
        this: Ungranted,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &UpgradeInfo) {
        let UpgradeInfo { level, raising, held, nodes } = this;
        has_type::<Level>(level);
        has_type::<Option<Level>>(raising);
        has_type::<bool>(held);
        has_type::<Vec<NodeBuild>>(nodes);
    }
    fn _traits(
        this: UpgradeInfo,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Usage) {
        let Usage { namespace, terms, amount, watches, unrecorded } = this;
        has_type::<NamespaceName>(namespace);
        has_type::<NamespacePolicy>(terms);
        has_type::<Option<Amount>>(amount);
        has_type::<u64>(watches);
        has_type::<bool>(unrecorded);
    }
    fn _traits(
        this: Usage,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &User) {
        let User { password, roles } = this;
        has_type::<Option<PasswordHash>>(password);
        has_type::<std::collections::BTreeSet<String>>(roles);
    }
    fn _traits(
        this: User,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Value) {
        let Value { value, stamp } = this;
        has_type::<Bytes>(value);
        has_type::<Stamp>(stamp);
    }
    fn _traits(
        this: Value,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _traits(
        this: WatchCursor,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidWatchCursor> {
        this
    }
};

const _: () = {
    fn _variants(this: &WhenFull) {
        match this {
            WhenFull::Count => {}
            WhenFull::Refuse => {}
        }
    }
    fn _traits(
        this: WhenFull,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Whoami) {
        let Whoami { user, certificate, closed, grants } = this;
        has_type::<String>(user);
        has_type::<Role>(certificate);
        has_type::<bool>(closed);
        has_type::<Vec<Grant>>(grants);
    }
    fn _traits(
        this: Whoami,
    ) -> impl Clone
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn _fields(this: &Window) {
        let Window { count, ends_ms, .. } = this;
        has_type::<i64>(count);
        has_type::<u64>(ends_ms);
    }
    fn _traits(
        this: Window,
    ) -> impl Clone
    + Copy
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: () = {
    fn new(name: impl AsRef<str>) -> Result<Zone, InvalidName> {
        Zone::new(name)
    }
    fn as_str<'this>(this: &'this Zone) -> &'this str {
        Zone::as_str(this)
    }
    fn from_label(text: &str) -> Result<Option<Zone>, InvalidName> {
        Zone::from_label(text)
    }
    fn _traits(
        this: Zone,
    ) -> impl Clone
    + Eq
    + Ord
    + PartialEq
    + PartialOrd
    + Send
    + Sync
    + TryFrom<String, Error = InvalidName>
    + Unpin
    + serde::Serialize
    + serde::de::DeserializeOwned
    + std::fmt::Debug
    + std::fmt::Display
    + std::hash::Hash
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe
    + std::str::FromStr<Err = InvalidName> {
        this
    }
};

const _: () = {
    fn _fields(this: &audit::AuditEvent) {
        let audit::AuditEvent {
            time_ms,
            node,
            user,
            address,
            namespace,
            action,
            key,
            range_end,
            more_keys,
            outcome,
            count,
            detail,
        } = this;
        has_type::<u64>(time_ms);
        has_type::<NodeId>(node);
        has_type::<Option<String>>(user);
        has_type::<Option<String>>(address);
        has_type::<Option<NamespaceName>>(namespace);
        has_type::<String>(action);
        has_type::<Option<String>>(key);
        has_type::<Option<String>>(range_end);
        has_type::<Vec<(String, Option<String>)>>(more_keys);
        has_type::<String>(outcome);
        has_type::<Option<u64>>(count);
        has_type::<Option<String>>(detail);
    }
    fn _traits(
        this: audit::AuditEvent,
    ) -> impl Clone
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + serde::Serialize
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
    fn _traits1(this: audit::AuditEvent) -> impl serde::de::DeserializeOwned
    where
        audit::AuditEvent: Default,
    {
        this
    }
};

const _: () = {
    fn _fields(this: &audit::Chain) {
        let audit::Chain { number, hash } = this;
        has_type::<u64>(number);
        has_type::<[u8; 32]>(hash);
    }
    fn after(number: u64, line: &[u8]) -> audit::Chain {
        audit::Chain::after(number, line)
    }
    fn before(line: &[u8]) -> Option<audit::Chain> {
        audit::Chain::before(line)
    }
    fn append<'this>(this: &'this mut audit::Chain, event: &[u8]) -> Vec<u8> {
        audit::Chain::append(this, event)
    }
    fn hex<'this>(this: &'this audit::Chain) -> String {
        audit::Chain::hex(this)
    }
    fn encode<'this>(this: &'this audit::Chain) -> Bytes {
        audit::Chain::encode(this)
    }
    fn decode(bytes: &[u8]) -> Option<audit::Chain> {
        audit::Chain::decode(bytes)
    }
    fn _traits(
        this: audit::Chain,
    ) -> impl Clone
    + Copy
    + Default
    + Eq
    + PartialEq
    + Send
    + Sync
    + Unpin
    + std::fmt::Debug
    + std::panic::RefUnwindSafe
    + std::panic::UnwindSafe {
        this
    }
};

const _: &[u8] = duet_client::audit::HEAD;
const _: u64 = duet_client::audit::KEPT;
const _: &str = duet_client::audit::PREFIX;

const _: () = {
    fn key(number: u64) -> Bytes {
        duet_client::audit::key(number)
    }
};

const _: () = {
    fn keys_from(number: u64) -> KeyRange {
        duet_client::audit::keys_from(number)
    }
};

const _: usize = duet_client::limits::ADDITION_ID;
const _: u64 = duet_client::limits::ADDITION_ID_MS;
const _: usize = duet_client::limits::BATCH_BYTES;
const _: usize = duet_client::limits::BATCH_KEYS;
const _: usize = duet_client::limits::CLIENT_FRAME;
const _: usize = duet_client::limits::CLUSTER_NAME;
const _: usize = duet_client::limits::CONFLICTS;
const _: usize = duet_client::limits::CONFLICT_BYTES;
const _: u64 = duet_client::limits::CONFLICT_MS;
const _: usize = duet_client::limits::DEFAULT_QUOTAS;
const _: usize = duet_client::limits::DELETED_KEYS;
const _: u32 = duet_client::limits::FOUNDER_ID;
const _: usize = duet_client::limits::HELD_REQUESTS;
const _: usize = duet_client::limits::INLINE_VALUE;
const _: usize = duet_client::limits::IN_FLIGHT;
const _: usize = duet_client::limits::KEY_MAX;
const _: usize = duet_client::limits::KEY_MAX_BEFORE;
const _: usize = duet_client::limits::KEY_MIN;
const _: usize = duet_client::limits::LEASES;
const _: u64 = duet_client::limits::LEASE_MIN_MS;
const _: u64 = duet_client::limits::LEASE_MS;
const _: u64 = duet_client::limits::LIFETIME_MS;
const _: usize = duet_client::limits::MEMBERS;
const _: usize = duet_client::limits::NAMESPACES;
const _: usize = duet_client::limits::NAMESPACE_NAME;
const _: usize = duet_client::limits::NODES;
const _: usize = duet_client::limits::PEER_FRAME;
const _: usize = duet_client::limits::RANGE_BYTES;
const _: usize = duet_client::limits::REALM_BYTES;
const _: u32 = duet_client::limits::RETURNS;
const _: u32 = duet_client::limits::SCAN_BYTES;
const _: u32 = duet_client::limits::SCAN_ENTRIES;
const _: usize = duet_client::limits::SCAN_PASSED;
const _: usize = duet_client::limits::SESSIONS;
const _: usize = duet_client::limits::SESSION_ANSWERS;
const _: u64 = duet_client::limits::SESSION_POSITIONS;
const _: u32 = duet_client::limits::TIMESTAMPS;
const _: usize = duet_client::limits::TXN_BYTES;
const _: usize = duet_client::limits::TXN_OPS;
const _: usize = duet_client::limits::TYPED_KEY_MAX;
const _: usize = duet_client::limits::USER_NAME;
const _: usize = duet_client::limits::VALUE_DEFAULT;
const _: usize = duet_client::limits::VALUE_MAX;
const _: u32 = duet_client::limits::WATCH_HOLD_MS;
const _: usize = duet_client::limits::ZONE_NAME;

const _: () = {
    fn _traits<T: IntoBytes + Clone>(this: &T) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: &[u8]) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: &str) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: Box<[u8]>) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(
        this: String,
    ) -> impl From<ClusterName> + From<NamespaceName> + From<Pattern> + From<Zone> + IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: Vec<u8>) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits<const N: usize>(this: [u8; N]) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: bytes::BytesMut) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: std::borrow::Cow<'_, [u8]>) -> impl IntoBytes {
        this
    }
};

const _: () = {
    fn _traits(this: std::borrow::Cow<'_, str>) -> impl IntoBytes {
        this
    }
};
