//! The definition of the command line: commands, options and their help.

mod bench;
mod conflicts;
mod contexts;
mod deferred;
mod disasters;
pub(crate) mod help;
mod invitations;
mod ns;
mod placement;
pub(crate) mod reference;
mod sites;
mod teams;
mod typed;

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{
    Args, CommandFactory, Parser, Subcommand, ValueHint,
    builder::{PossibleValuesParser, TypedValueParser},
};
use duet_client::WatchCursor;
use duet_command::args::{Escapes, Globals, Range, Reading, Writing};
use duet_demo::args::{Demo, Playground};
use duet_proto::{
    ClusterName, Mode, NamespaceName, NodeId, Retention, Role, Stamp, limits,
    readable::{parse_lifetime, parse_span},
};
use duet_transfer::args::{Backup, Export, Import, Restore, Rewind, Snapshot};
use rustls_pki_types::ServerName;

pub(crate) use self::{
    bench::Bench,
    conflicts::Conflicts,
    contexts::Context,
    deferred::{Deferred, Deferring, WithDeferred},
    disasters::Recover,
    invitations::{Clients, Invitations, InviteNode, Join},
    ns::{Ns, Switch, Verify},
    placement::{Balance, Node, Place},
    sites::{Keys, Sites},
    teams::{
        Audit, DefaultQuota, Grant, Limit, Limits, Named, OfGrants, Quota, Record, Revoke, Rights, User, UserRole,
    },
    typed::{Add, Addition, Ends, Expire, Map, Set, Target},
};

/// Read, write and manage a Duet cluster
#[derive(Debug, Parser)]
#[command(name = "duet", version, long_version = env!("DUET_BUILD"), max_term_width = 100, after_help = EXIT_CODES)]
pub(crate) struct Cli {
    /// Options of every command.
    #[command(flatten)]
    pub(crate) globals: Globals,
    /// The command.
    #[command(subcommand)]
    pub(crate) command: Command,
}

const EXIT_CODES: &str = "Exit codes: 0 done, 1 failed, 2 usage, 3 unreachable, 4 not found or compare failed, \
                          5 unhealthy or no quorum, 6 timed out or outcome unknown.\n\
                          To try Duet out, start a cluster on this machine: `duet playground`.";

const TOP_KEYS: &str = "Keys: q quits; s sorts the namespaces by name, lag, requests, p99, writes or keys; r \
                        reverses the order; / filters by name; arrows, page up and page down scroll.";

/// The definition of the command line, for manual pages and completion scripts.
#[must_use]
pub fn command() -> clap::Command {
    help::with_texts(hinted(Cli::command()), "duet")
}

