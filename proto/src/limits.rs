//! All limits of the system. The compiler checks how they relate.

/// The shortest key, in bytes.
pub const KEY_MIN: usize = 1;
/// The longest key, in bytes. Programs put sets of labels into keys.
pub const KEY_MAX: usize = 32 << 10;
/// The longest key of a counter, a set or a map, and the longest member or name of a field, in bytes.
pub const TYPED_KEY_MAX: usize = 4096;
/// The largest value by default, in bytes.
pub const VALUE_DEFAULT: usize = 3 << 19;
/// The highest limit for values that can be configured, in bytes.
pub const VALUE_MAX: usize = 16 << 20;
/// Comparisons, changes and reads in one transaction.
pub const TXN_OPS: usize = 1024;
/// Keys and values in one transaction, in bytes.
pub const TXN_BYTES: usize = 4 << 20;
/// Keys that one batch may read from ranges. Other namespaces wait while a batch runs.
pub const BATCH_KEYS: usize = 100_000;
/// The size of these keys and their values, in bytes.
pub const BATCH_BYTES: usize = 128 << 20;
/// The size of the values after which a part of a range ends, if it is deleted in parts or only its keys are read.
pub const RANGE_BYTES: usize = 32 << 20;
/// The longest name of a namespace, in bytes.
pub const NAMESPACE_NAME: usize = 128;
/// The longest name of a cluster, in bytes.
pub const CLUSTER_NAME: usize = 64;
/// The longest name of a zone, in bytes.
pub const ZONE_NAME: usize = 64;

/// Entries in one page of a scan.
pub const SCAN_ENTRIES: u32 = 10_000;
/// Keys and values in one page of a scan, in bytes. One entry always fits.
pub const SCAN_BYTES: u32 = 1 << 20;
/// Deleted keys that one page of a scan may skip. Then the node serves other requests first, so a
/// page can be empty although more follow.
pub const SCAN_PASSED: usize = 4096;
/// Larger frames have a stream of their own between client and node, in bytes.
pub const INLINE_VALUE: usize = 64 << 10;

