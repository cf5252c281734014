//! `duet web`: serves the console and the HTTP API on loopback.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use duet_client::{BoxFuture, Client, PasswordHash};
use duet_command::{
    failure::Failure,
    output::{Printer, say},
    signals::Stop,
};
use duet_console::{Recorder, Session, serve};
use duet_http::User;
use serde_json::json;
use tokio::{net::TcpListener, time::sleep};

use crate::args::Web;

const PORT: u16 = 7480;

/// Runs the command until a signal ends it.
pub(super) async fn run(client: &Client, args: &Web, printer: Printer) -> Result<(), Failure> {
    let mut stop = Stop::new()?;
    let bind = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port));
    let port = args.port.unwrap_or(PORT);
    let listener = match bind(port).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && args.port.is_none() => bind(0).await,
        bound => bound,
    };
    let listener =
        listener.map_err(|error| Failure::failed(format!("cannot listen on 127.0.0.1:{port}: {error}")))?;
    let token = format!("{:032x}", rand::random::<u128>());
    let session = Arc::new(Session::new(client.clone()).with_recorder(Recorder::start(client.clone())));
    let personal = Arc::new(Personal { token: token.clone(), session });
    // A browser does not send the fragment to any server.
    let url = format!("http://{}/#token={token}", listener.local_addr()?);
    say("Open this link. It gives your permissions to everyone on this machine who has it. Ctrl-C ends the console.");
    printer.answer(&json!({ "url": url, "token": token }), || url.clone())?;
    loop {
        tokio::select! {
            () = stop.asked() => return Ok(()),
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    stream.set_nodelay(true).ok();
                    tokio::spawn(serve(stream, false, personal.clone(), std::future::pending()));
                }
                // Mostly, there are too many open files.
                Err(_) => sleep(Duration::from_millis(100)).await,
            },
        }
    }
}

/// The only user. Without the token, every user and every web page on the machine could use the client's rights.
struct Personal {
    token: String,
    session: Arc<Session>,
}

impl duet_console::Authenticator for Personal {
    fn session(&self, token: Option<&str>) -> Option<Arc<Session>> {
        let token = token.filter(|token| token.len() == self.token.len())?;
        // The time of the comparison must not tell how much of the token was right.
        let difference = token.bytes().zip(self.token.bytes()).fold(0, |sum, (one, other)| sum | (one ^ other));
        (difference == 0).then(|| self.session.clone())
    }

    fn takes_passwords(&self) -> bool {
        false
    }
}

impl duet_http::Authenticator for Personal {
    fn user<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, Option<User>> {
        let session = duet_console::Authenticator::session(self, token);
        Box::pin(async { Some(User { id: Arc::default(), client: session?.client().clone(), is_anonymous: false }) })
    }

    fn log_in<'a>(&'a self, _: &'a str, _: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }

    fn hash(&self, password: String) -> BoxFuture<'_, Option<PasswordHash>> {
        let hash = tokio::task::spawn_blocking(|| bcrypt::non_truncating_hash(password, super::rights::COST));
        Box::pin(async { hash.await.ok()?.ok().map(PasswordHash) })
    }

    fn secret(&self) -> Option<Vec<u8>> {
        Some(self.token.clone().into())
    }
}
