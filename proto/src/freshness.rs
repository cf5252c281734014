//! The guarantees that a single request chooses, and the age of an answer. `specs/freshness.md` has the rules.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::readable::{parse_span, quoted, span};

/// How fresh the answer to a read must be. Each level has a meaning in both modes, so a switch breaks no reader.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Freshness {
    /// Linearizable in a strong namespace. In an eventual one, the read sees all that its session has seen.
    #[default]
    Default,
    /// The read sees every write that was acknowledged before it began. An eventual namespace needs
    /// `members − copies + 1` members for that.
    Quorum,
    /// Like `Quorum`. But if too few members answer, the read returns the copy of one member, with its [`Age`].
    IfPossible,
    /// The read sees every write that was acknowledged longer ago than this. Any member answers without a message if it
    /// knows that its copy is so fresh. Otherwise the read is like `Quorum`.
    Within(Duration),
}

/// How old an answer may be. A greater value is older.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Age {
    /// The answer has every write that was acknowledged before the request.
    #[default]
    Current,
    /// The answer has every write that was acknowledged longer ago than this.
    AtMost(Duration),
    /// The member cannot tell, for example because it has not heard of another member since its start.
    Unknown,
}

/// The guarantees of one request. All but the default need protocol version 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tuning {
    /// The freshness of a read.
    pub freshness: Freshness,
    /// The members that must sync an eventual write, if the namespace asks for fewer.
    pub copies: u32,
    /// Lets an eventual member decide the condition at the beginning of a batch by its own copy.
    pub compares_locally: bool,
}

impl Age {
    /// Returns the age in whole milliseconds, rounded up. `None` if it is unknown.
    #[must_use]
    pub fn millis(self) -> Option<u64> {
        match self {
            Age::Current => Some(0),
            Age::AtMost(age) => Some(u64::try_from(age.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX)),
            Age::Unknown => None,
        }
    }
}

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.millis()) {
            (Age::Current, _) => f.write_str("current"),
            (_, Some(ms)) => write!(f, "at most {} old", span(ms)),
            (_, None) => f.write_str("of unknown age"),
        }
    }
}

/// Reads `default`, `quorum`, `if-possible`, or a time such as `2s`.
impl FromStr for Freshness {
    type Err = String;

    fn from_str(text: &str) -> Result<Freshness, String> {
        match text.trim().to_lowercase().replace('_', "-").as_str() {
            "default" => Ok(Freshness::Default),
            "quorum" => Ok(Freshness::Quorum),
            "if-possible" => Ok(Freshness::IfPossible),
            time => parse_span(time).map(Freshness::Within).map_err(|_| {
                format!(
                    "{} is no freshness; use default, quorum, if-possible, or a time such as 2s",
                    quoted(text.as_bytes())
                )
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{DataRequest, Meta, NamespaceName, Op, Request, Token, frame};

    #[test]
    fn levels_are_read_in_any_spelling() {
        assert_eq!("If_Possible".parse(), Ok(Freshness::IfPossible));
        assert_eq!("250ms".parse(), Ok(Freshness::Within(Duration::from_millis(250))));
        assert!("soon".parse::<Freshness>().unwrap_err().contains("quorum"));
    }

    #[test]
    fn only_tuned_requests_and_aged_answers_have_new_bytes() {
        let plain = DataRequest::new(NamespaceName::new("a").unwrap(), Op::Get { key: "k".into() });
        assert_eq!(frame::encode(&plain)[..], *b"\x01a\0\0\x01k\0\0\0");
        let tuned = Request::Data(DataRequest { tuning: Tuning { copies: 2, ..Tuning::default() }, ..plain });
        assert_eq!((tuned.version(), frame::decode(&frame::encode(&tuned))), (4, Ok(tuned)));

        let current = Meta { token: Some(Token::default()), ..Meta::default() };
        assert_eq!(frame::encode(&current)[..], [0, 0, 0, 1, 0, 0]);
        let aged = Meta { age: Age::AtMost(Duration::from_secs(3)), ..current };
        assert_eq!(frame::decode(&frame::encode(&aged)), Ok(aged));
    }
}
