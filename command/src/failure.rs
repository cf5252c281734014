//! Exit codes, and the message or JSON document of a failure.

use std::{fmt, io, process::ExitCode};

use duet_client::{Age, ClientError};
use duet_proto::{Class, Error, RightsFault};
use serde::Serialize;

use crate::reading::Aged;

/// Exit codes: a contract with scripts (`docs/command-line.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// Done.
    Done,
    /// Failed for a reason that has no code of its own.
    Failed,
    /// The command line is wrong. Nothing was tried.
    Usage,
    /// No node answered.
    Unreachable,
    /// A key, namespace or node does not exist, or a comparison failed.
    NotFound,
    /// There is no quorum, or the cluster has a problem.
    Unhealthy,
    /// The command timed out, or its outcome is unknown.
    Unknown,
    /// The exit code of another program, which `duet lock` has run.
    Of(u8),
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> ExitCode {
        ExitCode::from(exit.code())
    }
}

impl Exit {
    fn code(self) -> u8 {
        match self {
            Exit::Done => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::Unreachable => 3,
            Exit::NotFound => 4,
            Exit::Unhealthy => 5,
            Exit::Unknown => 6,
            Exit::Of(code) => code,
        }
    }

    /// The exit code for an error of a node.
    #[must_use]
    pub fn of(error: &Error) -> Exit {
        match error {
            Error::CompareFailed { .. } | Error::NamespaceNotFound { .. } | Error::NodeNotFound { .. } => {
                Exit::NotFound
            }
            Error::Rights(RightsFault::UserExists(_) | RightsFault::RoleExists(_)) => Exit::Failed,
            Error::Rights(_) => Exit::NotFound,
            Error::NoQuorum { .. } | Error::DiskFull { .. } | Error::ClockSkew(_) | Error::Corrupt { .. } => {
                Exit::Unhealthy
            }
            Error::TimedOut { .. } | Error::OutcomeUnknown { .. } | Error::NotEnoughCopies { .. } => Exit::Unknown,
            Error::Unavailable { .. } => Exit::Unreachable,
            Error::InvalidName(_) => Exit::Usage,
            _ => Exit::Failed,
        }
    }
}

/// The reason why a command failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub exit: Exit,
    /// A short name for scripts, stable across versions.
    pub code: &'static str,
    /// The message for people.
    pub message: String,
    /// The class of an error from a node or the client library.
    pub class: Option<Class>,
    /// The age of the data in which a read has found nothing.
    pub age: Age,
}

/// The JSON document of a failure.
#[derive(Serialize)]
struct Document<'a> {
    error: Detail<'a>,
}

#[derive(Serialize)]
struct Detail<'a> {
    code: &'a str,
    message: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    class: Option<Class>,
    exit: u8,
}

impl Failure {
    /// A failure of this process or its machine.
    pub fn failed(message: impl Into<String>) -> Failure {
        Failure { exit: Exit::Failed, code: "failed", message: message.into(), class: None, age: Age::Current }
    }

    /// The command line is wrong.
    pub fn usage(message: impl Into<String>) -> Failure {
        Failure { exit: Exit::Usage, code: "usage", message: message.into(), class: None, age: Age::Current }
    }

    /// The object of the command does not exist.
    pub fn not_found(message: impl Into<String>) -> Failure {
        Failure { exit: Exit::NotFound, code: "not_found", message: message.into(), class: None, age: Age::Current }
    }

    /// The command has written its result, but that may lack acknowledged changes.
    pub fn incomplete(message: impl Into<String>) -> Failure {
        Failure { exit: Exit::Unhealthy, code: "incomplete", ..Failure::failed(message) }
    }

    /// Puts the failed action in front of the message.
    #[must_use]
    pub fn context(mut self, doing: impl fmt::Display) -> Failure {
        self.message = format!("{doing}: {}", self.message);
        self
    }

    /// The JSON document for standard output.
    #[must_use]
    pub fn document(&self) -> String {
        let Failure { exit, code, message, class, age } = self;
        let document = Document { error: Detail { code, message, class: *class, exit: exit.code() } };
        serde_json::to_string(&Aged::new(document, *age))
            .unwrap_or_else(|e| format!("{{\"error\":{{\"message\":\"{e}\"}}}}"))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl std::error::Error for Failure {}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        Failure {
            exit: Exit::of(&error),
            code: error.code(),
            class: Some(error.class()),
            message: error.to_string(),
            age: Age::Current,
        }
    }
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Failure {
        let exit = match &error {
            ClientError::Cluster(error) => return error.clone().into(),
            ClientError::Unreachable { .. } => Exit::Unreachable,
            ClientError::TimedOut { .. } => Exit::Unknown,
            ClientError::Configuration { .. } => Exit::Usage,
            _ => Exit::Failed,
        };
        Failure {
            exit,
            code: error.code(),
            class: Some(error.class()),
            message: error.to_string(),
            age: Age::Current,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::failed(error.to_string())
    }
}

impl From<duet_report::text::InvalidEscape> for Failure {
    fn from(error: duet_report::text::InvalidEscape) -> Failure {
        Failure::usage(error.to_string())
    }
}

/// Keeps the failure that a command ends with: the first one, unless only a later one leaves an
/// outcome unknown.
pub fn keep_worst(end: &mut Option<Result<(), Failure>>, failure: Failure) {
    let tells = |known: &Failure| known.exit == Exit::Unknown || failure.exit != Exit::Unknown;
    if !matches!(end, Some(Err(known)) if tells(known)) {
        *end = Some(Err(failure));
    }
}

/// Names the file that an I/O error is about.
pub fn about<'a>(path: &'a std::path::Path) -> impl Fn(io::Error) -> Failure + 'a {
    move |error| Failure::failed(format!("{}: {error}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_the_contract() {
        let codes = [
            (Error::CompareFailed { found: None }, 4),
            (Error::NamespaceNotFound { name: "a".parse().unwrap() }, 4),
            (Error::NoQuorum { namespace: "a".parse().unwrap(), seen: Default::default() }, 5),
            (Error::OutcomeUnknown { why: String::new() }, 6),
            (Error::TimedOut { after_ms: 1, why: String::new() }, 6),
            (Error::InvalidRequest { why: String::new() }, 1),
        ];
        for (error, code) in codes {
            assert_eq!(Exit::of(&error).code(), code, "{error}");
        }
    }

    #[test]
    fn a_failure_is_one_document() {
        let failure = Failure::from(Error::OutcomeUnknown { why: "\"so\"".into() });
        let document: serde_json::Value = serde_json::from_str(&failure.document()).unwrap();
        assert_eq!(document["error"]["code"], "outcome_unknown");
        assert_eq!(document["error"]["class"], "unknown");
        assert_eq!(document["error"]["exit"], 6);
    }
}
