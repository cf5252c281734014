//! The commands for counters, sets and maps.

use std::{ffi::OsString, time::Duration};

use clap::{Args, Subcommand};
use duet_command::args::{Reading, Writing};
use duet_proto::NamespaceName;

use super::{Deferring, Escapes, WithDeferred, parse_lifetime};

/// The typed value that a command concerns.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    #[command(flatten)]
    pub(crate) escapes: Escapes,
}

/// The TTL that a write gives its value.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Ends {
    /// Let the whole value expire after this time, such as 90s, 12h or 30d
    #[arg(long, value_parser = parse_lifetime, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// Like --ttl, but keep an expiry that the value has already
    #[arg(long, value_parser = parse_lifetime, value_name = "TIME", conflicts_with = "ttl")]
    pub(crate) window: Option<Duration>,
}

/// An addition to a counter or a field.
#[derive(Debug, Args)]
pub(crate) struct Addition {
    /// Amount to add, which may be negative
    #[arg(default_value_t = 1, allow_negative_numbers = true)]
    pub(crate) amount: i64,
    /// Count the addition once, however often it is repeated with this id within an hour
    #[arg(long)]
    pub(crate) id: Option<String>,
    #[command(flatten)]
    pub(crate) ends: Ends,
    #[command(flatten)]
    pub(crate) deferring: Deferring,
}

#[derive(Debug, Args)]
pub(crate) struct Add {
    #[command(flatten)]
    pub(crate) of: Target,
    #[command(flatten)]
    pub(crate) addition: Addition,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

#[derive(Debug, Args)]
pub(crate) struct Expire {
    #[command(flatten)]
    pub(crate) of: Target,
    /// The TTL of the whole value, such as 90s, 12h or 30d
    #[arg(value_parser = parse_lifetime, required_unless_present = "never")]
    pub(crate) time: Option<Duration>,
    /// Remove the TTL
    #[arg(long, conflicts_with = "time")]
    pub(crate) never: bool,
    #[command(flatten)]
    pub(crate) writing: Writing,
}

/// The commands for sets.
#[derive(Debug, Subcommand)]
pub(crate) enum Set {
    /// Add members
    Add {
        #[command(flatten)]
        of: Target,
        /// The members
        #[arg(required = true, allow_negative_numbers = true)]
        members: Vec<OsString>,
        /// Print how many of the members are new; needs the permission to read
        #[arg(long, conflicts_with = "defer")]
        new: bool,
        #[command(flatten)]
        deferring: Deferring,
        #[command(flatten)]
        ends: Ends,
        #[command(flatten)]
        writing: Writing,
    },
    /// Remove members; a missing member is not an error
    Remove {
        #[command(flatten)]
        of: Target,
        /// The members
        #[arg(required = true, allow_negative_numbers = true)]
        members: Vec<OsString>,
        #[command(flatten)]
        deferring: Deferring,
        #[command(flatten)]
        writing: Writing,
    },
    /// Check for a member; the exit code is 4 if it is missing
    Has {
        #[command(flatten)]
        of: Target,
        /// The member
        #[arg(allow_negative_numbers = true)]
        member: OsString,
        #[command(flatten)]
        with_deferred: WithDeferred,
        #[command(flatten)]
        reading: Reading,
    },
    /// Print the number of members
    Size {
        #[command(flatten)]
        of: Target,
        #[command(flatten)]
        with_deferred: WithDeferred,
        #[command(flatten)]
        reading: Reading,
    },
    /// List the members in order
    List {
        #[command(flatten)]
        of: Target,
        /// Begin after this member
        #[arg(long, value_name = "MEMBER", allow_negative_numbers = true)]
        after: Option<OsString>,
        /// Maximum number of members to print
        #[arg(long, default_value_t = 1000)]
        limit: u64,
        #[command(flatten)]
        with_deferred: WithDeferred,
        #[command(flatten)]
        reading: Reading,
    },
}

/// The commands for maps.
#[derive(Debug, Subcommand)]
pub(crate) enum Map {
    /// Set a field
    Set {
        #[command(flatten)]
        of: Target,
        /// The field
        #[arg(allow_negative_numbers = true)]
        field: OsString,
        /// The value, or `-` to read it from standard input
        #[arg(allow_negative_numbers = true)]
        value: OsString,
        #[command(flatten)]
        deferring: Deferring,
        #[command(flatten)]
        ends: Ends,
        #[command(flatten)]
        writing: Writing,
    },
    /// Add to the number in a field, and print the new one
    Add {
        #[command(flatten)]
        of: Target,
        /// The field
        #[arg(allow_negative_numbers = true)]
        field: OsString,
        #[command(flatten)]
        addition: Addition,
        #[command(flatten)]
        writing: Writing,
    },
    /// Print the number of fields
    Size {
        #[command(flatten)]
        of: Target,
        #[command(flatten)]
        with_deferred: WithDeferred,
        #[command(flatten)]
        reading: Reading,
    },
    /// Remove fields; a missing field is not an error
    Remove {
        #[command(flatten)]
        of: Target,
        /// The fields
        #[arg(required = true, allow_negative_numbers = true)]
        fields: Vec<OsString>,
        #[command(flatten)]
        deferring: Deferring,
        #[command(flatten)]
        writing: Writing,
    },
    /// Print the value of one field, or some or all fields with their values; the exit code is 4 if one is missing
    Get {
        #[command(flatten)]
        of: Target,
        /// The fields [default: all]
        #[arg(allow_negative_numbers = true)]
        fields: Vec<OsString>,
        #[command(flatten)]
        with_deferred: WithDeferred,
        #[command(flatten)]
        reading: Reading,
    },
}

impl Set {
    pub(crate) fn target(&self) -> &Target {
        let (Set::Add { of, .. }
        | Set::Remove { of, .. }
        | Set::Has { of, .. }
        | Set::Size { of, .. }
        | Set::List { of, .. }) = self;
        of
    }
}

impl Map {
    pub(crate) fn target(&self) -> &Target {
        let (Map::Set { of, .. }
        | Map::Add { of, .. }
        | Map::Remove { of, .. }
        | Map::Get { of, .. }
        | Map::Size { of, .. }) = self;
        of
    }
}
