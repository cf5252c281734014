//! The commands for permissions, quotas and the audit log.

use std::{ffi::OsString, path::PathBuf};

use clap::{
    ArgGroup, Args, Subcommand,
    builder::{PossibleValuesParser, TypedValueParser},
};
use duet_proto::{NamespaceName, Pattern, Recorded, WhenFull};

use super::Escapes;

#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
#[command(group(ArgGroup::new("what").required(true).args(["to", "role", "closed", "open"])))]
pub(crate) struct Grant {
    #[command(subcommand)]
    pub(crate) other: Option<OfGrants>,
    /// A namespace, or a pattern in which * stands for any characters
    #[arg(required_unless_present_any = ["closed", "open"], value_name = "NAMESPACES")]
    pub(crate) namespaces: Option<Pattern>,
    /// The user: the name in a certificate, or one of `duet user add`
    #[arg(long, value_name = "USER")]
    pub(crate) to: Option<String>,
    /// A role of `duet role add`, instead of a user
    #[arg(long)]
    pub(crate) role: Option<String>,
    #[command(flatten)]
    pub(crate) rights: Rights,
    /// From now on, allow only granted access to the namespace, or to the whole cluster
    #[arg(long, conflicts_with = "Rights")]
    pub(crate) closed: bool,
    /// Let every client read and write again
    #[arg(long, conflicts_with = "Rights")]
    pub(crate) open: bool,
    /// Close even if connected clients lose access
    #[arg(long, short, conflicts_with_all = ["to", "role", "open"])]
    pub(crate) yes: bool,
}

/// Permissions, and their keys.
#[derive(Debug, Args)]
pub(crate) struct Rights {
    /// Reading, comparing and watching
    #[arg(long)]
    pub(crate) read: bool,
    /// Writing and deleting
    #[arg(long)]
    pub(crate) write: bool,
    /// Both, and granting; for all keys, also the namespace's users and its mode
    #[arg(long)]
    pub(crate) admin: bool,
    /// Only the keys that start with PREFIX
    #[arg(long, conflicts_with_all = ["only", "range"])]
    pub(crate) prefix: Option<OsString>,
    /// Only this key
    #[arg(long, value_name = "KEY", conflicts_with = "range")]
    pub(crate) only: Option<OsString>,
    /// Only the keys from START to before END; an empty END means no end
    #[arg(long, num_args = 2, value_names = ["START", "END"], action = clap::ArgAction::Set)]
    pub(crate) range: Vec<OsString>,
    #[command(flatten)]
    pub(crate) escapes: Escapes,
}

#[derive(Debug, Subcommand)]
pub(crate) enum OfGrants {
    /// List users, roles and grants
    List {
        /// Only those with permissions in this namespace
        namespace: Option<NamespaceName>,
    },
    /// The same as duet revoke
    Revoke(Revoke),
    /// The same as duet whoami
    Whoami,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("whose").required(true).args(["from", "role"])))]
pub(crate) struct Revoke {
    /// The namespace or the pattern, as in the grant
    #[arg(value_name = "NAMESPACES")]
    pub(crate) namespaces: Pattern,
    /// The user
    #[arg(long, value_name = "USER")]
    pub(crate) from: Option<String>,
    /// A role, instead of a user
    #[arg(long)]
    pub(crate) role: Option<String>,
    #[command(flatten)]
    pub(crate) rights: Rights,
}