/// Keeps shells from offering files where no file can stand.
fn hinted(command: clap::Command) -> clap::Command {
    let command = command.mut_args(|argument| match argument.get_value_hint() {
        ValueHint::Unknown if argument.get_action().takes_values() => argument.value_hint(ValueHint::Other),
        _ => argument,
    });
    command.mut_subcommands(hinted)
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Write a value
    Put(Put),
    /// Read a value
    Get(Get),
    /// Delete keys; a missing key is not an error
    Del(Del),
    /// List keys and values in order of the keys
    Scan(Scan),
    /// Add to a counter, and print its new number
    Add(Add),
    /// Change or read a set: add, remove, has, list
    #[command(subcommand)]
    Set(Set),
    /// Change or read a map: set, add, remove, get
    #[command(subcommand)]
    Map(Map),
    /// Set the TTL of a key of any type
    Expire(Expire),
    /// Write a value only if the key is in the expected state, and keep its TTL (strong namespaces)
    Cas(Cas),
    /// Run a transaction from a JSON document (strong namespaces)
    Txn(Txn),
    /// Print the changes of a namespace as they happen
    Watch(Watch),
    /// List or follow the writes that have lost a conflict, or put one back
    Conflicts(Conflicts),
    /// List the deferred writes that wait or were refused; run a refused one again, or dismiss it
    Deferred(Deferred),
    /// Run a command while this machine holds a lock (strong namespaces)
    Lock(Lock),
    /// Write the records of a file into a namespace
    Import(Import),
    /// Write the records of a namespace into a file
    Export(Export),
    /// Put keys back as they were at an earlier moment (namespaces with a history)
    Rewind(Rewind),
    /// Write every namespace into a directory
    Backup(Backup),
    /// Create the namespaces of a backup and import their records
    Restore(Restore),
    /// Save, verify or restore the data and settings of the cluster, in one file
    #[command(subcommand)]
    Snapshot(Snapshot),
    /// Continue without nodes that are lost for good, even if they were the majority
    ///
    /// This gives up the writes that only the lost nodes have. It first shows what may be lost in each namespace. All other nodes must run.
    Recover(Recover),
    /// Manage namespaces: create, list, show, switch, verify, change, delete
    #[command(subcommand)]
    Ns(Ns),
    /// Give permissions to a user or a role, list them, or allow only granted access
    Grant(Box<Grant>),
    /// Take permissions from a user or a role; without --read, --write or --admin, all of them
    Revoke(Revoke),
    /// Show the user of this client, and its permissions
    Whoami,
    /// Manage users: add, list, show, delete, password, give, take
    #[command(subcommand)]
    User(User),
    /// Manage roles: add, list, delete
    #[command(subcommand)]
    Role(UserRole),
    /// Show, follow or verify the audit log: changes of the cluster, and refusals
    Audit(Audit),
    /// Manage the nodes of the cluster: invite, list, add, drain, replace, remove, stoppable
    #[command(subcommand)]
    Node(Node),
    /// Invite, list and remove the sites that hold a part of the data, and work offline
    #[command(subcommand)]
    Site(Sites),
    /// Invite, list and revoke the clients whose certificates renew themselves
    #[command(subcommand)]
    Client(Clients),
    /// List and revoke the invitations for nodes and clients
    #[command(subcommand)]
    Invitation(Invitations),
    /// Use an invitation: create a context, or the files for a service
    Join(Join),
    /// Show, hold or resume the moves of replicas and leaders; the exit code is 5 if some are blocked
    Balance(Balance),
    /// Show the state of all nodes and replicas; the exit code is 5 if there is a problem
    Status(Status),
    /// Show, raise or hold the cluster's feature level, which lets nodes use what a new release
    /// brings
    Upgrade(Upgrade),
    /// Print numbers that are unique in the cluster and rise over time: fencing tokens, ids, the
    /// order of events
    Timestamp(Timestamp),
    /// Watch nodes, namespaces, request rates and problems on a live screen
    Top(Top),
    /// Serve the web console on this machine, with the permissions of this certificate
    Web(Web),
    /// Measure throughput and latency with YCSB and simple workloads
    Bench(Bench),
    /// Create a certificate authority and issue certificates
    #[command(subcommand)]
    Pki(Pki),
    /// Run a cluster on this machine until Ctrl-C
    Playground(Playground),
    /// Run a demonstration: a leader crash, a network partition and mode switches under load
    Demo(Demo),
    /// Save and choose the addresses and certificates of clusters
    #[command(subcommand)]
    Context(Context),
    /// Print the version of this program
    Version,
    /// Print a completion script for a shell
    Completion {
        /// Shell to write the script for
        shell: clap_complete::Shell,
    },
    /// Run the command of `duet lock`, and end it if that is killed
    #[command(hide = true)]
    Guard {
        /// Process id of `duet lock`
        lock: i32,
        /// Milliseconds between SIGTERM and SIGKILL
        grace_ms: u64,
    },
    /// Become duetd, and stop when the playground that started it is gone
    #[command(hide = true)]
    Leashed {
        /// Process id of the playground
        parent: i32,
        /// The command and its arguments
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        command: Vec<OsString>,
    },
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Status {
    /// Show every replica with its term and digest, and the catalog
    #[arg(long, conflicts_with = "brief")]
    pub(crate) all: bool,
    /// Show only the verdict, and what to do
    #[arg(long)]
    pub(crate) brief: bool,
}

/// The options of `duet upgrade`.
#[derive(Debug, Args)]
pub(crate) struct Upgrade {
    /// Let the level rise as soon as every node supports the next one, and wait for it; exit code 5
    /// if a node blocks it
    #[arg(long, conflicts_with = "hold")]
    pub(crate) raise: bool,
    /// Keep the level where it is, so that every node can go back to its earlier build
    #[arg(long)]
    pub(crate) hold: bool,
}

/// The options of `duet timestamp`.
#[derive(Debug, Args)]
pub(crate) struct Timestamp {
    /// How many, up to 1048576
    #[arg(default_value_t = 1, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=i64::from(limits::TIMESTAMPS)))]
    pub(crate) count: u32,
}

impl Command {
    /// Makes `-` an ordinary value instead of standard input.
    pub(crate) fn take_literally(&mut self) {
        if let Command::Put(Put { escapes, .. })
        | Command::Cas(Cas { escapes, .. })
        | Command::Map(Map::Set { of: Target { escapes, .. }, .. }) = self
        {
            escapes.literal = true;
        }
    }

    /// The namespace whose data the command reads or writes.
    #[must_use]
    pub(crate) fn namespace(&self) -> Option<&NamespaceName> {
        Some(match self {
            Command::Put(args) => &args.namespace,
            Command::Get(args) => &args.namespace,
            Command::Del(args) => &args.namespace,
            Command::Scan(args) => &args.namespace,
            Command::Add(Add { of, .. }) | Command::Expire(Expire { of, .. }) => &of.namespace,
            Command::Set(args) => &args.target().namespace,
            Command::Map(args) => &args.target().namespace,
            Command::Cas(args) => &args.namespace,
            Command::Txn(args) => &args.namespace,
            Command::Watch(args) => &args.namespace,
            Command::Conflicts(args) => &args.namespace,
            Command::Deferred(args) => &args.namespace,
            Command::Import(args) => &args.namespace,
            Command::Export(args) => &args.namespace,
            Command::Rewind(args) => &args.namespace,
            _ => return None,
        })
    }
}

#[derive(Debug, Args)]
pub(crate) struct Put {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// The value, or `-` to read it from standard input
    #[arg(allow_negative_numbers = true)]
    pub(crate) value: OsString,
    /// Let the value expire after this time, such as 90s, 12h or 30d
    #[arg(long, value_parser = parse_lifetime, value_name = "TIME")]
    pub(crate) ttl: Option<Duration>,
    /// Set a counter to the value, which must be a whole number
    #[arg(long)]
    pub(crate) counter: bool,
    #[command(flatten)]
    pub(crate) deferring: Deferring,
    #[command(flatten)]
    pub(crate) writing: Writing,
    #[command(flatten)]
    pub(crate) escapes: Escapes,
}

#[derive(Debug, Args)]
pub(crate) struct Watch {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// Select the keys that start with PREFIX
    #[arg(long)]
    pub(crate) prefix: Option<OsString>,
    #[command(flatten)]
    pub(crate) escapes: Escapes,
    /// Begin with the keys that exist
    #[arg(long)]
    pub(crate) snapshot: bool,
    /// Follow the copy of any member, also of one that is cut off
    #[arg(long)]
    pub(crate) local: bool,
    /// Follow one node's copy together with the deferred writes that wait there
    #[arg(long)]
    pub(crate) deferred: bool,
    /// Continue after this cursor, which the events in JSON contain
    #[arg(long, value_name = "CURSOR", conflicts_with = "snapshot")]
    pub(crate) from: Option<WatchCursor>,
    /// Also print an event when the cluster confirms that there was no change, every 20 s
    #[arg(long)]
    pub(crate) progress: bool,
    /// Print the values that were replaced, too (with --output json)
    #[arg(long)]
    pub(crate) previous: bool,
    /// Save the position in this file, so that running the same command again misses no change
    #[arg(long, value_name = "FILE", conflicts_with = "from")]
    pub(crate) state: Option<PathBuf>,
    /// Exit after this many events
    #[arg(long, value_name = "NUMBER")]
    pub(crate) events: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct Lock {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// Name of the lock
    pub(crate) name: String,
    /// Command to run, after `--`; its variable DUET_LOCK_TOKEN rises with each holder [default: hold
    /// the lock until Ctrl-C]
    #[arg(last = true)]
    pub(crate) command: Vec<OsString>,
    /// Wait no longer than this for the lock
    #[arg(long, value_parser = parse_span, value_name = "TIME")]
    pub(crate) wait: Option<Duration>,
    /// Exit at once if the lock is held, with exit code 4
    #[arg(long, conflicts_with = "wait")]
    pub(crate) no_wait: bool,
    /// Time after which the lock is free if this machine fails
    #[arg(long, default_value = "10s", value_parser = parse_span, value_name = "TIME")]
    pub(crate) lease: Duration,
    /// Value that shows others who holds the lock [default: the machine and the process]
    #[arg(long)]
    pub(crate) value: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct Get {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// Print the value without a newline after it, and unchanged also on a terminal
    #[arg(long)]
    pub(crate) raw: bool,
    /// Print the version before the value, for use with `duet cas --expect`
    #[arg(long, conflicts_with = "deferred")]
    pub(crate) version: bool,
    /// Print the type, version, revision and TTL of the key instead of its value
    #[arg(long, conflicts_with_all = ["raw", "version", "at", "deferred"])]
    pub(crate) details: bool,
    #[command(flatten)]
    pub(crate) with_deferred: WithDeferred,
    #[command(flatten)]
    pub(crate) reading: Reading,
    #[command(flatten)]
    pub(crate) escapes: Escapes,
}

#[derive(Debug, Args)]
#[command(override_usage = "duet del [OPTIONS] <NAMESPACE> <KEYS>...\n       \
                            duet del [OPTIONS] <NAMESPACE> --prefix <PREFIX>\n       \
                            duet del [OPTIONS] <NAMESPACE> [--from <KEY>] [--to <KEY>]")]
pub(crate) struct Del {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// The keys
    #[arg(
        required_unless_present_any = ["prefix", "from", "to"],
        conflicts_with_all = ["prefix", "from", "to"],
        allow_negative_numbers = true
    )]
    pub(crate) keys: Vec<OsString>,
    #[command(flatten)]
    pub(crate) range: Range,
    #[command(flatten)]
    pub(crate) writing: Writing,
    #[command(flatten)]
    pub(crate) deferring: Deferring,
    /// Delete nothing; print the keys
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Number of keys to delete at the same time
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=8192))]
    pub(crate) concurrency: u32,
    /// Delete a range without asking
    #[arg(short, long)]
    pub(crate) yes: bool,
}

