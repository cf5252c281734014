//! The user of a request: by a token, by a password, or by the connection.

use std::sync::Arc;

use axum::{
    body::Body,
    http::{HeaderMap, HeaderValue, StatusCode, header},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use duet_client::{BoxFuture, Client, PasswordHash};
use serde::{Deserialize, Serialize};
use tokio::sync::Mutex;
use utoipa::ToSchema;

use crate::{
    ServingNode,
    answer::{Answer, document},
    body,
    problem::Problem,
    proxies,
};

/// The largest login, in bytes.
const LOGIN_BYTES: usize = 4 << 10;

/// A user who has proved the name.
#[derive(Clone, Debug)]
pub struct User {
    /// A name that differs from those of all other users, and is the same on every node.
    pub id: Arc<str>,
    /// A client with the user's rights.
    pub client: Client,
    /// Whether the user has proved nothing but a connection from this machine.
    pub is_anonymous: bool,
}

/// The users of one connection.
pub trait Authenticator: Send + Sync + 'static {
    /// Returns the user of a token. Without a token, the connection must prove the user.
    fn user<'a>(&'a self, token: Option<&'a str>) -> BoxFuture<'a, Option<User>>;

    /// Returns a token if the password is right.
    fn log_in<'a>(&'a self, user: &'a str, password: &'a str) -> BoxFuture<'a, Option<String>>;

    /// Returns the hash of a new password, unless the password is too long.
    fn hash(&self, password: String) -> BoxFuture<'_, Option<PasswordHash>>;

    /// Returns bytes that no user knows. An `Idempotency-Key` holds on all servers with the same bytes.
    /// Returns `None` while the server may still get other bytes.
    fn secret(&self) -> Option<Vec<u8>>;

    /// Returns the node, unless another program serves the API.
    fn node(&self) -> Option<&dyn ServingNode> {
        None
    }
}

/// An authenticator that checks a password only once for each connection.
pub(crate) struct Users {
    pub(crate) authenticator: Arc<dyn Authenticator>,
    /// The last header with a right password, and its token. The token ends with the password.
    last_login: Mutex<Option<(HeaderValue, String)>>,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct Login {
    /// A user of the cluster, or `NAMESPACE/USER`.
    user: String,
    password: String,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct Token {
    /// The text for `Authorization: Bearer`.
    token: String,
}

impl Users {
    pub(crate) fn new(authenticator: Arc<dyn Authenticator>) -> Users {
        Users { authenticator, last_login: Mutex::default() }
    }

    pub(crate) async fn log_in(&self, body: Body) -> Answer {
        let Login { user, password } = body::read(body, LOGIN_BYTES).await?.json()?;
        document(Token { token: self.token(&user, &password).await? })
    }

    pub(crate) async fn user(&self, headers: &HeaderMap) -> Result<User, Problem> {
        let no_user = || {
            refused(
                "no_user",
                "the request has no user; send a password (Basic) or a token (Bearer), or show a certificate of: duet client invite NAME --grant NAMESPACE --read",
            )
        };
        let Some(header) = headers.get(header::AUTHORIZATION) else {
            let user = self.authenticator.user(None).await.ok_or_else(no_user)?;
            if user.is_anonymous && proxies::is_forwarded(headers) {
                return Err(refused(
                    "no_user",
                    "a request through a proxy is never anonymous; send a password or a token",
                ));
            }
            return Ok(user);
        };
        let (scheme, proof) = header.to_str().ok().and_then(|text| text.split_once(' ')).ok_or_else(no_user)?;
        if scheme.eq_ignore_ascii_case("bearer") {
            return self.holder(proof.trim()).await;
        }
        let mut last_login = self.last_login.lock().await;
        if let Some((_, token)) = last_login.as_ref().filter(|(known, _)| known == header)
            && let Ok(user) = self.holder(token).await
        {
            return Ok(user);
        }
        let both = STANDARD.decode(proof.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"));
        let (user, password) =
            both.as_deref().and_then(|both| str::from_utf8(both).ok()?.split_once(':')).ok_or_else(no_user)?;
        let (_, token) = last_login.insert((header.clone(), self.token(user, password).await?));
        self.holder(token).await
    }

    async fn holder(&self, token: &str) -> Result<User, Problem> {
        self.authenticator
            .user(Some(token))
            .await
            .ok_or_else(|| refused("invalid_token", "the token is not valid; log in again"))
    }

    async fn token(&self, user: &str, password: &str) -> Result<String, Problem> {
        self.authenticator
            .log_in(user, password)
            .await
            .ok_or_else(|| refused("wrong_password", "the user or the password is wrong"))
    }
}

fn refused(code: &'static str, detail: &str) -> Problem {
    Problem::new(StatusCode::UNAUTHORIZED, code, detail)
}
