//! A connection of HTTP/1.1.

use std::sync::Arc;

use anyhow::Result;
use axum::body::{Body, to_bytes};
use bytes::Bytes;
use duet_bench::Failure;
use hyper::{
    Response,
    client::conn::http1::{SendRequest, handshake},
    http::request::Builder,
};
use hyper_util::rt::TokioIo;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
    sync::Mutex,
};
use tokio_rustls::TlsConnector;

/// A connection, which carries one request at a time. It is opened again if the server has closed it between two requests.
#[derive(Clone)]
pub(crate) struct Http {
    address: String,
    tls: Option<TlsConnector>,
    sender: Arc<Mutex<SendRequest<Body>>>,
}

impl Http {
    pub(crate) async fn open(address: &str, tls: Option<&TlsConnector>) -> Result<Http> {
        let sender = connect(address, tls).await?;
        Ok(Http { address: address.into(), tls: tls.cloned(), sender: Arc::new(sender.into()) })
    }

    /// Returns an answer with any status, before its body has arrived.
    pub(crate) async fn answer(&self, request: Builder, body: Body) -> Result<Response<Body>, Failure> {
        let request = request.header("host", "127.0.0.1").body(body).map_err(failure)?;
        let mut sender = self.sender.lock().await;
        if sender.is_closed() {
            *sender = Box::pin(connect(&self.address, self.tls.as_ref())).await.map_err(failure)?;
        }
        sender.ready().await.map_err(failure)?;
        Ok(sender.send_request(request).await.map_err(failure)?.map(Body::new))
    }

    /// Returns the body of a successful answer, before it has arrived.
    pub(crate) async fn begin(&self, request: Builder, body: Body) -> Result<Body, Failure> {
        let (head, body) = self.answer(request, body).await?.into_parts();
        if head.status.is_success() {
            return Ok(body);
        }
        // An unread body would end the connection.
        to_bytes(body, usize::MAX).await.map_err(failure)?;
        Err(failure(head.status))
    }

    /// Returns the body of a successful answer.
    pub(crate) async fn send(&self, request: Builder, body: Body) -> Result<Bytes, Failure> {
        to_bytes(self.begin(request, body).await?, usize::MAX).await.map_err(failure)
    }
}

async fn connect(address: &str, tls: Option<&TlsConnector>) -> Result<SendRequest<Body>> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    match tls {
        Some(tls) => sender_over(tls.connect(stream.peer_addr()?.ip().into(), stream).await?).await,
        None => sender_over(stream).await,
    }
}

async fn sender_over(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Result<SendRequest<Body>> {
    let (sender, connection) = handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender)
}

fn failure(error: impl ToString) -> Failure {
    Failure::unknown(error.to_string())
}
