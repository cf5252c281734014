//! `duet web`: serves the console on loopback.

use std::{io, net::Ipv4Addr, sync::Arc, time::Duration};

use duet_client::Client;
use duet_console::{Personal, serve};
use serde_json::json;
use tokio::{net::TcpListener, time::sleep};

use crate::{
    args::Web,
    failure::Failure,
    output::{Printer, say},
    signals::Stop,
};

const PORT: u16 = 7480;

/// Runs the command until a signal ends it.
pub(super) async fn run(client: &Client, verb: &Web, printer: Printer) -> Result<(), Failure> {
    let (mut stop, bind) = (Stop::new()?, |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)));
    let port = verb.port.unwrap_or(PORT);
    let listener = match bind(port).await {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse && verb.port.is_none() => bind(0).await,
        bound => bound,
    };
    let listener =
        listener.map_err(|error| Failure::failed(format!("cannot listen on 127.0.0.1:{port}: {error}")))?;
    let entrance = Arc::new(Personal::new(client.clone()));
    let url = format!("http://{}/{}", listener.local_addr()?, entrance.fragment());
    say("Open this link. It gives your rights to everyone on this machine who has it. Ctrl-C ends the console.");
    printer.answer(&json!({ "url": url }), || url.clone())?;
    loop {
        tokio::select! {
            () = stop.asked() => return Ok(()),
            accepted = listener.accept() => match accepted {
                Ok((stream, _)) => {
                    stream.set_nodelay(true).ok();
                    tokio::spawn(serve(stream, entrance.clone()));
                }
                // Mostly, there are too many open files.
                Err(_) => sleep(Duration::from_millis(100)).await,
            },
        }
    }
}
