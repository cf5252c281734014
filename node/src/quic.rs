//! Duet's own protocol: a frame in, a call of the service, a frame out.
//!
//! One task per connection holds the futures of all its requests, so that requests overlap without a task for each,
//! and they end with the connection. The transport reads no further from a connection that has too
//! many requests waiting: the client feels QUIC's flow control instead of a growing queue.

use std::time::Duration;

use bytes::Bytes;
use duet_front::{Call, Origin, Route};
use duet_gate::{Charge, ClientContext};
use duet_proto::{
    Error, Requester, Resource, Response, frame, limits,
    wire::{self, RequestFrame},
};
use duet_store::pausable;
use duet_transport::{ClientConnection, ReplySender};
use futures::{StreamExt, stream::FuturesUnordered};
use tokio::{task::JoinSet, time::Instant};

use crate::{node::Node, service::hold};

/// Accepts client connections until the endpoint closes.
pub(crate) async fn accept(node: Node) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(ended) = connections.join_next(), if !connections.is_empty() => {
                if let Err(error) = ended {
                    tracing::error!(%error, "a task that served a connection has failed");
                }
            }
            next = node.endpoint().accept() => match next {
                Some(connection) => drop(connections.spawn(pausable(serve(node.clone(), connection)))),
                None => return,
            },
        }
    }
}

async fn serve(node: Node, mut connection: ClientConnection) {
    let requester = Requester { who: (&connection.identity).into(), address: Some(connection.remote) };
    let client = node.router().gate().context(requester);
    client.note_certificates(connection.certificates());
    let mut waiting = FuturesUnordered::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = waiting.next(), if !waiting.is_empty() => {}
            next = connection.next() => match next {
                Some(request) if request.withdrawn => refuse_withdrawn(&request.body, request.reply),
                Some(request) => {
                    // The future has kilobytes. With the allocation first, it is built in its place, and never copied.
                    let place = Box::new_uninit();
                    let answering = Box::write(place, answer(&node, &client, request.body, request.reply));
                    waiting.push(Box::into_pin(answering));
                }
                None => break,
            },
        }
    }
    // The client sends no more requests. Answer the open ones.
    while waiting.next().await.is_some() {}
}

/// Refuses a request that its client has withdrawn before it was complete.
fn refuse_withdrawn(beginning: &[u8], reply: ReplySender) {
    if let Some(id) = frame::id_of(beginning) {
        let error = Error::TimedOut { after_ms: 0, why: "the client has taken the request back".into() };
        reply.send(wire::encode_response(id, &Response::Error(error)));
    }
}

async fn answer(node: &Node, client: &ClientContext, body: Bytes, mut reply: ReplySender) {
    // Borrow the call: futures would store a moved value twice.
    let decoded = decode(&body);
    let (id, result) = match &decoded {
        Ok((id, call)) if hold(&call.request).is_some() => {
            (*id, Box::pin(watch(node, client, call, &mut reply)).await)
        }
        Ok((id, call)) => (*id, node.service().call(Origin::Client(client, Charge::Request), call).await),
        // The frame's length was right, so the next one can be read: this one alone is refused.
        Err(error) => {
            node.counters().requests.malformed(error);
            (frame::id_of(&body).unwrap_or_default(), Err(error.clone()))
        }
    };
    let mut encoded = encode(id, &result.unwrap_or_else(Response::Error));
    if let Some(data) = decoded.as_ref().ok().and_then(|(_, call)| call.request.data()) {
        encoded = node.router().gate().hold_encoded(&data.namespace, encoded);
    }
    reply.send(encoded);
}

fn decode(body: &Bytes) -> Result<(u64, Call), Error> {
    let RequestFrame { id, timeout_ms, request } = wire::decode_request(body)?;
    let timeout = Duration::from_millis(timeout_ms.into());
    Ok((id, Call { request, route: Route::Local, timeout }))
}

fn encode(id: u64, response: &Response) -> Bytes {
    let body = wire::encode_response(id, response);
    if body.len() <= limits::CLIENT_FRAME {
        return body;
    }
    // Only listings become that long. The receiver would close the connection, with all its other requests.
    let error =
        Error::TooLarge { what: Resource::Frame, size: body.len() as u64, limit: limits::CLIENT_FRAME as u64 };
    wire::encode_response(id, &Response::Error(error))
}

/// Holds a watch until it has changes, but not longer than its connection lasts.
async fn watch(node: &Node, client: &ClientContext, call: &Call, reply: &mut ReplySender) -> Result<Response, Error> {
    let refusal = if reply.hold() {
        tokio::select! {
            biased;
            result = node.service().call(Origin::Client(client, Charge::Request), call) => return result,
            () = reply.due() => {
                let why = "the connection is about to close; the watch can continue on another one".into();
                Error::Unavailable { node: node.config().node, why }
            }
        }
    } else {
        Error::Overloaded { why: format!("the connection has {} watches; open another one", limits::HELD_REQUESTS) }
    };
    node.count_request(&call.request, Instant::now()).end(Some(&refusal));
    Err(refusal)
}
