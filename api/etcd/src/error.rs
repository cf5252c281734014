//! The errors of etcd. Clients match on their codes and texts, so both are part of the protocol.

use duet_front::Denied;
use duet_proto::{Class, Error, QuotaLimit, Resource, RightsFault};
use tonic::{Code, Status};

macro_rules! errors {
    ($($name:ident: $code:ident, $text:literal;)*) => {
        $(pub(crate) fn $name() -> Status {
            Status::new(Code::$code, concat!("etcdserver: ", $text))
        })*
    };
}

errors! {
    empty_key: InvalidArgument, "key is not provided";
    key_not_found: InvalidArgument, "key not found";
    value_provided: InvalidArgument, "value is provided";
    lease_provided: InvalidArgument, "lease is provided";
    too_many_operations: InvalidArgument, "too many operations in txn request";
    duplicate_key: InvalidArgument, "duplicate key given in txn request";
    invalid_sort: InvalidArgument, "invalid sort option";
    compacted: OutOfRange, "mvcc: required revision has been compacted";
    future_revision: OutOfRange, "mvcc: required revision is a future revision";
    no_space: ResourceExhausted, "mvcc: database space exceeded";
    lease_not_found: NotFound, "requested lease not found";
    lease_exists: FailedPrecondition, "lease already exists";
    lease_too_long: OutOfRange, "too large lease TTL";
    too_large: InvalidArgument, "request is too large";
    too_many_requests: ResourceExhausted, "too many requests";
    no_leader: Unavailable, "no leader";
    timed_out: Unavailable, "request timed out";
    authentication_off: FailedPrecondition, "authentication is not enabled";
    authentication_failed: InvalidArgument, "authentication failed, invalid user ID or password";
    invalid_token: Unauthenticated, "invalid auth token";
    no_user: InvalidArgument, "user name is empty";
    no_role: InvalidArgument, "role name is empty";
    permission_denied: PermissionDenied, "permission denied";
    no_root_user: FailedPrecondition, "root user does not exist";
    no_root_role: FailedPrecondition, "root user does not have root role";
    user_exists: FailedPrecondition, "user name already exists";
    user_not_found: FailedPrecondition, "user name not found";
    role_exists: FailedPrecondition, "role name already exists";
    role_not_found: FailedPrecondition, "role name not found";
    role_not_granted: FailedPrecondition, "role is not granted to the user";
    permission_not_given: InvalidArgument, "permission not given";
    permission_not_granted: FailedPrecondition, "permission is not granted to the role";
    invalid_management: InvalidArgument, "invalid auth management";
}

/// The metadata that names the missing right or the quota. The text of the error must be etcd's.
pub(crate) const REASON: &str = "duet-reason";

fn because(mut status: Status, reason: &(impl ToString + ?Sized)) -> Status {
    let reason = reason.to_string();
    let ascii: String =
        reason.chars().map(|c| if c.is_ascii() { c.to_string() } else { c.escape_unicode().to_string() }).collect();
    if let Ok(reason) = ascii.parse() {
        status.metadata_mut().insert(REASON, reason);
    }
    status
}

/// Returns an error as the reason for which etcd cancels a watch.
pub(crate) fn cancel_reason(why: &Status) -> String {
    format!("rpc error: code = {:?} desc = {}", why.code(), why.message())
}

/// Translates the reason why a request has no namespace, or a user no token.
pub(crate) fn denied(denied: Denied) -> Status {
    match denied {
        Denied::InvalidToken => invalid_token(),
        Denied::NoUser => because(
            no_user(),
            "log in; an administrator creates a user with: duet user add USER --password, \
             and then: duet grant NAMESPACE --to USER --read --write",
        ),
        Denied::NoNamespace => Status::failed_precondition(denied.to_string()),
        Denied::NoUsers => authentication_off(),
        Denied::WrongPassword => authentication_failed(),
    }
}

/// Returns the error for a call that Duet does not support.
pub(crate) fn unsupported(why: impl Into<String>) -> Status {
    Status::unimplemented(why)
}

/// Translates an error of the cluster.
pub(crate) fn status(error: &Error) -> Status {
    match error {
        Error::LeaseNotFound { .. } => lease_not_found(),
        Error::LeaseExists { .. } => lease_exists(),
        Error::Compacted { .. } => compacted(),
        // Only an update of a key compares without being asked to.
        Error::CompareFailed { .. } => key_not_found(),
        Error::TooLarge { what: Resource::TransactionOps, .. } => too_many_operations(),
        Error::TooLarge { .. } => too_large(),
        Error::DiskFull { .. } => no_space(),
        Error::Denied(_) | Error::Unauthorized { .. } => because(permission_denied(), error),
        Error::QuotaExceeded { quota: QuotaLimit::Bytes(_) | QuotaLimit::Keys(_) | QuotaLimit::Disk(_), .. } => {
            because(no_space(), error)
        }
        Error::QuotaExceeded { .. } => because(too_many_requests(), error),
        Error::Rights(RightsFault::UserExists(_)) => user_exists(),
        Error::Rights(RightsFault::UserNotFound(_)) => user_not_found(),
        Error::Rights(RightsFault::RoleExists(_)) => role_exists(),
        Error::Rights(RightsFault::RoleNotFound(_)) => role_not_found(),
        Error::Rights(RightsFault::RoleNotGiven(_)) => role_not_granted(),
        Error::Rights(RightsFault::NotGranted(_)) => permission_not_granted(),
        Error::NoQuorum { .. } => no_leader(),
        Error::Overloaded { .. } => too_many_requests(),
        Error::OutcomeUnknown { .. } | Error::TimedOut { .. } => timed_out(),
        Error::Unsupported { .. } => unsupported(error.to_string()),
        Error::NamespaceNotFound { name } => Status::failed_precondition(format!(
            "namespace {name} does not exist; an administrator creates it with: duet ns create {name} --history 10m"
        )),
        error => match error.class() {
            Class::Retry | Class::Unknown => Status::unavailable(error.to_string()),
            Class::Caller => Status::invalid_argument(error.to_string()),
            Class::Fatal => Status::internal(error.to_string()),
        },
    }
}
