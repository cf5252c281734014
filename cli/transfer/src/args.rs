//! The arguments of these commands. Their comments are the texts of the help.

#![allow(missing_docs, reason = "clap would show further comments in the help")]

use std::{ffi::OsString, num::NonZero, path::PathBuf};

use clap::{Args, Subcommand, ValueEnum};
use duet_command::{
    args::{Escapes, Range},
    moment::Moment,
};
use duet_proto::NamespaceName;
use duet_report::text::unescape;
use serde::{Deserialize, Serialize};

const RECORDS: &str = "A record in JSON lines:  {\"key\":\"order/1\",\"value\":\"two coffees\"}\n\
                       A record in TSV:         order/1<TAB>two coffees\n\
                       A record in CSV:         order/1,two coffees\n\n\
                       A counter in JSON lines: {\"key\":\"visits\",\"counter\":\"5\"}\n\
                       A member of a set:       {\"key\":\"tags\",\"member\":\"red\"}\n\
                       A field of a map:        {\"key\":\"cart\",\"field\":\"tea\",\"field_value\":\"2\"}\n\n\
                       duet also reads exports of Consul, etcdctl, redis-dump and redis-cli in JSON, and all of these \
                       compressed by gzip. It checks the form of the whole file before it writes the first record.";

#[derive(Debug, Args)]
#[command(after_help = RECORDS)]
pub struct Import {
    /// The namespace
    pub namespace: NamespaceName,
    /// The file, or `-` to read standard input
    pub file: PathBuf,
    /// Format of the file [default: known from its name and its contents]
    #[arg(long)]
    pub format: Option<ImportFormat>,
    /// Character between key and value in CSV and TSV files [default: found in the file]
    #[arg(long, value_parser = delimiter, value_name = "CHAR")]
    pub delimiter: Option<u8>,
    /// Columns of key and value in a CSV or TSV file that has more, such as 1,3
    #[arg(long, value_parser = columns, value_name = "KEY,VALUE")]
    pub columns: Option<(usize, usize)>,
    /// Leave out the first row of a CSV or TSV file [default: if it is "key" and "value"]
    #[arg(long)]
    pub heading: bool,
    /// Store the first row, whatever it is
    #[arg(long, conflicts_with = "heading")]
    pub no_heading: bool,
    /// Do not ask, even if the import replaces values
    #[arg(long, short)]
    pub yes: bool,
    /// Store nothing; print the records as JSON lines. Needs no cluster
    #[arg(long, conflicts_with = "state")]
    pub dry_run: bool,
    /// Save the progress in this file, so that running the same command again resumes the import
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Number of records to write at the same time
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(1..=8192))]
    pub concurrency: u32,
}

impl Import {
    /// The import of a file that `duet` wrote or ships.
    pub fn own(namespace: NamespaceName, file: PathBuf, format: ImportFormat, concurrency: u32) -> Import {
        Import {
            namespace,
            file,
            format: Some(format),
            delimiter: None,
            columns: None,
            heading: false,
            no_heading: false,
            yes: true,
            dry_run: false,
            state: None,
            concurrency,
        }
    }
}

#[derive(Debug, Args)]
pub struct Export {
    /// The namespace
    pub namespace: NamespaceName,
    /// The file, or `-` to write to standard output
    pub file: PathBuf,
    /// Format of the file [default: tsv for .tsv, .tab and .txt, csv for .csv, else jsonl; .gz
    /// compresses]
    #[arg(long)]
    pub format: Option<ExportFormat>,
    #[command(flatten)]
    pub range: Range,
    /// Read the history as of a revision, an age such as 10m, or a time such as 14:05
    #[arg(long, value_name = "MOMENT")]
    pub at: Option<Moment>,
    /// Resume an interrupted export after the last complete record in FILE.partial
    #[arg(long)]
    pub resume: bool,
    /// Read from any replica, also without a quorum; records may be out of date
    #[arg(long)]
    pub local: bool,
}

#[derive(Debug, Args)]
pub struct Rewind {
    /// The namespace; it must be strong and have a history
    pub namespace: NamespaceName,
    /// A revision, an age such as 10m, or a time such as 14:05
    #[arg(long, value_name = "MOMENT")]
    pub to: Moment,
    /// Put back only the keys that start with PREFIX
    #[arg(long)]
    pub prefix: Option<OsString>,
    #[command(flatten)]
    pub escapes: Escapes,
    /// Show the changes without making them
    #[arg(long)]
    pub plan: bool,
    /// Keep the changes in this file until all are made [default: a file in ~/.local/state/duet]
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
}

