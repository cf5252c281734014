//! An invitation as text.

use std::fmt;

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use duet_proto::{
    NodeId,
    enrolment::{Fingerprint, Hidden, InvitationSecret},
    frame,
    sites::check_centre,
};
use serde::{Deserialize, Serialize};

use crate::source::{self, Content, is_invisible};

const PREFIX: &str = "duet1_";
const CHECK_BYTES: usize = 4;

/// All that a newcomer needs to find its cluster, to recognize it, and to be admitted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    /// The command that can use it. The cluster's own entry decides about the identity.
    pub purpose: Purpose,
    /// The addresses of some signers.
    pub signers: Vec<String>,
    /// The key of the cluster's authority.
    pub authority: Fingerprint,
    /// The secret.
    pub secret: InvitationSecret,
}

/// The purpose of an invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// A client.
    Client,
    /// A node, perhaps in the place of another one.
    Node(Option<NodeId>),
    /// A site.
    Site,
}

/// The fault of a text. It never quotes the text, which may be most of a secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidToken {
    /// The text has no token.
    #[error("this is not an invitation: expected a word that begins with {PREFIX}")]
    Missing,
    /// The token is cut or changed.
    #[error("the invitation is damaged or incomplete; copy it again, with its upper and lower case")]
    Damaged,
}

impl Token {
    /// The longest text that [`Token::find`] should get.
    pub const TEXT_BYTES: usize = 16 << 10;

    /// Returns a new secret.
    #[must_use]
    pub fn new_secret() -> InvitationSecret {
        Hidden(rand::random())
    }

    /// Finds the token in a text, such as the output of its command. A mail or an editor may have changed lines and encoding.
    ///
    /// # Errors
    /// [`InvalidToken`].
    pub fn find(text: &[u8]) -> Result<Token, InvalidToken> {
        let Content::Text(mut text) = source::decode(text) else { return Err(InvalidToken::Missing) };
        text.retain(|c| !is_invisible(c));
        let start = text.to_ascii_lowercase().find(PREFIX).ok_or(InvalidToken::Missing)?;

        let mut joined = String::new();
        let words = text[start + PREFIX.len()..].split(|c: char| !c.is_ascii_alphanumeric() && !"-_".contains(c));
        for word in words.filter(|word| !word.is_empty()).take(100) {
            joined += word;
            if let Some(token) = Token::decode(&joined) {
                return Ok(token);
            }
        }
        Err(InvalidToken::Damaged)
    }

    fn decode(text: &str) -> Option<Token> {
        let bytes = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (body, check) = bytes.split_last_chunk::<CHECK_BYTES>()?;
        let token: Token = frame::decode(body).ok().filter(|_| Fingerprint::of(body).0.starts_with(check))?;
        token.signers.iter().all(|address| check_centre(address).is_ok()).then_some(token)
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let body = frame::encode(self);
        write!(f, "{PREFIX}{}", URL_SAFE_NO_PAD.encode([&body, &Fingerprint::of(&body).0[..CHECK_BYTES]].concat()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn token() -> Token {
        let signers = vec!["a.example:7400".into()];
        Token { purpose: Purpose::Node(None), signers, authority: Fingerprint([7; 32]), secret: Hidden([99; 16]) }
    }

    #[test]
    fn a_token_is_found_in_the_texts_that_people_save() {
        let text = token().to_string();
        let (first, second) = text.split_at(40);
        for saved in [
            format!("\u{feff}duetd join {text}\r\nThank you"),
            format!("{{\"token\":\"{text}\"}}"),
            format!("> {first}\r\n> {second}\u{200b}\n"),
        ] {
            assert_eq!(Token::find(saved.as_bytes()), Ok(token()));
            assert_eq!(Token::find(&Vec::from_iter(saved.encode_utf16().flat_map(u16::to_le_bytes))), Ok(token()));
        }
    }

    #[test]
    fn each_cut_and_each_changed_character_is_noticed() {
        let text = token().to_string().into_bytes();
        for at in PREFIX.len()..text.len() {
            let mut changed = text.clone();
            changed[at] = if text[at] == b'A' { b'B' } else { b'A' };
            assert_eq!(Token::find(&changed), Err(InvalidToken::Damaged));
            assert_eq!(Token::find(&text[..at]), Err(InvalidToken::Damaged));
        }
        assert_eq!(Token::find(b"TOKEN"), Err(InvalidToken::Missing));
    }

    #[test]
    fn a_log_would_not_show_the_secret() {
        assert!(!format!("{:?}", token()).contains("99"));
    }
}
