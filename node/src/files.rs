//! The limit of open files. Each TCP connection takes one, and a store that cannot open a file stops the node.

use duet_store::rocks::open_tables;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::config::Resolved;

/// The files that connections must leave beside the store's tables: its logs and compactions, audit files, and health checks.
const RESERVED: u64 = 256;
/// The least number of connections of a service, however low the limit is.
const LEAST_CONNECTIONS: usize = 32;

/// Raises the limit as far as the system allows, and gives the services no more connections than fit.
pub(crate) fn raise_and_share(config: &mut Resolved) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    let files = setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard);
    let free = usize::try_from(files.saturating_sub(RESERVED + u64::from(open_tables(files)))).unwrap_or(usize::MAX);
    let for_web = if config.web.is_some() { free / 8 } else { 0 };
    let for_programs = (free - for_web) / if config.etcd.is_some() && config.api.is_some() { 2 } else { 1 };
    for (service, share) in
        [(&mut config.etcd, for_programs), (&mut config.api, for_programs), (&mut config.web, for_web)]
    {
        if let Some(service) = service {
            service.connections = service.connections.min(share.max(LEAST_CONNECTIONS));
            tracing::info!(
                files,
                connections = service.connections,
                "limited the connections for {}",
                service.section
            );
        }
    }
}
