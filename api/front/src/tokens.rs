//! Tokens. A user proves a password and gets a token, which every node accepts. Its key is the secret of the cluster
//! together with the hash of the password. So the reader of a backup cannot sign tokens, and another password ends all
//! tokens of a user. Their end is a time of the cluster.

use std::borrow::Cow;

use aws_lc_rs::hmac;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use duet_proto::NamespaceName;

/// The lifetime of a token, in seconds. Clients get a new one without being asked.
const TOKEN_S: u64 = 3600;
/// Begins the names in tokens that are encoded. No other name in a token begins with it.
const ENCODED: char = '~';
/// Begins the tokens of users in the table of rights. No encoded name begins with it.
const OF_TABLE: &str = "~.";

/// The user of a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Holder<'a> {
    /// A user in the node's configuration.
    File(Cow<'a, str>),
    /// A user in the table of rights, for one namespace.
    Table(NamespaceName, String),
}

impl Holder<'_> {
    /// Returns the holder for a token, which is a header and thus ASCII.
    fn encoded(&self) -> String {
        match self {
            Holder::Table(namespace, user) => {
                format!("{OF_TABLE}{}", URL_SAFE_NO_PAD.encode(format!("{namespace}/{user}")))
            }
            Holder::File(user) if user.starts_with(ENCODED) || !user.bytes().all(|byte| byte.is_ascii_graphic()) => {
                format!("{ENCODED}{}", URL_SAFE_NO_PAD.encode(&**user))
            }
            Holder::File(user) => user.to_string(),
        }
    }

    fn decoded(text: &str) -> Option<Holder<'_>> {
        let decode = |text| String::from_utf8(URL_SAFE_NO_PAD.decode(text).ok()?).ok();
        if let Some(both) = text.strip_prefix(OF_TABLE) {
            let both = decode(both)?;
            let (namespace, user) = both.split_once('/')?;
            return Some(Holder::Table(namespace.parse().ok()?, user.into()));
        }
        Some(Holder::File(text.strip_prefix(ENCODED).map_or(Some(text.into()), |name| decode(name).map(Cow::Owned))?))
    }

    /// Returns the part of a token that is signed.
    fn signed(&self, until: u64) -> Vec<u8> {
        match self {
            Holder::File(user) => format!("{user}\0{until}"),
            Holder::Table(namespace, user) => format!("{user}\0{until}\0{namespace}"),
        }
        .into_bytes()
    }

    /// Returns a new token.
    pub(crate) fn token(&self, secret: &[u8], hash: &str, now_ms: u64) -> String {
        let until = now_ms / 1000 + TOKEN_S;
        format!(
            "{}.{until}.{}",
            self.encoded(),
            URL_SAFE_NO_PAD.encode(hmac::sign(&key(secret, hash), &self.signed(until)))
        )
    }
}

/// A token whose signature is not checked yet.
#[derive(Debug)]
pub(crate) struct Token<'a> {
    pub(crate) holder: Holder<'a>,
    until: u64,
    signature: Vec<u8>,
}

impl Token<'_> {
    pub(crate) fn read(text: &str) -> Option<Token<'_>> {
        let (rest, signature) = text.rsplit_once('.')?;
        let (holder, until) = rest.rsplit_once('.')?;
        Some(Token {
            holder: Holder::decoded(holder)?,
            until: until.parse().ok()?,
            signature: URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }

    /// Returns whether the token was issued for a password, and has not ended.
    pub(crate) fn is_valid(&self, secret: &[u8], hash: &str, now_ms: u64) -> bool {
        hmac::verify(&key(secret, hash), &self.holder.signed(self.until), &self.signature).is_ok()
            && self.until > now_ms / 1000
    }
}

fn key(secret: &[u8], hash: &str) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &[secret, hash.as_bytes()].concat())
}