/// A user or a role.
#[derive(Debug, Args)]
pub(crate) struct Named {
    /// The name
    pub(crate) name: String,
    /// The namespace to which it belongs [default: the cluster]
    #[arg(long = "in", value_name = "NAMESPACE")]
    pub(crate) namespace: Option<NamespaceName>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum User {
    /// Create a user without roles
    Add {
        #[command(flatten)]
        user: Named,
        /// Read a password from standard input; without one, a certificate proves the name
        #[arg(long)]
        password: bool,
    },
    /// List the users with their roles
    List(Scope),
    /// Show the permissions that a user has by all its roles, in all namespaces
    Show(Named),
    /// Delete a user and its own grants; without --in, in all namespaces and with its invited keys
    Delete(Named),
    /// Read a new password from standard input; this ends the user's tokens and their watches
    Password {
        #[command(flatten)]
        user: Named,
        /// Remove the password instead
        #[arg(long)]
        none: bool,
    },
    /// Give a role to a user
    Give {
        #[command(flatten)]
        user: Named,
        /// The role
        role: String,
    },
    /// Take a role from a user
    Take {
        #[command(flatten)]
        user: Named,
        /// The role
        role: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum UserRole {
    /// Create a role; duet grant --role gives it permissions
    Add(Named),
    /// List the roles with their users
    List(Scope),
    /// Delete a role, and take it from all users
    Delete(Named),
}

#[derive(Debug, Args)]
pub(crate) struct Scope {
    /// List only those that belong to this namespace
    #[arg(long = "in", value_name = "NAMESPACE")]
    pub(crate) namespace: Option<NamespaceName>,
}

/// A quota, or `None` for `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<u64>);

#[derive(Debug, Args)]
pub(crate) struct Quota {
    /// The namespace
    pub(crate) name: NamespaceName,
    #[command(flatten)]
    pub(crate) limits: Limits,
}

#[derive(Debug, Args)]
#[command(mut_group("Limits", |group| group.requires("pattern")))]
pub(crate) struct DefaultQuota {
    /// Names of namespaces, in which * stands for any characters, such as 'team-a.*'
    #[arg(value_parser = |text: &str| duet_client::Pattern::new(text))]
    pub(crate) pattern: Option<duet_client::Pattern>,
    #[command(flatten)]
    pub(crate) limits: Limits,
}

#[derive(Debug, Args)]
pub(crate) struct Limits {
    /// Size of all keys and values, such as 500MiB or 2GB
    #[arg(long, value_parser = bytes, value_name = "SIZE|off")]
    pub(crate) bytes: Option<Limit>,
    /// Disk space on each replica, with the history and deleted keys
    #[arg(long, value_parser = bytes, value_name = "SIZE|off")]
    pub(crate) disk: Option<Limit>,
    /// Number of keys
    #[arg(long, value_parser = number, value_name = "NUMBER|off")]
    pub(crate) keys: Option<Limit>,
    /// Requests per second, on each node
    #[arg(long, value_parser = number, value_name = "NUMBER|off")]
    pub(crate) requests: Option<Limit>,
    /// Open watches, on each node
    #[arg(long, value_parser = number, value_name = "NUMBER|off")]
    pub(crate) watches: Option<Limit>,
}

#[derive(Debug, Args)]
pub(crate) struct Record {
    /// The namespace
    pub(crate) name: NamespaceName,
    /// The requests to record
    #[arg(value_parser = recorded())]
    pub(crate) requests: Option<Recorded>,
    /// If the files cannot be written: count the lost entries, or refuse the requests [default: as before, at first count]
    #[arg(long, value_parser = when_full())]
    pub(crate) when_full: Option<WhenFull>,
}

#[derive(Debug, Args)]
pub(crate) struct Audit {
    /// Read these files instead of the cluster's log, the oldest first: recorded requests, or the output of -o json
    #[arg(long = "file", value_name = "FILE", num_args = 1..)]
    pub(crate) files: Vec<PathBuf>,
    /// Begin with the entry of this number [default: the last 100 of the cluster, or all of files]
    #[arg(long, value_name = "NUMBER")]
    pub(crate) from: Option<u64>,
    /// Only entries about this namespace; searches the whole log
    #[arg(long)]
    pub(crate) namespace: Option<NamespaceName>,
    /// Only entries of this user; searches the whole log
    #[arg(long)]
    pub(crate) user: Option<String>,
    /// Also show the steps that nodes take by themselves; JSON always has them
    #[arg(long)]
    pub(crate) all: bool,
    /// Wait for further entries until Ctrl-C
    #[arg(long, short)]
    pub(crate) follow: bool,
    /// Check that each entry has the hash of the one before; the exit code is 5 if not
    #[arg(long, conflicts_with_all = ["namespace", "user", "follow"])]
    pub(crate) verify: bool,
}

fn recorded() -> impl TypedValueParser<Value = Recorded> {
    PossibleValuesParser::new(["all", "writes", "off"]).map(|word| match &*word {
        "all" => Recorded::All,
        "writes" => Recorded::Writes,
        _ => Recorded::Off,
    })
}

fn when_full() -> impl TypedValueParser<Value = WhenFull> {
    PossibleValuesParser::new(["count", "refuse"])
        .map(|word| if word == "count" { WhenFull::Count } else { WhenFull::Refuse })
}

fn number(text: &str) -> Result<Limit, String> {
    if text.eq_ignore_ascii_case("off") {
        return Ok(Limit(None));
    }
    text.parse().map(|number| Limit(Some(number))).map_err(|_| "expected a whole number, or off".into())
}

fn bytes(text: &str) -> Result<Limit, String> {
    let (amount, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let unit = unit.trim().to_ascii_lowercase();
    let factor = match unit.strip_suffix('b').unwrap_or(&unit).as_bytes() {
        b"" => return number(amount),
        b"off" if amount.is_empty() => return Ok(Limit(None)),
        [letter, binary @ ..] if matches!(binary, b"" | b"i") => {
            let power = b"kmgt".iter().position(|known| known == letter);
            power.map(|power| f64::powi(if binary.is_empty() { 1000.0 } else { 1024.0 }, power as i32 + 1))
        }
        _ => None,
    };
    let bytes = factor
        .zip(amount.parse::<f64>().ok())
        .map(|(factor, amount)| factor * amount)
        .filter(|bytes| *bytes < u64::MAX as f64);
    bytes
        .map(|bytes| Limit(Some(bytes.round() as u64)))
        .ok_or_else(|| "expected a size such as 4096, 500MiB or 2GB, or off".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_or_binary_units() {
        let read = ["4096", "7B", "2kB", "1.5 MiB", "2gi", "1T"].map(|text| bytes(text).unwrap().0.unwrap());
        assert_eq!(read, [4096, 7, 2000, 3 << 19, 2 << 30, 1_000_000_000_000]);
        assert_eq!(bytes("OFF"), Ok(Limit(None)));
        assert!(["", "1.5", "MiB", "-1", "1x", "1,5GB", "99999999TiB", "1é"].iter().all(|text| bytes(text).is_err()));
    }
}
