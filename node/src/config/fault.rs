//! Errors in a configuration, with their lines.

use std::{cmp::Ordering, fmt, io, ops::Range, path::PathBuf};

/// All faults of a configuration, in the order of the file.
#[derive(Debug)]
pub struct ConfigError(Vec<Fault>);

impl ConfigError {
    /// Returns `Ok` if there are no faults.
    pub(super) fn unless_none(mut faults: Vec<Fault>) -> Result<(), ConfigError> {
        if faults.is_empty() {
            return Ok(());
        }
        faults.sort_by(Fault::order);
        Err(ConfigError(faults))
    }

    /// Returns the faults. Each is one line of text.
    #[must_use]
    pub fn faults(&self) -> &[Fault] {
        &self.0
    }
}

impl From<Fault> for ConfigError {
    fn from(fault: Fault) -> ConfigError {
        ConfigError(vec![fault])
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (n, fault) in self.0.iter().enumerate() {
            write!(f, "{}{fault}", if n == 0 { "" } else { "\n" })?;
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}

/// One fault of a configuration.
#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}", .path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: io::Error,
    },
    /// The file is not TOML.
    #[error("{at}: {why}")]
    Syntax {
        /// The place of the error.
        at: Place,
        /// The parser's message.
        why: String,
    },
    /// The file contains an unknown key.
    #[error("{at}: unknown key `{key}`{}", question(.meant.as_deref()))]
    UnknownKey {
        /// The place of the key.
        at: Place,
        /// The key, with its section.
        key: String,
        /// A known key with a similar name.
        meant: Option<String>,
    },
    /// The environment has a variable that begins with `DUETD_` and belongs to no key.
    #[error("unknown variable {name}{}", question(.meant.as_deref()))]
    UnknownVariable {
        /// Its name.
        name: String,
        /// A known variable with a similar name.
        meant: Option<String>,
    },
    /// A value is wrong, or contradicts another one.
    #[error("{origin}: `{key}`: {why}")]
    Value {
        /// The key.
        key: &'static str,
        /// The place where it was set.
        origin: Origin,
        /// The reason.
        why: String,
    },
    /// A key without a default was not set.
    #[error("`{key}` is required: set it in the configuration file, by --{flag} or by {variable}")]
    Missing {
        /// The key.
        key: &'static str,
        /// Its flag.
        flag: String,
        /// Its variable.
        variable: String,
    },
}

fn question(meant: Option<&str>) -> String {
    meant.map(|meant| format!("; did you mean `{meant}`?")).unwrap_or_default()
}

impl Fault {
    fn place(&self) -> Option<(usize, usize)> {
        match self {
            Fault::Syntax { at, .. }
            | Fault::UnknownKey { at, .. }
            | Fault::Value { origin: Origin::File(at), .. } => Some((at.line, at.column)),
            Fault::Read { .. } | Fault::UnknownVariable { .. } | Fault::Value { .. } | Fault::Missing { .. } => None,
        }
    }

    /// Compares two faults by their place in the file. Faults outside the file come last.
    fn order(&self, other: &Fault) -> Ordering {
        match (self.place(), other.place()) {
            (Some(mine), Some(theirs)) => mine.cmp(&theirs),
            (mine, theirs) => theirs.is_some().cmp(&mine.is_some()),
        }
    }
}

/// A place in the file.
#[derive(Clone, Debug)]
pub struct Place {
    path: String,
    line: usize,
    column: usize,
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.path, self.line, self.column)
    }
}

/// The place where a value was set.
#[derive(Clone, Debug)]
pub enum Origin {
    /// The value is the default.
    Default,
    /// The file.
    File(Place),
    /// This environment variable.
    Variable(String),
    /// This flag.
    Flag(String),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(place) => place.fmt(f),
            Origin::Variable(name) => f.write_str(name),
            Origin::Flag(name) => write!(f, "--{name}"),
        }
    }
}

/// The text of the file, which translates spans into lines.
pub(super) struct Source<'a> {
    pub(super) path: String,
    pub(super) text: &'a str,
}

impl Source<'_> {
    /// Returns the line and the column where a span begins. Both count from 1, the column in
    /// characters.
    pub(super) fn place(&self, span: &Range<usize>) -> Place {
        let before = self.text.get(..span.start).unwrap_or(self.text);
        let line = before.rsplit('\n').next().unwrap_or_default();
        Place { path: self.path.clone(), line: before.matches('\n').count() + 1, column: line.chars().count() + 1 }
    }
}
