//! The network of a process that can be paused. Meanwhile, its packets wait at the socket, and it acknowledges none.

use std::{
    collections::BTreeMap,
    io,
    net::{SocketAddr, UdpSocket},
    pin::Pin,
    sync::Arc,
    time::Instant,
};

use duet_store::Pause;
use duet_transport::{Network, sim::SimHost};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};

/// The switches of all machines. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct Pauses(Arc<Mutex<BTreeMap<u32, Pause>>>);

impl Pauses {
    pub(super) fn of(&self, machine: u32) -> Pause {
        self.0.lock().entry(machine).or_default().clone()
    }
}

#[derive(Clone, Debug)]
pub(super) struct PausableHost {
    pub(super) host: SimHost,
    pub(super) pause: Pause,
}

impl Network for PausableHost {
    fn bind(&self, address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.host.bind(address)
    }

    fn runtime(&self) -> Arc<dyn Runtime> {
        Arc::new(self.clone())
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<SocketAddr>>> {
        self.host.resolve(address)
    }
}

impl Runtime for PausableHost {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        tokio::spawn(self.pause.run(task));
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}