/// The size from which an unread answer counts for a node's budget of memory, in bytes. A smaller one needs less memory than
/// its request, and each connection has a limit for those.
pub const COUNTED_ANSWER: usize = 1 << 10;
/// The largest frame of the client protocol, in bytes.
pub const CLIENT_FRAME: usize = VALUE_MAX + TXN_BYTES + (64 << 10);
/// The largest frame between nodes, in bytes.
pub const PEER_FRAME: usize = 32 << 20;
/// Namespaces in a cluster.
pub const NAMESPACES: usize = 10_000;
/// Nodes in a cluster.
pub const NODES: usize = 64;
/// The highest id of a founder. Later nodes have higher ids.
pub const FOUNDER_ID: u32 = 1_000_000;
/// Members of one namespace.
pub const MEMBERS: usize = 9;
/// Members of a namespace by default, as soon as there are enough nodes.
pub const DEFAULT_MEMBERS: usize = 3;
/// Invitations that the catalog lists.
pub const INVITATIONS: usize = 1000;
/// Keys whose certificates a cluster renews.
pub const ENROLLED_KEYS: usize = 10_000;
/// The longest life of an invitation, and of a certificate that renews itself, in seconds.
pub const ENROLMENT_S: u64 = 365 * 86_400;
/// Returns of former members to an eventual namespace in one epoch. Each makes tokens and pushes 13 bytes longer.
pub const RETURNS: u32 = 400;
/// Requests of one client connection that may wait for their answers. Beyond that, the node stops
/// reading.
pub const IN_FLIGHT: usize = 8192;
/// Sessions whose answers a namespace remembers, for safe retries.
pub const SESSIONS: usize = 4096;
/// Log positions for which a namespace remembers an answer, for safe retries.
pub const SESSION_POSITIONS: u64 = 100_000;
/// Answers that a namespace remembers for all sessions together. Beyond that, it forgets the
/// oldest. Each KiB that a transaction has read counts as another answer.
pub const SESSION_ANSWERS: usize = 100_000;
/// Keys that one request deletes from a range. The answer says whether there are more.
pub const DELETED_KEYS: usize = 10_000;
/// The longest lifetime of a value, in milliseconds: 100 years.
pub const LIFETIME_MS: u64 = 100 * 365 * 24 * 3600 * 1000;
/// The longest time of a lease, in milliseconds: 285 years, as in etcd.
pub const LEASE_MS: u64 = 9_000_000_000 * 1000;
/// The shortest lifetime of a lease, in milliseconds.
pub const LEASE_MIN_MS: u64 = 1000;
/// Leases in one namespace.
pub const LEASES: usize = 100_000;
/// The longest time for which a node holds a request for changes, in milliseconds.
pub const WATCH_HOLD_MS: u32 = 60_000;
/// Requests of one connection that wait for changes.
pub const HELD_REQUESTS: usize = 20_000;
/// The longest name of a user or a role, in bytes.
pub const USER_NAME: usize = 256;
/// The users, roles and grants of the cluster, and those of each namespace, in bytes.
pub const REALM_BYTES: usize = 1 << 20;
/// Patterns with default quotas.
pub const DEFAULT_QUOTAS: usize = 1000;
/// Conflicts that a namespace lists. Beyond that, it forgets the oldest.
pub const CONFLICTS: usize = 1000;
/// The size of these conflicts, in bytes.
pub const CONFLICT_BYTES: usize = 16 << 20;
/// The time for which a conflict is listed, in milliseconds: 30 days.
pub const CONFLICT_MS: u64 = 30 * 24 * 3600 * 1000;
/// The longest id of an addition, in bytes.
pub const ADDITION_ID: usize = 255;
/// The time for which a namespace knows the id of an addition, in milliseconds: one hour.
pub const ADDITION_ID_MS: u64 = 3600 * 1000;
/// The longest such time: 30 days. The additions of a refused write get it when a client runs that write again.
pub const LONGEST_ADDITION_ID_MS: u64 = 30 * 24 * ADDITION_ID_MS;
/// Deferred writes on one node, waiting or refused: a week of 16 per second.
pub const OUTBOX_WRITES: u64 = 10_000_000;
/// The size of these writes, in bytes.
pub const OUTBOX_BYTES: u64 = 8 << 30;
/// Namespaces that one site holds.
pub const SITE_NAMESPACES: usize = 256;
/// The writes in one replay.
pub const REPLAYED_WRITES: usize = 1024;
/// The report of a site, in bytes.
pub const SITE_REPORT: usize = 256;
/// The starts of one site whose marks a namespace keeps.
pub const SITE_STARTS: usize = 30_000;
/// The refused writes of one site that a namespace keeps whole, in bytes. As many bytes again remain for their numbers alone.
pub const SITE_REFUSAL_BYTES: usize = 16 << 20;
/// Timestamps in one request.
pub const TIMESTAMPS: u32 = 1 << 20;

const _: () = {
    assert!(KEY_MIN >= 1 && KEY_MIN <= KEY_MAX);
    assert!(2 * KEY_MAX <= INLINE_VALUE, "the bounds of a range do not need a stream of their own");
    assert!(
        4 * TYPED_KEY_MAX + 2 * ADDITION_ID + 64 <= KEY_MAX,
        "the key of a row has both, and escaping can double them"
    );
    assert!(VALUE_DEFAULT <= VALUE_MAX);
    assert!(TXN_BYTES >= KEY_MAX + INLINE_VALUE);
    assert!(CLIENT_FRAME >= VALUE_MAX + KEY_MAX + 1024, "a put of the largest value fits a frame");
    assert!(PEER_FRAME >= CLIENT_FRAME, "whatever a client may send, a Raft entry can carry");
    assert!(SCAN_BYTES as usize <= CLIENT_FRAME);
};
