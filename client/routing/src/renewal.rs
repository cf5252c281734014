//! Renews the certificate of a client that has joined by invitation.
//!
//! Only a new connection needs a certificate, and a client replaces each connection within a minute. So it looks at its
//! certificate then, and needs no timer.

use std::{sync::Arc, time::Duration};

use duet_transport::{
    Connector,
    enrolment::{self, EnrolError, Presented},
};
use tokio::{sync::Mutex, time::Instant};

/// With fewer seconds left, a connection waits for the renewal.
const URGENT_S: i64 = 3;

/// The renewals of one client, one at a time.
#[derive(Debug, Default)]
pub(crate) struct Renewal {
    last: Mutex<Option<Attempt>>,
}

#[derive(Debug)]
struct Attempt {
    ended: Instant,
    result: Result<(), Arc<EnrolError>>,
}

/// The need for a new certificate.
pub(crate) enum Need {
    None,
    Soon,
    Now,
}

impl Need {
    pub(crate) fn of(connector: &Connector) -> Need {
        let tls = connector.tls();
        let own = Presented::of(&tls);
        let now = tls.calendar().now();
        // A node renews the certificate of its forwarder.
        match own.is_renewable() && own.is_due(now) && connector.identity().role().is_some() {
            false => Need::None,
            true if own.left_s(now) > URGENT_S => Need::Soon,
            true => Need::Now,
        }
    }
}

impl Renewal {
    /// Renews the certificate if that is due. Shortly after an attempt, it repeats that attempt's result.
    pub(crate) async fn run(&self, connector: &Connector, nodes: &[String]) -> Result<(), Arc<EnrolError>> {
        let mut last = self.last.lock().await;
        let pause = match Need::of(connector) {
            Need::None => return Ok(()),
            Need::Soon => Duration::from_secs(10),
            Need::Now => Duration::from_millis(200),
        };
        if let Some(recent) = last.as_ref().filter(|last| last.ended.elapsed() < pause) {
            return recent.result.clone();
        }

        let result = renew(connector, nodes).await.map_err(Arc::new);
        if let Err(error) = &result {
            tracing::warn!(%error, "cannot renew the certificate of this client");
        }
        last.insert(Attempt { ended: Instant::now(), result }).result.clone()
    }
}

async fn renew(connector: &Connector, nodes: &[String]) -> Result<(), EnrolError> {
    let new = connector.dialer().renew(&connector.tls(), nodes).await?;
    // The program may have given the client another key meanwhile.
    if Presented::of(&connector.tls()).key() != Presented::of(&new).key() {
        return Ok(());
    }
    connector.renew(new.clone())?;
    if let Ok(Err(error)) = tokio::task::spawn_blocking(move || enrolment::store(&new)).await {
        tracing::info!(%error, "the new certificate is not stored, so the next start asks for another one");
    }
    Ok(())
}
