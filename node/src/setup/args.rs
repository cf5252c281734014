//! The options of `duetd init` and `duetd join`.

use std::{
    net::{IpAddr, SocketAddr},
    path::PathBuf,
};

use clap::{Args, Subcommand};
use duet_command::invitation::TokenSource;
use duet_proto::{ClusterName, Zone, check_address, limits, readable::parse_lifetime};

use crate::{
    config::SHORTEST_LIFETIME_S,
    signer::{address_of, host_of},
};

/// The commands that set up a machine.
#[derive(Debug, Subcommand)]
pub enum Setup {
    /// Found a cluster of one node on this machine, and set up `duet` for you
    Init(Init),
    /// Make this machine a node of a cluster, with an invitation of `duet node invite`
    Join(Join),
}

#[derive(Debug, Args)]
pub struct Init {
    /// Make the cluster a site of another one, with an invitation of `duet site invite` [default: ask, or read standard input]
    #[arg(long, value_name = "TOKEN", num_args = 0..=1, default_missing_value = "-", value_parser = TokenSource::argument)]
    pub(super) site: Option<TokenSource>,
    /// Name of the cluster [default: that of the site, or duet]
    #[arg(long, value_name = "NAME")]
    pub(super) cluster: Option<ClusterName>,
    /// Folder with the ca.pem and ca.key of a lost cluster, whose clients shall keep their certificates [default: a new authority]
    #[arg(long, value_name = "DIR", conflicts_with = "cluster")]
    pub(super) authority: Option<PathBuf>,
    /// Lifetime of certificates, from 30s to 365d [default: 90d]
    #[arg(long, value_name = "TIME", value_parser = lifetime)]
    pub(super) certificate_lifetime: Option<u32>,
    #[command(flatten)]
    pub(super) options: Options,
}

#[derive(Debug, Args)]
pub struct Join {
    #[command(flatten)]
    pub(super) token: TokenSource,
    #[command(flatten)]
    pub(super) options: Options,
}

#[derive(Debug, Args)]
pub(super) struct Options {
    /// Name or address at which others reach this machine [default: that of --listen; else for init 127.0.0.1, and for join
    /// the address that the cluster sees]
    #[arg(long, value_name = "HOST[:PORT]", value_parser = advertised)]
    pub(super) advertise: Option<Advertised>,
    /// UDP address to listen on [default: all addresses, with the port of --advertise or 7400]
    #[arg(long, value_name = "IP:PORT", value_parser = socket)]
    pub(super) listen: Option<SocketAddr>,
    /// Rack or data centre of this machine
    #[arg(long, value_name = "NAME", value_parser = zone)]
    pub(super) zone: Option<Zone>,
    /// Serve the HTTP API with TLS, on TCP port 7480
    #[arg(long)]
    pub(super) api: bool,
    /// Serve the HTTP API with TLS at this address
    #[arg(long, value_name = "IP:PORT", value_parser = socket)]
    pub(super) api_listen: Option<SocketAddr>,
    /// Let sites without UDP in at this TCP address
    #[arg(long, value_name = "IP:PORT", value_parser = socket)]
    pub(super) tunnel_listen: Option<SocketAddr>,
    /// Further names or IP addresses for the certificate, such as that of a load balancer
    #[arg(long, value_name = "HOSTS", value_delimiter = ',', value_parser = host)]
    pub(super) hosts: Vec<String>,
    /// Loopback address of /healthz, /readyz and /metrics, or `off` [default: 127.0.0.1:7401]
    #[arg(long, value_name = "IP:PORT")]
    pub(super) http: Option<String>,
    /// Folder for the configuration, the keys and the data [default: /etc/duet for root, else ~/.config/duet]
    #[arg(long, env = "DUETD_DIR", value_name = "DIR")]
    pub(super) dir: Option<PathBuf>,
    /// Folder for the data [default: DIR/data with --dir; else /var/lib/duet for root, or ~/.local/share/duet/data]
    #[arg(long, value_name = "DIR")]
    pub(super) data_dir: Option<PathBuf>,
    /// Only write the files, even if systemd could start the node
    #[arg(long)]
    pub(super) no_start: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Advertised {
    pub(super) host: String,
    pub(super) port: Option<u16>,
}

pub(super) fn advertised(text: &str) -> Result<Advertised, String> {
    let bare = text.trim_matches(['[', ']']);
    let has_port = text.contains(':') && bare.parse::<IpAddr>().is_err();
    let address = if has_port { text.into() } else { address_of(bare, super::PORT) };
    check_address(&address).map_err(|error| error.to_string())?;

    let host = host_of(&address).to_ascii_lowercase();
    let is_name = || host.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    if !host.parse().map_or_else(|_| is_name(), |ip: IpAddr| !ip.is_unspecified()) {
        return Err("expected a host name in ASCII, or an IP address that other machines can reach".into());
    }
    Ok(Advertised { host, port: address.rsplit(':').next().filter(|_| has_port).and_then(|port| port.parse().ok()) })
}

fn host(text: &str) -> Result<String, String> {
    match advertised(text.trim())? {
        Advertised { host, port: None } => Ok(host),
        _ => Err("expected a host without a port".into()),
    }
}

fn socket(text: &str) -> Result<SocketAddr, &'static str> {
    text.parse().ok().filter(|address: &SocketAddr| address.port() > 0).ok_or("expected IP:PORT, as in 10.0.0.1:7400")
}

fn zone(text: &str) -> Result<Zone, String> {
    Zone::from_label(text).map_err(|error| error.to_string())?.ok_or("the name is empty".into())
}

fn lifetime(text: &str) -> Result<u32, String> {
    match parse_lifetime(text)?.as_secs() {
        seconds @ SHORTEST_LIFETIME_S..=limits::ENROLMENT_S => Ok(seconds as u32),
        _ => Err("expected a time from 30s to 365d".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_advertised_address_may_lack_its_port() {
        for (text, host, port) in [
            ("A.example", "a.example", None),
            ("10.0.0.1:99", "10.0.0.1", Some(99)),
            ("fd00::7", "fd00::7", None),
            ("[fd00::7]", "fd00::7", None),
            ("[fd00::7]:99", "fd00::7", Some(99)),
        ] {
            assert_eq!(advertised(text), Ok(Advertised { host: host.into(), port }));
        }
        for wrong in ["", "0.0.0.0", "[::]:7400", "a.example:0", "https://a.example", "ä.example", "a\"b"] {
            assert!(advertised(wrong).is_err(), "{wrong}");
        }
    }
}