#[derive(Debug, Args)]
pub(crate) struct Scan {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    #[command(flatten)]
    pub(crate) range: Range,
    /// Maximum number of keys to print
    #[arg(long, default_value_t = 1000)]
    pub(crate) limit: u64,
    /// Print only the keys
    #[arg(long)]
    pub(crate) keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["limit", "reverse"])]
    pub(crate) count: bool,
    /// Begin with the last key
    #[arg(long)]
    pub(crate) reverse: bool,
    #[command(flatten)]
    pub(crate) with_deferred: WithDeferred,
    #[command(flatten)]
    pub(crate) reading: Reading,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("expected").required(true), group = clap::ArgGroup::new("change").required(true))]
#[command(
    override_usage = "duet cas [OPTIONS] <NAMESPACE> <KEY> <VALUE|--delete> <--expect <VERSION>|--absent|--present>"
)]
pub(crate) struct Cas {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// The key
    #[arg(allow_negative_numbers = true)]
    pub(crate) key: OsString,
    /// The new value, or `-` to read it from standard input
    #[arg(group = "change", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Delete the key instead of writing a value
    #[arg(long, group = "change")]
    pub(crate) delete: bool,
    /// Require this version of the value, as printed by `duet get --version`
    #[arg(long, group = "expected", value_name = "VERSION")]
    pub(crate) expect: Option<Stamp>,
    /// Require that the key does not exist
    #[arg(long, group = "expected")]
    pub(crate) absent: bool,
    /// Require that the key exists, with any version
    #[arg(long, group = "expected")]
    pub(crate) present: bool,
    #[command(flatten)]
    pub(crate) deferring: Deferring,
    #[command(flatten)]
    pub(crate) escapes: Escapes,
}

