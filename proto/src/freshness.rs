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

    #[test]
    fn levels_are_read_in_any_spelling() {
        assert_eq!("If_Possible".parse(), Ok(Freshness::IfPossible));
        assert_eq!("250ms".parse(), Ok(Freshness::Within(Duration::from_millis(250))));
        assert!("soon".parse::<Freshness>().unwrap_err().contains("quorum"));
    }
}
