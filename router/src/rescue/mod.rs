pub(crate) mod captures;
pub(crate) mod dump;
pub(crate) mod export;
pub(crate) mod recovery;
pub(crate) mod snapshots;