#[derive(Debug, Args)]
pub(crate) struct Txn {
    /// The namespace
    pub(crate) namespace: NamespaceName,
    /// File with a JSON document {"compare":[…],"then":[…],"else":[…],"read":[…]}, or `-` for
    /// standard input
    #[arg(default_value = "-")]
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) deferring: Deferring,
}

#[derive(Debug, Args)]
pub(crate) struct Web {
    /// The TCP port on 127.0.0.1; 0 chooses a free one [default: 7480, or a free one]
    #[arg(long)]
    pub(crate) port: Option<u16>,
}

#[derive(Clone, Copy, Debug, Args)]
#[command(after_help = TOP_KEYS)]
pub(crate) struct Top {
    /// Print the state once and exit; the exit code is 5 if there is a problem
    #[arg(long)]
    pub(crate) once: bool,
    /// Time between updates, such as 500ms or 2s
    #[arg(long, default_value = "2s", value_parser = parse_span, value_name = "TIME")]
    pub(crate) interval: Duration,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Pki {
    /// Create a certificate authority for a cluster: DIR/ca.pem and DIR/ca.key
    Init {
        /// Name of the cluster, such as prod; every certificate contains it
        #[arg(long)]
        cluster: ClusterName,
        /// Directory for the authority's files
        #[arg(long, default_value = "pki", value_name = "DIR")]
        dir: PathBuf,
        /// Days until the authority's certificate expires
        #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Issue a certificate for a node or a client, signed by the authority in DIR
    Issue(Issue),
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("whom").required(true))]
pub(crate) struct Issue {
    /// Directory of the authority's files
    #[arg(long, default_value = "pki", value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Issue a certificate for the node with this id
    #[arg(long, group = "whom", value_name = "ID")]
    pub(crate) node: Option<NodeId>,
    /// Issue a certificate for a client with this name
    #[arg(long, group = "whom", value_name = "NAME")]
    pub(crate) client: Option<String>,
    /// Role of the client: client (reads and writes data) or admin (also manages the cluster)
    #[arg(long, default_value = "client", value_parser = role(), conflicts_with = "node")]
    pub(crate) role: Role,
    /// Host names and IP addresses of the node, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = host, value_name = "HOST", conflicts_with = "client")]
    pub(crate) hosts: Vec<String>,
    /// Days until the certificate expires
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    pub(crate) days: u32,
    /// Write OUT.pem and OUT.key [default: DIR/node-ID or DIR/client-NAME]
    #[arg(long, value_name = "OUT")]
    pub(crate) out: Option<PathBuf>,
    /// Replace the files of an earlier certificate for the same node or client
    #[arg(long)]
    pub(crate) replace: bool,
}

/// How long a namespace keeps earlier values: a time, or a number of revisions. `None` is `off`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct History(pub(crate) Option<Retention>);

fn history(text: &str) -> Result<History, String> {
    if text.parse::<f64>().is_ok_and(|number| number > 0.0) {
        return Err(format!("{text} needs a unit: {text}h for hours, {text}d for days, or {text}rev for revisions"));
    }
    let keep = match text.strip_suffix("rev").unwrap_or(text).parse::<u64>() {
        _ if text == "off" => None,
        Ok(0) => return Err("use `off` for none".into()),
        Ok(revisions) => Some(Retention::Revisions(revisions)),
        Err(_) => Some(Retention::Millis(parse_lifetime(text)?.as_millis() as u64)),
    };
    Ok(History(keep))
}

/// Modes, known to completion.
fn mode() -> impl TypedValueParser<Value = Mode> {
    PossibleValuesParser::new(["strong", "eventual"]).try_map(|mode| mode.parse::<Mode>())
}

/// A setting that is `on` or `off`.
fn on_or_off() -> impl TypedValueParser<Value = bool> {
    PossibleValuesParser::new(["on", "off"]).map(|word| word == "on")
}

/// Roles, known to completion.
fn role() -> impl TypedValueParser<Value = Role> {
    PossibleValuesParser::new(["client", "admin"])
        .map(|role| if role == "admin" { Role::Admin } else { Role::Client })
}

fn host(text: &str) -> Result<String, String> {
    let host = ServerName::try_from(text).map(|_| text.to_owned());
    host.map_err(|_| "expected a host name or an IP address, without a port".to_owned())
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn the_definition_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_lifetime_may_have_days() {
        assert_eq!(parse_lifetime("30d"), Ok(Duration::from_secs(30 * 86_400)));
        assert_eq!(parse_lifetime("90s"), Ok(Duration::from_secs(90)));
        assert!(parse_lifetime("0d").is_err() && parse_lifetime("d").is_err() && parse_lifetime("99999d").is_err());
    }

    #[test]
    fn a_history_is_a_time_or_a_number() {
        assert_eq!(history("off"), Ok(History(None)));
        assert!(history("24").is_err() && history("1.5").is_err() && history("0rev").is_err());
        assert_eq!(history("1000rev"), Ok(History(Some(Retention::Revisions(1000)))));
        assert_eq!(history("10m"), Ok(History(Some(Retention::Millis(600_000)))));
        assert!(history("0").is_err() && history("").is_err() && history("-1").is_err());
    }

    #[test]
    fn completion_offers_files_for_files_only() {
        let command = command();
        let hint = |args: &str, name: &str| {
            let args = command.find_subcommand(args).unwrap();
            args.get_arguments().find(|argument| argument.get_id() == name).unwrap().get_value_hint()
        };
        assert_eq!((hint("import", "file"), hint("import", "concurrency")), (ValueHint::AnyPath, ValueHint::Other));
        assert_eq!(hint("import", "namespace"), ValueHint::Other);
    }

    #[test]
    fn a_host_is_a_name_or_an_address() {
        for good in ["localhost", "db-7.example", "10.0.0.7", "::1"] {
            assert_eq!(host(good).as_deref(), Ok(good));
        }
        for bad in ["", " ", "a b", "-a", "a..b", "https://a", "a:7400", "[::1]"] {
            assert!(host(bad).is_err(), "{bad}");
        }
    }
}
