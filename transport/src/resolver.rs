//! Resolves host names, also while the name server does not answer.

use std::{collections::BTreeMap, fmt, io, net::SocketAddr, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{BoxFuture, Network};

/// The time after which the result of the last lookup is used instead.
const LOOKUP_PATIENCE: Duration = Duration::from_secs(1);

/// Resolves names, and remembers their last addresses. As connections are replaced every minute, a
/// cluster would otherwise fall apart during a short outage of its name server. An old address does
/// no harm, because the certificate proves the identity of the other side.
pub(crate) struct Resolver {
    network: Arc<dyn Network>,
    known: Mutex<BTreeMap<String, Name>>,
}

#[derive(Default)]
struct Name {
    addresses: Vec<SocketAddr>,
    /// A lookup that took too long. The next call continues it. Otherwise, if all lookups take
    /// long, a host that has moved would never be found.
    late: Option<Lookup>,
}

type Lookup = BoxFuture<'static, io::Result<Vec<SocketAddr>>>;

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

impl Resolver {
    pub(crate) fn new(network: Arc<dyn Network>) -> Resolver {
        Resolver { network, known: Mutex::default() }
    }

    /// Returns the addresses of `host:port`. If the lookup fails or takes too long, it returns the
    /// address where the host was last `seen`, and the result of the last lookup.
    pub(crate) async fn resolve(&self, address: &str, seen: Option<SocketAddr>) -> io::Result<Vec<SocketAddr>> {
        let (last, late) = self.with(address, |name| (name.addresses.clone(), name.late.take()));
        let known: Vec<_> = seen.into_iter().chain(last.into_iter().filter(|at| Some(*at) != seen)).collect();
        let mut lookup = late.unwrap_or_else(|| self.look_up(address.to_owned()));
        let patience = if known.is_empty() { Duration::MAX } else { LOOKUP_PATIENCE };
        match timeout(patience, &mut lookup).await {
            Ok(Ok(found)) => {
                self.with(address, |name| name.addresses.clone_from(&found));
                return Ok(found);
            }
            Ok(Err(error)) if known.is_empty() => return Err(error),
            Ok(Err(error)) => {
                tracing::debug!(%address, %error, "cannot resolve the name; using its last known address")
            }
            Err(_) => self.with(address, |name| name.late = Some(lookup)),
        }
        Ok(known)
    }

    fn look_up(&self, address: String) -> Lookup {
        let network = self.network.clone();
        Box::pin(async move { network.resolve(&address).await })
    }

    fn with<T>(&self, address: &str, f: impl FnOnce(&mut Name) -> T) -> T {
        let mut known = self.known.lock();
        f(known.entry(address.to_owned()).or_default())
    }
}

#[cfg(test)]
mod tests {
    use quinn::AsyncUdpSocket;
    use tokio::time::{Instant, sleep};

    use super::*;

    /// Each lookup takes the next number of seconds and finds the port with its own number. With 0
    /// seconds, it fails.
    #[derive(Debug)]
    struct Slow(Mutex<Vec<u64>>);

    impl Network for Slow {
        fn bind(&self, _: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
            Err(io::ErrorKind::Unsupported.into())
        }

        fn resolve<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
            let mut left = self.0.lock();
            let seconds = left.pop().unwrap();
            let port = left.len() as u16;
            Box::pin(async move {
                sleep(Duration::from_secs(seconds)).await;
                if seconds == 0 {
                    Err(io::ErrorKind::NotFound.into())
                } else {
                    Ok(vec![([10, 0, 0, 1], port).into()])
                }
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_last_address_serves_until_there_is_another() {
        let resolver = Resolver::new(Arc::new(Slow(vec![0, 5, 0, 3, 0].into())));
        let start = Instant::now();
        let find = async || {
            let port = resolver.resolve("a.example:1", None).await.map(|found| found[0].port());
            (port.ok(), start.elapsed().as_secs())
        };
        assert_eq!(find().await, (None, 0));
        assert_eq!(find().await, (Some(3), 3), "nothing is known yet: it is waited for");
        assert_eq!(find().await, (Some(3), 3), "not found");
        assert_eq!(find().await, (Some(3), 4), "too slow");
        assert_eq!(find().await, (Some(3), 5), "still the same lookup");
        sleep(Duration::from_secs(10)).await;
        assert_eq!(find().await, (Some(1), 15), "late, and not lost");
        assert_eq!(find().await, (Some(1), 15));
    }
}
