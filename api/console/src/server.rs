//! HTTP: the files of the page, and the way to the calls.

use std::{sync::Arc, time::Duration};

use axum::{
    body::{Body, to_bytes},
    extract::Request,
    response::Response,
};
use duet_http::Service;
use hyper::{
    Method, StatusCode,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    time::timeout,
};

use crate::{Session, failure::Failure};

/// The largest call, in bytes, and the time in which it must arrive.
const CALL_BYTES: usize = 1 << 20;
const ARRIVAL: Duration = Duration::from_secs(30);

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
    ($($url:literal from $folder:literal: $($name:literal)*;)*) => {
        &[$($((concat!($url, $name), include_str!(concat!($folder, $name)))),*),*]
    };
}

const FILES: &[(&str, &str)] = files! {
    "" from "../page/": "index.html" "style.css" "icon.svg" "app.js" "api.js" "dom.js" "words.js" "parts.js" "cluster.js"
        "namespace.js" "keys.js" "entry.js" "values.js" "switch.js" "timeline.js" "conflicts.js" "chart.js" "load.js"
        "nodes.js" "permissions.js" "grants.js" "quotas.js" "audit.js" "create.js" "dialog.js" "table.js" "typed.js"
        "folder.js" "records.js" "files.js" "deferred.js" "sites.js" "access.js" "outcome.js" "past.js" "present.js" "ttl.js"
        "undo.js";
    "duet/" from "../../../client/javascript/src/": "index.js" "client.js" "namespace.js" "batch.js" "lease.js" "watch.js"
        "transport.js" "session.js" "encoding.js" "error.js" "addresses.js" "arguments.js" "call.js" "changes.js"
        "clock.js" "credentials.js" "http.js" "lock.js" "mirror.js" "options.js" "requests.js" "slots.js" "steps.js"
        "unsettled.js" "waiting.js" "outbox.js" "environment.js" "departure.js" "node_http.js" "sharing.js";
};

/// Knows the users of one connection.
pub trait Authenticator: duet_http::Authenticator {
    /// Returns the session of a call, or `None` if neither its token nor the connection proves a user.
    fn session(&self, token: Option<&str>) -> Option<Arc<Session>>;

    /// Returns whether users log in with a password. Otherwise they need a link with the token.
    fn takes_passwords(&self) -> bool;
}

/// Serves the console and the HTTP API on a connection, until the browser leaves or `stop` ends.
pub async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    has_tls: bool,
    authenticator: Arc<dyn Authenticator>,
    stop: impl Future<Output = ()>,
) {
    let api = Service::new(authenticator.clone(), has_tls);
    duet_http::serve(stream, |request| answer(&api, &*authenticator, has_tls, request), stop).await;
}

async fn answer(api: &Service, authenticator: &dyn Authenticator, has_tls: bool, request: Request) -> Response {
    if request.uri().path().starts_with("/v1/") {
        return api.answer(request).await;
    }
    let path = request.uri().path().trim_start_matches('/').to_owned();
    let file = FILES.iter().find(|(name, _)| *name == if path.is_empty() { "index.html" } else { &path });
    match (request.method().clone(), file, path.strip_prefix("api/")) {
        (Method::GET | Method::HEAD, Some((name, text)), _) => respond(StatusCode::OK, name, *text),
        // Each call without TLS needs a token or a password.
        (Method::POST, ..) if let Err(why) = duet_origin::check(&request, has_tls, true) => {
            let refusal = json!({ "error": { "code": "other_origin", "message": why } });
            respond(StatusCode::FORBIDDEN, ".json", refusal.to_string())
        }
        (Method::POST, _, Some(name)) => match call(authenticator, name, request).await {
            Ok(document) => respond(StatusCode::OK, ".json", document.to_string()),
            Err(Failure { status, code, message }) => {
                respond(status, ".json", json!({ "error": { "code": code, "message": message } }).to_string())
            }
        },
        _ => respond(StatusCode::NOT_FOUND, ".txt", "There is no such page. The console is at /.\n"),
    }
}

fn respond(status: StatusCode, name: &str, body: impl Into<Body>) -> Response {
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

async fn call(authenticator: &dyn Authenticator, name: &str, request: Request) -> Result<Value, Failure> {
    let (head, body) = request.into_parts();
    let header = |name| head.headers.get(name).and_then(|value| value.to_str().ok());
    // A browser shows a client's certificate to any site's request. But other sites cannot send this type without asking first.
    if header(CONTENT_TYPE) != Some("application/json") {
        return Err(Failure::invalid("a call needs the header Content-Type: application/json"));
    }
    let body = async || match timeout(ARRIVAL, to_bytes(body, CALL_BYTES)).await {
        Ok(Ok(bytes)) => Ok(bytes),
        _ => Err(Failure::invalid(format!("the call is incomplete, or has more than {CALL_BYTES} bytes"))),
    };
    let refused = |code, message| Failure::new(StatusCode::UNAUTHORIZED, code, message);
    match authenticator.session(header(AUTHORIZATION).and_then(|value| value.strip_prefix("Bearer "))) {
        Some(session) => session.call(name, &body().await?).await,
        None if authenticator.takes_passwords() => Err(refused("needs_login", "log in first")),
        None => Err(refused("needs_link", "open the whole link that `duet web` has printed")),
    }
}

#[cfg(test)]
mod tests {
    use super::FILES;

    /// A single missing module leaves the page empty.
    #[test]
    fn all_modules_are_served() {
        for (url, folder) in [("", "page"), ("duet/", "../../client/javascript/src")] {
            for file in std::fs::read_dir(format!("{}/{folder}", env!("CARGO_MANIFEST_DIR"))).unwrap() {
                let name = format!("{url}{}", file.unwrap().file_name().display());
                assert!(!name.ends_with(".js") || FILES.iter().any(|(served, _)| *served == name), "{name}");
            }
        }
    }
}
