//! The options that many commands have. Their comments are the texts of the help.

#![allow(missing_docs, reason = "clap would show further comments in the help")]

use std::{ffi::OsString, os::unix::ffi::OsStringExt, path::PathBuf, time::Duration};

use bytes::Bytes;
use clap::{Args, ValueEnum};
use duet_proto::{Freshness, NodeId, readable::parse_span};
use duet_report::text::unescape;

use crate::{contexts::ContextName, moment::Moment};

/// The options for the connection and the output.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Cluster")]
pub struct Globals {
    /// Use the addresses and certificates of this context [default: the one from `duet context use`]
    #[arg(long, global = true, env = "DUET_CONTEXT", value_name = "NAME")]
    pub context: Option<ContextName>,
    /// Addresses of one or more nodes, separated by commas; the client finds the others itself
    #[arg(long, global = true, env = "DUET_ENDPOINTS", value_delimiter = ',', value_name = "HOST:PORT")]
    pub endpoints: Vec<String>,
    /// Certificate of the cluster's authority (PEM file)
    #[arg(long, global = true, env = "DUET_CACERT", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Certificate of this client (PEM file)
    #[arg(long, global = true, env = "DUET_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of the client's certificate (PEM file)
    #[arg(long = "key", global = true, env = "DUET_KEY", value_name = "FILE")]
    pub private_key: Option<PathBuf>,
    /// Time limit for one request, such as 500ms, 5s or 2m
    #[arg(long, global = true, env = "DUET_TIMEOUT", default_value = "5s", value_parser = parse_span, value_name = "TIME")]
    pub timeout: Duration,
    /// Read an eventual namespace from any replica at once, even if it lacks this command's own
    /// writes
    #[arg(long, global = true, env = "DUET_NO_SESSION", value_parser = clap::builder::FalseyValueParser::new())]
    pub no_session: bool,
    /// Let reads of eventual namespaces see what earlier commands with this file wrote and read
    #[arg(long, global = true, env = "DUET_SESSION", value_name = "FILE")]
    pub session: Option<PathBuf>,
    /// Zone of this client; eventual requests and local reads prefer replicas there
    #[arg(long, global = true, env = "DUET_ZONE", value_name = "ZONE")]
    pub zone: Option<String>,
    /// Talk only to these nodes, as a client at a cut-off site does; ids separated by commas
    #[arg(long, global = true, env = "DUET_ONLY_NODES", value_delimiter = ',', value_name = "ID")]
    pub only_nodes: Vec<NodeId>,
    /// Output format
    #[arg(short, long, global = true, env = "DUET_OUTPUT", default_value = "table", value_name = "FORMAT")]
    pub output: Output,
    /// The same as --output json
    #[arg(long, global = true)]
    pub json: bool,
}

/// The form of the answer on standard output.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Output {
    /// Text and tables for people
    Table,
    /// One JSON document, also for errors
    Json,
}

/// The spelling of keys and values on the command line.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Escapes {
    /// Decode the escapes \\ \t \n \r and \xNN in keys and values on the command line
    #[arg(short, long)]
    pub escaped: bool,
    /// A value of `-` is an ordinary value, because the arguments contain `--`.
    #[arg(skip)]
    pub literal: bool,
}

impl Escapes {
    /// Converts an argument to bytes.
    ///
    /// # Errors
    /// If an escape is invalid.
    pub fn bytes(self, argument: &OsString) -> Result<Bytes, duet_report::text::InvalidEscape> {
        let bytes = argument.clone().into_vec();
        if self.escaped { unescape(&bytes).map(Bytes::from) } else { Ok(bytes.into()) }
    }
}

/// A range of keys.
#[derive(Clone, Debug, Default, Args)]
pub struct Range {
    /// Select the keys that start with PREFIX
    #[arg(long, conflicts_with_all = ["from", "to"])]
    pub prefix: Option<OsString>,
    /// Start at this key
    #[arg(long, value_name = "KEY")]
    pub from: Option<OsString>,
    /// Stop before this key
    #[arg(long, value_name = "KEY")]
    pub to: Option<OsString>,
    #[command(flatten)]
    pub escapes: Escapes,
}

/// The data that a read sees.
#[derive(Clone, Debug, Default, Args)]
pub struct Reading {
    /// How fresh the answer must be: quorum, if-possible, or its greatest age, such as 2s
    #[arg(long, value_name = "LEVEL", conflicts_with_all = ["local", "at"])]
    pub freshness: Option<Freshness>,
    /// Read from any replica of a strong namespace; the answer may be out of date
    #[arg(long)]
    pub local: bool,
    /// Read the history as of a revision, an age such as 10m, or a time such as 14:05
    #[arg(long, value_name = "MOMENT")]
    pub at: Option<Moment>,
}

/// The replicas that must have a write.
#[derive(Clone, Copy, Debug, Args)]
pub struct Writing {
    /// Wait until so many replicas have the write, if an eventual namespace asks for fewer; 1 overrides auto
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..))]
    pub copies: Option<u32>,
}
