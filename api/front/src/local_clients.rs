//! The users of this machine who may use a port without TLS. Unlike a file, a port on loopback has no mode.

use std::{collections::HashMap, fs, net::SocketAddr, os::unix::fs::MetadataExt, time::Instant};

use procfs_core::{ExplicitSystemInfo, FromReadSI, net::TcpNetEntries};
use tokio::{sync::Mutex, task::spawn_blocking};

/// The kernel's list can skip a socket while other sockets are closed, so it is read up to this often.
const READS: usize = 5;

/// The user of each socket, by its own address and that of its peer.
type Sockets = HashMap<(SocketAddr, SocketAddr), u32>;

/// One of the kernel's lists of sockets, with the beginning of its last read.
///
/// A read takes milliseconds, so the connections that arrive together share one.
struct SocketList {
    path: &'static str,
    last: Mutex<Option<(Instant, Sockets)>>,
}

static LISTS: [SocketList; 2] = [SocketList::new("/proc/net/tcp"), SocketList::new("/proc/net/tcp6")];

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
        for list in (0..READS).flat_map(|_| &LISTS) {
            if let Some(user) = list.user_of(client, server).await {
                return user == 0 || fs::metadata("/proc/self").is_ok_and(|own| own.uid() == user);
            }
        }
        false
    }
}

impl SocketList {
    const fn new(path: &'static str) -> SocketList {
        SocketList { path, last: Mutex::const_new(None) }
    }

    /// Returns the user of the client's socket.
    async fn user_of(&self, client: SocketAddr, server: SocketAddr) -> Option<u32> {
        let asked = Instant::now();
        let mut last = self.last.lock().await;
        // In an earlier read, the socket of another user may have had these addresses.
        if last.as_ref().is_none_or(|(began, _)| *began <= asked) {
            let path = self.path;
            *last = Some((Instant::now(), spawn_blocking(move || read(path)).await.ok()?));
        }
        last.as_ref()?.1.get(&(plain(client), plain(server))).copied()
    }
}

fn read(path: &str) -> Sockets {
    // The lists of sockets depend only on the order of bytes.
    let system = ExplicitSystemInfo {
        boot_time_secs: 0,
        ticks_per_second: 0,
        page_size: 0,
        is_little_endian: cfg!(target_endian = "little"),
    };
    TcpNetEntries::from_file(path, &system)
        .into_iter()
        .flat_map(|sockets| sockets.0)
        // A socket that its program has closed has no inode, and is listed as one of root.
        .filter(|socket| socket.inode != 0)
        .map(|socket| ((plain(socket.local_address), plain(socket.remote_address)), socket.uid))
        .collect()
}

fn plain(address: SocketAddr) -> SocketAddr {
    SocketAddr::new(address.ip().to_canonical(), address.port())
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
