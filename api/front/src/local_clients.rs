//! The users of this machine who may use a port without TLS. Unlike a file, a port on loopback has no mode.

use std::{fs, net::SocketAddr, os::unix::fs::MetadataExt};

use procfs_core::{ExplicitSystemInfo, FromReadSI, net::TcpNetEntries};

/// The kernel's list can skip a socket while other sockets are closed, so it is read up to this often.
const READS: usize = 5;

/// The users of this machine whose programs may connect without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LocalClients {
    /// Every user.
    All,
    /// The user of this process, and root.
    Owner,
}

impl LocalClients {
    /// The reason that a refused client is told.
    pub const REFUSAL: &str =
        "this port serves only the user who has started the node; see `local_clients` in duetd.toml";

    /// Returns whether the program at the other end of a connection on loopback is admitted.
    pub async fn admits(self, client: SocketAddr, server: SocketAddr) -> bool {
        if self == LocalClients::All {
            return true;
        }
        let is_owner = move || {
            let user = (0..READS).find_map(|_| user_of(client, server))?;
            Some(user == 0 || user == fs::metadata("/proc/self").ok()?.uid())
        };
        matches!(tokio::task::spawn_blocking(is_owner).await, Ok(Some(true)))
    }
}

/// Returns the user of the client's socket.
fn user_of(client: SocketAddr, server: SocketAddr) -> Option<u32> {
    // The lists of sockets depend only on the order of bytes.
    let system = ExplicitSystemInfo {
        boot_time_secs: 0,
        ticks_per_second: 0,
        page_size: 0,
        is_little_endian: cfg!(target_endian = "little"),
    };
    let plain = |address: SocketAddr| (address.ip().to_canonical(), address.port());
    ["/proc/net/tcp", "/proc/net/tcp6"]
        .into_iter()
        .filter_map(|list| TcpNetEntries::from_file(list, &system).ok())
        .flat_map(|sockets| sockets.0)
        // A socket that its program has closed has no inode, and is listed as one of root.
        .filter(|socket| socket.inode != 0)
        .find(|socket| plain(socket.local_address) == plain(client) && plain(socket.remote_address) == plain(server))
        .map(|socket| socket.uid)
}

#[cfg(test)]
mod tests {
    use std::net::{TcpListener, TcpStream};

    use super::*;

    #[tokio::test]
    async fn a_client_that_has_left_counts_as_a_stranger() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let server = listener.local_addr().unwrap();
        let stream = TcpStream::connect(server).unwrap();
        let (_accepted, client) = listener.accept().unwrap();
        assert!(LocalClients::Owner.admits(client, server).await);

        drop(stream);
        assert!(!LocalClients::Owner.admits(client, server).await);
    }
}
