//! Session tokens as text, for other processes.

use std::{fmt, str::FromStr};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use duet_proto::{NamespaceId, Token, frame};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};

use crate::{seen::SeenTokens, unseen::UnseenWrites, unsettled::UnsettledLimit};

/// Everything that a session has seen of an eventual namespace, for another process or a later
/// request. Put its text into a cookie, a header or a file.
///
/// ```no_run
/// # async fn example(carts: duet_client::Namespace) -> Result<(), Box<dyn std::error::Error>> {
/// carts.put("cart/7", "an apple").await?;
/// let cookie = carts.session_token().to_string();
///
/// // The next request of the same user, in another process:
/// carts.resume_session(&cookie.parse()?);
/// assert!(carts.get("cart/7").await?.is_some());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SessionToken {
    /// A deleted namespace may have had the same name.
    pub(crate) namespace: NamespaceId,
    pub(crate) tokens: Vec<Token>,
    /// The writes that may still run.
    pub(crate) unsettled: Option<UnsettledLimit>,
    /// The text has these only if there are some.
    pub(crate) unseen: UnseenWrites,
}

/// A text that is not a session token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this is not a session token: expected the text of Namespace::session_token")]
pub struct InvalidSessionToken;

impl SessionToken {
    /// Returns the namespace to which the token belongs.
    #[must_use]
    pub fn namespace(&self) -> NamespaceId {
        self.namespace
    }

    /// Adds another token of the same namespace.
    pub(crate) fn join(&mut self, other: &SessionToken) {
        let mut seen = SeenTokens::default();
        self.tokens.iter().chain(&other.tokens).for_each(|token| seen.import(token));
        self.tokens = seen.export();
        self.unsettled = self.unsettled.into_iter().chain(other.unsettled).reduce(UnsettledLimit::join);
        self.unseen.inherit(&other.unseen);
    }
}

impl fmt::Display for SessionToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seen = (self.namespace, &self.tokens, self.unsettled);
        let bytes = if self.unseen.is_empty() {
            frame::encode(&seen)
        } else {
            frame::encode(&(seen, self.unseen.for_text()))
        };
        f.write_str(&URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for SessionToken {
    type Err = InvalidSessionToken;

    fn from_str(text: &str) -> Result<SessionToken, InvalidSessionToken> {
        let bytes = URL_SAFE_NO_PAD.decode(text.trim()).map_err(|_| InvalidSessionToken)?;
        let seen = frame::decode(&bytes).map(|seen| (seen, UnseenWrites::default()));
        let ((namespace, tokens, unsettled), unseen) =
            seen.or_else(|_| frame::decode(&bytes)).map_err(|_| InvalidSessionToken)?;
        Ok(SessionToken { namespace, tokens, unsettled, unseen })
    }
}

/// A token is a text in every format.
impl Serialize for SessionToken {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for SessionToken {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<SessionToken, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(D::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use duet_proto::{Epoch, Hlc, NodeId};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn its_text_reads_back_and_no_text_panics(id in any::<u64>(), hlc in any::<u64>(), text in ".{0,40}") {
            let token = Token { epoch: Epoch(2), seen: vec![(NodeId(1), Hlc(hlc))] };
            let unsettled = (id % 2 == 0).then_some(UnsettledLimit { before: Hlc(hlc), wait_ms: 1 });
            let token = SessionToken { namespace: NamespaceId(id), tokens: vec![token], unsettled, ..SessionToken::default() };
            prop_assert_eq!(token.to_string().parse(), Ok(token.clone()));
            prop_assert_eq!(frame::encode(&token), frame::encode(&token.to_string()));
            prop_assert_eq!(frame::decode(&frame::encode(&token)), Ok(token));
            let _ = text.parse::<SessionToken>();
        }
    }
}
