//! The handlers of the routes, and their documents.

pub(crate) mod batch;
pub(crate) mod cluster;
pub(crate) mod conflicts;
pub(crate) mod deferred;
pub(crate) mod history;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod lists;
pub(crate) mod quotas;
pub(crate) mod rights;
pub(crate) mod switches;
pub(crate) mod typed;
pub(crate) mod watch;
