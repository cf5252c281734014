pub(crate) mod direct_reports;
pub(crate) mod fallback;
pub(crate) mod fallbacks;
pub(crate) mod held_locks;
pub(crate) mod reconcile;
pub(crate) mod replaced;
pub(crate) mod staging;
pub(crate) mod switch_status;
