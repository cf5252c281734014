//! One connection, and the limits for slow clients.

use std::{
    convert::Infallible,
    io,
    pin::{Pin, pin},
    task::{Context, Poll, ready},
    time::Duration,
};

use axum::{body::Body, extract::Request, response::Response};
use futures::FutureExt;
use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::{
    io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf},
    time::{Sleep, sleep, timeout},
};

/// The protocols that a client can choose from with TLS.
pub const PROTOCOLS: &[&[u8]] = &[b"http/1.1"];
/// A connection ends if its client sends no complete head of a request, or reads nothing of an answer, for this time.
const IDLE: Duration = Duration::from_secs(60);
/// The size of the request line and the headers.
const HEAD_BYTES: usize = 80 << 10;

/// After the last answer, the client gets this time to complete its request, and to close.
const LINGER: Duration = Duration::from_secs(30);
/// The longest silence in that time.
const LINGER_SILENCE: Duration = Duration::from_secs(2);

/// Serves a connection until the client leaves. After `stop`, only the request that is under way may still end.
pub async fn serve<F: Future<Output = Response>>(
    mut stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    answer: impl Fn(Request) -> F,
    stop: impl Future<Output = ()>,
) {
    let service =
        service_fn(|request: Request<hyper::body::Incoming>| answer(request.map(Body::new)).map(Ok::<_, Infallible>));
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE).max_buf_size(HEAD_BYTES).max_header_size(HEAD_BYTES);

    let mut stop = pin!(stop);
    {
        let limited = WriteTimeout { stream: &mut stream, stalled: None };
        let mut connection = pin!(builder.serve_connection(TokioIo::new(limited), service));
        tokio::select! {
            served = &mut connection => if served.is_err() { return },
            () = &mut stop => {
                connection.as_mut().graceful_shutdown();
                connection.await.ok();
                return;
            }
        }
    }
    tokio::select! {
        _ = timeout(LINGER, discard(stream)) => {}
        () = stop => {}
    }
}

/// Reads the rest of a refused request. Closing with unread data resets the connection, and the client loses the refusal
/// (RFC 9112, section 9.6).
async fn discard(mut stream: impl AsyncRead + Unpin) {
    let mut buffer = vec![0; 16 << 10];
    while let Ok(Ok(1..)) = timeout(LINGER_SILENCE, stream.read(&mut buffer)).await {}
}

/// A stream whose writes fail after [`IDLE`] without progress.
struct WriteTimeout<S> {
    stream: S,
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeout<S> {
    fn limit<T>(&mut self, cx: &mut Context<'_>, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            self.stalled = None;
            return polled;
        }
        ready!(self.stalled.get_or_insert_with(|| Box::pin(sleep(IDLE))).as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, parts);
        self.limit(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.limit(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.limit(cx, polled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use axum::response::IntoResponse;
    use tokio::io::AsyncWriteExt;

    #[tokio::test(start_paused = true)]
    async fn a_client_that_stops_sending_or_reading_loses_its_connection() {
        let head = "POST /v1/login HTTP/1.1\r\nHost: localhost\r\n";
        for rest in ["", "Content-Length: 9\r\n\r\n{", "\r\n"] {
            // No answer fits this buffer.
            let (mut client, server) = tokio::io::duplex(100);
            client.write_all([head, rest].concat().as_bytes()).await.unwrap();
            let answer = async |request: Request| {
                crate::body::read(request.into_body(), 9).await.map(|_| vec![0; 100]).into_response()
            };
            let served = serve(server, answer, std::future::pending());
            assert!(tokio::time::timeout(10 * IDLE, served).await.is_ok(), "{rest:?}");
        }
    }
}
