//! The limit of open files. Each TCP connection takes one, and a store that cannot open a file stops the node.

use duet_store::rocks::RocksOptions;
use nix::sys::resource::{Resource, getrlimit, setrlimit};

use crate::config::Resolved;

/// The files that connections must leave beside the store's tables: its logs and compactions, audit files, and health checks.
const RESERVED: u64 = 256;
/// The least number of connections of a service, however low the limit is.
const LEAST_CONNECTIONS: usize = 32;
/// An open table needs memory outside the cache. So a store has at most one for so many bytes of its cache.
const CACHE_PER_TABLE: usize = 32 << 10;

/// Raises the limit as far as the system allows, and shares it between the store's tables and the services' connections.
pub(crate) fn raise_and_share(config: &mut Resolved, store: &mut RocksOptions) {
    let Ok((soft, hard)) = getrlimit(Resource::RLIMIT_NOFILE) else { return };
    let files = setrlimit(Resource::RLIMIT_NOFILE, hard, hard).map_or(soft, |()| hard);
    store.open_tables = store.open_tables.max(affordable_tables(files, store.cache_bytes));

    let free = usize::try_from(files.saturating_sub(RESERVED + u64::from(store.open_tables))).unwrap_or(usize::MAX);
    let for_web = if config.web.is_some() { free / 8 } else { 0 };
    // A tunnel has two sockets.
    let for_tunnels = if config.tunnel.is_some() { free / 8 } else { 0 };
    let for_programs =
        (free - for_web - 2 * for_tunnels) / if config.etcd.is_some() && config.api.is_some() { 2 } else { 1 };
    for (service, share) in [
        (&mut config.etcd, for_programs),
        (&mut config.api, for_programs),
        (&mut config.web, for_web),
        (&mut config.tunnel, for_tunnels),
    ] {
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

fn affordable_tables(files: u64, cache_bytes: usize) -> u16 {
    u16::try_from((files / 8).min((cache_bytes / CACHE_PER_TABLE) as u64)).unwrap_or(u16::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_open_tables_follow_the_files_and_the_cache() {
        assert_eq!(affordable_tables(65_536, 1 << 30), 8192);
        assert_eq!(affordable_tables(65_536, 128 << 20), 4096);
        assert_eq!(affordable_tables(u64::MAX, usize::MAX), u16::MAX);
    }
}
