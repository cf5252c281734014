//! The arguments of both commands. Their comments are the texts of the help.

#![allow(missing_docs, reason = "clap would show further comments in the help")]

use std::path::PathBuf;

use clap::{Args, Subcommand};
use duet_proto::NodeId;

const DEFAULT_DIR: &str = ".playground";

#[derive(Clone, Debug, Default, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Playground {
    #[command(subcommand)]
    pub outage: Option<Outage>,
    /// Number of nodes, 1 to 9 [default: 3, or as many as the directory already has]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub nodes: Option<u32>,
    /// Number of sites, up to 9, which may hold and write all namespaces; those in the directory start in any case
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u32).range(..=9))]
    pub sites: u32,
    /// Directory for configuration, certificates, logs and data
    #[arg(long, default_value = DEFAULT_DIR, value_name = "DIR")]
    pub dir: PathBuf,
    /// Let node N listen on PORT + N; 0 selects free ports [default: the ports in the directory,
    /// else the first free ones from 7400]
    #[arg(long, value_name = "PORT")]
    pub base_port: Option<u16>,
    /// Serve etcd clients, too: the namespace `default` answers as an etcd
    #[arg(long)]
    pub etcd: bool,
    /// Connect the nodes of a new playground directly: that is faster, but their links cannot be cut
    #[arg(long)]
    pub direct: bool,
}

#[derive(Clone, Debug, Subcommand)]
pub enum Outage {
    /// Cut the links between some nodes or sites of a running playground and the others
    Cut {
        /// Ids of the nodes and names of the sites on one side, separated by commas
        #[arg(required = true, value_delimiter = ',', value_name = "ID", value_parser = crate::playground::sites::parse)]
        nodes: Vec<NodeId>,
        /// Directory of the playground
        #[arg(long, default_value = DEFAULT_DIR, value_name = "DIR")]
        dir: PathBuf,
    },
    /// Restore all links of a running playground
    Heal {
        /// Directory of the playground
        #[arg(long, default_value = DEFAULT_DIR, value_name = "DIR")]
        dir: PathBuf,
    },
}

#[derive(Clone, Debug, Args)]
pub struct Demo {
    /// File with records of the form KEY;VALUE [default: 30,000 Unicode characters]
    #[arg(long, value_name = "FILE")]
    pub data: Option<PathBuf>,
    /// Directory for the cluster's data [default: a temporary directory that is deleted afterwards]
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}