/// The format of the records that an import reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImportFormat {
    /// JSON records, on lines or in a list; also exports of Consul, etcd and Redis
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
    /// Key, tab and value on each line, with escapes such as \t and \n
    Tsv,
    /// Comma-separated values of a spreadsheet or database; also with semicolons or tabs
    Csv,
    /// Settings as NAME=VALUE
    Env,
    /// Settings of Java
    Properties,
}

/// The format of the records that an export writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ExportFormat {
    /// One JSON object on each line
    Jsonl,
    /// Key, tab and value on each line, with escapes such as \t and \n
    Tsv,
    /// Comma-separated values with a heading, for spreadsheets; only for keys and values that are
    /// text
    Csv,
}

#[derive(Debug, Args)]
pub struct Backup {
    /// The directory, which must be empty or not exist yet
    pub dir: PathBuf,
    /// Read from any replica, also without a quorum; records may be out of date
    #[arg(long)]
    pub local: bool,
}

#[derive(Debug, Args)]
pub struct Restore {
    /// The directory of the backup
    pub dir: PathBuf,
    /// Namespaces to restore [default: all]
    pub namespaces: Vec<NamespaceName>,
    /// Number of records to write at the same time
    #[arg(long, default_value_t = 4096, value_parser = clap::value_parser!(u32).range(1..=8192))]
    pub concurrency: u32,
    /// Write into namespaces that already contain data without asking
    #[arg(short, long)]
    pub yes: bool,
}

#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// Write each namespace as of one moment, with its versions, leases, settings and permissions
    Save(SaveSnapshot),
    /// Check that a file is whole, and list its content; this needs no cluster
    Verify {
        /// The snapshot, or - for standard input
        file: PathBuf,
    },
    /// Bring namespaces back as they were saved; each appears only when it is whole
    Restore(RestoreSnapshot),
}

#[derive(Debug, Args)]
pub struct SaveSnapshot {
    /// The file, or - for standard output; with --keep, a directory
    pub file: PathBuf,
    /// The only namespaces to save [default: all]
    pub namespaces: Vec<NamespaceName>,
    /// Also save the earlier values of namespaces with a history
    #[arg(long)]
    pub history: bool,
    /// Take what one replica has, also without a quorum
    #[arg(long)]
    pub local: bool,
    /// Name the file by cluster and time, and then delete all but so many of those
    #[arg(long, value_name = "COUNT", conflicts_with_all = ["namespaces", "local"])]
    pub keep: Option<NonZero<usize>>,
}

#[derive(Debug, Args)]
pub struct RestoreSnapshot {
    /// The snapshot, or - for standard input
    pub file: PathBuf,
    /// The only namespaces to restore [default: all, and the users of the cluster]
    pub namespaces: Vec<NamespaceName>,
    /// Give the one restored namespace this name
    #[arg(long = "as", value_name = "NAME", requires = "namespaces")]
    pub rename: Option<NamespaceName>,
    /// Replace namespaces that exist, and give up their present data
    #[arg(long)]
    pub replace: bool,
    /// Also replace users and roles that exist, which can bring back revoked permissions
    #[arg(long = "replace-permissions")]
    pub replace_rights: bool,
    /// Accept a snapshot from the future; the time of the cluster may jump there, so that keys expire early
    #[arg(long)]
    pub ignore_time: bool,
}

fn delimiter(text: &str) -> Result<u8, String> {
    match unescape(text.as_bytes()).map_err(|e| e.to_string())?[..] {
        [b'\n' | b'\\'] => Err("a newline or a backslash cannot separate key and value".into()),
        [byte] => Ok(byte),
        _ => Err("expected one character of one byte, such as ';' or '\\t'".into()),
    }
}

/// The numbers of two columns, from 0.
fn columns(text: &str) -> Result<(usize, usize), String> {
    let columns: Vec<usize> = text.split(',').filter_map(|number| number.trim().parse().ok()).collect();
    match columns[..] {
        [key @ 1..=64, value @ 1..=64] if key != value && text.split(',').count() == 2 => Ok((key - 1, value - 1)),
        _ => Err("expected the numbers of two columns from 1 to 64, as in 1,3".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_delimiter_is_one_byte() {
        assert_eq!(delimiter("\\t"), Ok(b'\t'));
        assert_eq!(delimiter(";"), Ok(b';'));
        assert!(delimiter("").is_err() && delimiter("ab").is_err() && delimiter("\\n").is_err());
    }

    #[test]
    fn columns_count_from_one() {
        assert_eq!(columns("1,3"), Ok((0, 2)));
        assert_eq!(columns("2, 1"), Ok((1, 0)));
        for bad in ["", "1", "0,1", "1,1", "1,2,3", "a,b", "1,2,x", "1,65"] {
            assert!(columns(bad).is_err(), "{bad}");
        }
    }
}
