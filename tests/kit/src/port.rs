//! Reserves ports between their choice and their use, and while a node is down.
//!
//! The kernel gives free ports to any process that asks for one, and to all outgoing connections.
//! The ports here are below that range. A listener on an extra address holds each of them, so tests
//! can run side by side.

use std::{
    net::{Ipv4Addr, TcpListener, UdpSocket},
    process,
    sync::atomic::{AtomicU16, Ordering::Relaxed},
};

use anyhow::{Result, bail};

/// The first port. Linux uses 32,768 to 60,999 for outgoing connections.
const FIRST: u16 = 12_000;
/// The number of ports.
const COUNT: u16 = 20_000;
/// The loopback address on which ports are reserved. Nothing else listens there.
const CLAIMS: Ipv4Addr = Ipv4Addr::new(127, 68, 84, 67);

/// A reserved port of loopback. Dropping it releases the port.
#[derive(Debug)]
pub struct Port {
    number: u16,
    _claim: TcpListener,
}

impl Port {
    /// Reserves a port that is free for UDP and TCP.
    ///
    /// # Errors
    /// If there is none.
    pub fn claim() -> Result<Port> {
        static NEXT: AtomicU16 = AtomicU16::new(0);
        // Processes begin their search at different places, so that they seldom try the same port.
        let begin = (process::id() as u16).wrapping_mul(97);
        for _ in 0..COUNT {
            let number = FIRST + begin.wrapping_add(NEXT.fetch_add(1, Relaxed)) % COUNT;
            let Ok(claim) = TcpListener::bind((CLAIMS, number)) else { continue };
            let free = UdpSocket::bind((Ipv4Addr::LOCALHOST, number)).is_ok()
                && TcpListener::bind((Ipv4Addr::LOCALHOST, number)).is_ok();
            if free {
                return Ok(Port { number, _claim: claim });
            }
        }
        bail!("no port of {FIRST} to {} is free", FIRST + COUNT)
    }

    /// Returns the number of the port.
    #[must_use]
    pub fn number(&self) -> u16 {
        self.number
    }

    /// Returns the address of the port on loopback.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.number())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_port_is_not_given_out_again() {
        let ports: Vec<Port> = (0..50).map(|_| Port::claim().unwrap()).collect();
        let mut numbers: Vec<u16> = ports.iter().map(Port::number).collect();
        numbers.sort_unstable();
        numbers.dedup();
        assert_eq!(numbers.len(), 50);
        assert!(TcpListener::bind((CLAIMS, numbers[0])).is_err());
    }
}
