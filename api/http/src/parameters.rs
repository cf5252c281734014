//! The meaning of each parameter and header. A name has the same one on every route.

/// The form of a parameter's value.
#[derive(Clone, Copy)]
pub(crate) enum Form {
    /// Any bytes.
    Any,
    Flag,
    /// The size of a page.
    Limit,
    /// Text that matches a regular expression.
    Pattern(&'static str),
}

use Form::{Any, Flag, Limit, Pattern};

const NAME: Form = Pattern("^[a-z0-9._-]{1,128}$");
const TIME: Form = Pattern("^([0-9.]+|([0-9.]+(ms|s|m|h))+)$");

/// The parameters in paths and queries, and the headers of requests.
#[rustfmt::skip]
pub(crate) const PARAMETERS: &[(&str, Form, &str)] = &[
    ("namespace", NAME, "The name of the namespace."),
    ("key", Any, "The key. Clients remove `.` and `..` from a path, so `/keys/?key=KEY` can stand for `/keys/KEY`."),
    ("user", Any, "The name of the user."),
    ("role", Any, "The name of the role."),
    ("prefix", Any, "Selects the keys that begin with this."),
    ("from", Any, "The first key of a range."),
    ("to", Any, "The first key after a range."),
    ("member", Any, "A member of the set."),
    ("field", Any, "A field of the map."),
    ("size", Flag, "Returns only the number of elements."),
    ("limit", Limit, "The most entries of a page. Default: 1,000, and 20 for a history."),
    ("cursor", Pattern("^[A-Za-z0-9_-]*$"), "The field `next` of the page before."),
    ("keys_only", Flag, "Returns each key once, without its value."),
    ("reverse", Flag, "Begins with the last key."),
    ("after", Any, "Begins after this key or folder, in the direction of the list."),
    ("folders", Flag, "Lists the keys with a further `/` after the prefix as one entry of the type `folder`."),
    ("revision", Pattern("^[0-9]+$"), "Reads as of this revision. The namespace must keep a history."),
    ("time_ms", Pattern("^[0-9]+$"), "A time in the history, in milliseconds since 1970."),
    ("local", Flag, "Lets any replica of a strong namespace answer, even with old data."),
    ("freshness", Pattern("^(default|quorum|if-possible|([0-9.]+|([0-9.]+(ms|s|m|h))+))$"), "`quorum`, `if-possible`, or the greatest age of the answer, such as `2s`."),
    ("copies", Pattern("^[0-9]$"), "The replicas that must sync an eventual write, if the namespace asks for fewer. With 1, it awaits no second one."),
    ("id", Any, "Up to 255 bytes with which an addition counts once, if it is retried within an hour."),
    ("conflict", Pattern("^[0-9a-f]{16}$"), "The id of a conflict."),
    ("defer", Pattern("^(true|false|1|0|repeated)?$"), "Lets a node without a quorum store the write, and answer 202. After an unknown outcome, send `repeated` to the same node."),
    ("deferred", Flag, "Reads this node's copy, together with the writes that wait there."),
    ("refused", Flag, "Leaves out the writes that wait."),
    ("typed", Flag, "Includes counters, sets and maps: each with its number or its first element."),
    ("since", Pattern("^([0-9]+-[0-9]+,?)*$"), "The field `since` of the answer before."),
    ("ticket", Pattern("^[0-9]+-[0-9]+$"), "The ticket of a deferred write."),
    ("ttl", Pattern("^(([0-9.]+|([0-9.]+(ms|s|m|h|d))+)|never|keep)$"), "The TTL, or `never`. A put of a plain key can also `keep` it."),
    ("window", Pattern("^([0-9.]+|([0-9.]+(ms|s|m|h|d))+)$"), "A TTL that is set only if the value has none."),
    ("lease", Pattern("^[0-9a-fA-F]{1,16}$"), "The id of a lease."),
    ("wait", TIME, "The time to wait for a lock, a fate or a refusal, up to 60s. By default, the request does not wait for long."),
    ("stay", Flag, "Keeps the place in the queue after the wait, for the next request."),
    ("present", Flag, "Begins with the entries that exist, and does so again if changes were missed."),
    ("previous", Flag, "Adds the replaced value to each change of a plain key."),
    ("confirm", NAME, "The name of the namespace, again."),
    ("in", NAME, "Selects the table of permissions of this namespace instead of the cluster's."),
    ("timeout", TIME, "The time for the request, up to 60s. Default: 5s."),
    ("If-Match", Any, "The `ETag` that the key must have, or `*` for any."),
    ("If-None-Match", Any, "`*` if the key must not exist. A read also takes the `ETag` that the client has."),
    ("Idempotency-Key", Any, "Up to 255 characters that make a retry of this write safe."),
    ("Duet-Attempt", Pattern(r"^\d+ \d+ \d+\.\d+\.\d+$"), "For libraries: the write's number, the oldest open number, and a `Duet-Position`."),
    ("Duet-Session", Any, "The same header of earlier answers, separated by commas. After a write without an answer, add `after.` and its `Duet-Before-Ms`."),
    ("Duet-Before-Ms", Pattern("^[0-9]{1,14}$"), "The time of the cluster from which an eventual write is refused with `late`."),
    ("Duet-Compare", Pattern("^replica$"), "Lets one replica of an eventual namespace decide the conditions of a write by its own data."),
    ("Duet-Node", Pattern("^[0-9]{1,9}$"), "The only node that may serve the request. Any other one answers `not_here`."),
    ("Last-Event-ID", Any, "The id of the last event that the client has handled."),
];

/// The headers of all answers about data.
pub(crate) const SESSION_HEADERS: &[(&str, &str)] = &[
    ("Duet-Session", "The writes that the client has made or seen. Send it with the next request."),
    ("Duet-Date-Ms", "Beside Duet-Expires-Ms: the present date of the cluster, in milliseconds since 1970."),
    (
        "Duet-Time-Ms",
        "The time of the cluster for Duet-Before-Ms, in milliseconds. It does not follow clocks that are set.",
    ),
    ("Duet-Node", "The id of the node."),
    ("Duet-Position", "In a strong namespace, the position for `Duet-Attempt`."),
    ("Duet-Age-Ms", "If a read may lack recent writes, its greatest age in milliseconds, or `unknown`."),
];

/// The headers of an answer about one value.
pub(crate) const VALUE_HEADERS: &[(&str, &str)] = &[
    ("ETag", "The version of the value."),
    ("Duet-Written-Ms", "The time of the write, in milliseconds since 1970."),
    ("Duet-Expires-Ms", "The end of the value, in milliseconds since 1970."),
    ("Duet-Lease", "The lease with which the value ends."),
    ("Duet-Revision", "With a history, the revision of the write."),
    ("Duet-Writes", "With a history, the number of writes since the key was created."),
];

pub(crate) fn is_header(name: &str) -> bool {
    name.starts_with(char::is_uppercase)
}
