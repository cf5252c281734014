//! The way of a request to its handler.

use std::{fmt, sync::Arc};

use axum::{
    Extension,
    body::{Body, HttpBody},
    extract::Request,
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use duet_proto::limits::COUNTED_ANSWER;
use futures::{FutureExt, TryStreamExt};

use crate::{
    Authenticator,
    answer::Answer,
    call::Call,
    openapi, origin, paths,
    problem::Problem,
    proxies,
    resources::conflicts::LastConflicts,
    routes::{HEALTH, Handler, LOGIN, READY, Route},
    users::Users,
};

/// The mark of an error that came after the whole request.
#[derive(Clone, Copy)]
struct BodyWasRead;

/// The API for one connection.
pub struct Service {
    users: Arc<Users>,
    last_conflicts: Arc<LastConflicts>,
    has_tls: bool,
}

impl Service {
    /// Returns the API for a connection with or without TLS.
    #[must_use]
    pub fn new(authenticator: Arc<dyn Authenticator>, has_tls: bool) -> Service {
        Service { users: Arc::new(Users::new(authenticator)), last_conflicts: Arc::default(), has_tls }
    }

    /// Returns the only answer for a client whose certificate was revoked.
    #[must_use]
    pub fn revoked() -> Response {
        let why = "the certificate of this client was revoked; ask an administrator for a new invitation";
        ([(header::CONNECTION, "close")], Problem::new(StatusCode::FORBIDDEN, "refused", why)).into_response()
    }

    /// Answers a request.
    pub async fn answer(&self, mut request: Request) -> Response {
        let has_body = !request.body().is_end_stream();
        let is_browser = request.headers().contains_key("sec-fetch-site");
        // The address of the client gives these requests no right. A load balancer checks health with any `Host`.
        let has_secret = request.headers().contains_key(header::AUTHORIZATION)
            || [LOGIN, READY, HEALTH].contains(&request.uri().path());
        let checked =
            origin::check(&request, self.has_tls, has_secret).and_then(|()| proxies::restore_method(&mut request));
        let mut response = match checked {
            Ok(()) => match paths::route(request.method(), request.uri().path()) {
                Ok(route) => self.run(route, request).await.into_response(),
                Err(refusal) => refusal.into_response(),
            },
            Err(problem) => problem.into_response(),
        };
        // wget and Java send a password only on request. A browser would ask its user for one, and keep it.
        if response.status() == StatusCode::UNAUTHORIZED && !is_browser {
            response.headers_mut().append(header::WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"duet\""));
        }
        // The rest of the body is still on its way. A client that sent its next write on this connection would lose the answer.
        if has_body && !response.status().is_success() && response.extensions().get::<BodyWasRead>().is_none() {
            response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        origin::protect(response.headers_mut());
        response
    }

    async fn run(&self, route: &Route, request: Request) -> Answer {
        let users = &self.users;
        let handler = match route.handler {
            Handler::Document => {
                return Ok(([(header::CONTENT_TYPE, "application/json")], openapi::TEXT.as_str()).into_response());
            }
            Handler::Login => return Box::pin(users.log_in(request.into_body())).await,
            Handler::Probe { needs_majority } => return proxies::probe(users.authenticator.node(), needs_majority),
            Handler::ForUsers(handler) => handler,
        };
        let user = users.user(request.headers()).await?;
        let call = Call::read(route, user, users.clone(), self.last_conflicts.clone(), request).await?;
        let mut answer = match proxies::check_node(&call) {
            Ok(()) => handler(&call).await,
            Err(problem) => Err(problem),
        };
        if let Ok(response) = &mut answer
            && response.status().is_success()
        {
            *response.status_mut() = route.status;
        }
        let mut response = answer.map_err(|problem| (Extension(BodyWasRead), problem)).into_response();
        call.add_session(response.headers_mut());
        Ok(response.map(|body| counted(&call, body)))
    }
}

impl fmt::Debug for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service").finish_non_exhaustive()
    }
}

/// Lets a large body count for the node's budget of memory, until the connection has sent it.
fn counted(call: &Call, body: Body) -> Body {
    let length = body.size_hint().exact();
    let is_small = length.is_some_and(|length| length < COUNTED_ANSWER as u64);
    let Some(namespace) = (!is_small).then(|| call.name().parse().ok()).flatten() else { return body };
    let authenticator = call.users.authenticator.clone();
    let mut parts = body.into_data_stream().map_ok(move |part| match authenticator.node() {
        Some(node) => node.hold(&namespace, part),
        None => part,
    });
    // A body of known length is one part, and must keep its `Content-Length`.
    match length.and_then(|_| parts.try_next().now_or_never()) {
        Some(Ok(Some(whole))) => whole.into(),
        _ => Body::from_stream(parts),
    }
}
