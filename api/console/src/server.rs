//! HTTP: the files of the page, and the way to the calls.

use std::{convert::Infallible, pin::pin, sync::Arc, time::Duration};

use axum::body::{Body, to_bytes};
use futures::future::BoxFuture;
use hyper::{
    Method, Request, Response, StatusCode,
    body::Incoming,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue},
    service::service_fn,
};
use hyper_util::{
    rt::{TokioExecutor, TokioIo, TokioTimer},
    server::conn::auto::Builder,
};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    sync::Notify,
    time::timeout,
};

use crate::{Session, failure::Failure, session::read};

/// The protocols that a browser can choose from with TLS.
pub const PROTOCOLS: &[&[u8]] = &[b"h2", b"http/1.1"];
/// The largest call of a user, and the largest login, in bytes.
const CALL_BYTES: usize = 16 << 20;
const LOGIN_BYTES: usize = 4 << 10;
/// A connection without a request ends after this time. So does a body that is not complete by then.
const IDLE: Duration = Duration::from_secs(60);

/// The page runs only its own files, talks only to its own server, and cannot turn text into markup.
const HEADERS: [(&str, &str); 5] = [
    (
        "content-security-policy",
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
         form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

macro_rules! files {
    ($($name:literal),*) => { &[$(($name, include_str!(concat!("../page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files!(
    "index.html",
    "style.css",
    "icon.svg",
    "app.js",
    "api.js",
    "dom.js",
    "words.js",
    "parts.js",
    "cluster.js",
    "namespace.js",
    "keys.js",
    "entry.js",
    "switch.js",
    "timeline.js"
);

/// Knows the users of one connection.
pub trait Authenticator: Send + Sync + 'static {
    /// Returns the session of a call, or `None` if neither its token nor the connection proves a user.
    fn session(&self, token: Option<&str>) -> Option<Arc<Session>>;

    /// Returns whether users log in with a password. Otherwise they need a link with the token.
    fn takes_passwords(&self) -> bool {
        false
    }

    /// Returns a token if the password is right.
    fn log_in<'a>(&'a self, _user: &'a str, _password: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { None })
    }
}

/// Serves a connection until the browser leaves.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    authenticator: Arc<dyn Authenticator>,
) {
    let used = Notify::new();
    let service = service_fn(|request| {
        used.notify_one();
        answer(authenticator.clone(), request)
    });
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new());
    builder.http2().timer(TokioTimer::new()).max_concurrent_streams(32);
    let mut connection = pin!(builder.serve_connection(TokioIo::new(stream), service));
    loop {
        tokio::select! {
            _ = &mut connection => return,
            waited = timeout(IDLE, used.notified()) => if waited.is_err() { return },
        }
    }
}

async fn answer(
    authenticator: Arc<dyn Authenticator>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let path = request.uri().path().trim_start_matches('/').to_owned();
    let file = FILES.iter().find(|(name, _)| *name == if path.is_empty() { "index.html" } else { &path });
    Ok(match (request.method().clone(), file, path.strip_prefix("api/")) {
        (Method::GET | Method::HEAD, Some((name, text)), _) => respond(StatusCode::OK, name, *text),
        (Method::POST, _, Some(name)) => match call(&*authenticator, name, request).await {
            Ok(document) => respond(StatusCode::OK, ".json", document.to_string()),
            Err(Failure { status, code, message }) => {
                respond(status, ".json", json!({ "error": { "code": code, "message": message } }).to_string())
            }
        },
        _ => respond(StatusCode::NOT_FOUND, ".txt", "There is no such page. The console is at /.\n"),
    })
}

fn respond(status: StatusCode, name: &str, body: impl Into<Body>) -> Response<Body> {
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("json") => "application/json",
        _ => "text/plain; charset=utf-8",
    };
    let mut response = Response::new(body.into());
    *response.status_mut() = status;
    for (name, value) in HEADERS.into_iter().chain([("content-type", kind)]) {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

#[derive(Deserialize)]
struct Login {
    user: String,
    password: String,
}

async fn call(authenticator: &dyn Authenticator, name: &str, request: Request<Incoming>) -> Result<Value, Failure> {
    let (head, body) = request.into_parts();
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    // A browser shows a client's certificate to any site's request. But other sites cannot send this type without asking first.
    if header(CONTENT_TYPE) != Some("application/json") {
        return Err(Failure::invalid("a call needs the header Content-Type: application/json"));
    }
    let body = async |limit: usize| match timeout(IDLE, to_bytes(Body::new(body), limit)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        _ => Err(Failure::invalid(format!("the call is incomplete, or has more than {limit} bytes"))),
    };
    let refused = |code, message| Failure::new(StatusCode::UNAUTHORIZED, code, message);
    if name == "login" {
        let Login { user, password } = read(&body(LOGIN_BYTES).await?)?;
        let token = authenticator.log_in(&user, &password).await;
        return Ok(
            json!({ "token": token.ok_or_else(|| refused("wrong_password", "the user or the password is wrong"))? }),
        );
    }
    match authenticator.session(header(AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "))) {
        Some(session) => session.call(name, &body(CALL_BYTES).await?).await,
        None if authenticator.takes_passwords() => Err(refused("needs_login", "log in first")),
        None => Err(refused("needs_link", "open the whole link that `duet web` has printed")),
    }
}
