//! `duet site`.

use std::time::Duration;

use clap::Subcommand;
use duet_proto::{
    KeyRange, Pattern,
    readable::parse_lifetime,
    sites::{TUNNEL_SCHEME, check_centre},
};

#[derive(Debug, Subcommand)]
pub(crate) enum Sites {
    /// Print the command with which a machine becomes a site of this cluster
    Invite {
        /// Name of the site, for permissions and the audit log
        name: String,
        /// Let it hold and write a namespace, a pattern with *, or only the keys with a prefix; repeat the option for several
        #[arg(long, value_name = "NAMESPACES[:PREFIX]", value_parser = keys)]
        grant: Vec<Keys>,
        /// The same without writing
        #[arg(long, value_name = "NAMESPACES[:PREFIX]", value_parser = keys)]
        grant_read: Vec<Keys>,
        /// Addresses that the site dials: HOST:PORT for UDP, or wss://HOST:PORT for a tunnel; the port is optional [default: those of the nodes]
        #[arg(long, value_name = "ADDRESS", value_delimiter = ',', value_parser = address)]
        address: Vec<String>,
        /// Time until the invitation expires, up to 365d
        #[arg(long, default_value = "1h", value_name = "TIME", value_parser = parse_lifetime)]
        ttl: Duration,
    },
    /// List the sites with their last contact, backlog, refused writes and version
    List,
    /// End all access of a site at once: its keys, open invitations and grants
    Remove {
        /// Name of the site
        name: String,
    },
}

/// Some keys of some namespaces.
#[derive(Clone, Debug)]
pub(crate) struct Keys {
    pub(crate) namespaces: Pattern,
    pub(crate) range: KeyRange,
}

fn keys(text: &str) -> Result<Keys, String> {
    let (namespaces, range) = match text.split_once(':') {
        // An unset variable of a script must not grant all keys.
        Some((_, "")) => return Err("the prefix is empty; for all keys, leave out the colon".into()),
        Some((namespaces, prefix)) => (namespaces, KeyRange::prefix(prefix.to_owned())),
        None => (text, KeyRange::all()),
    };
    Ok(Keys { namespaces: namespaces.parse::<Pattern>().map_err(|error| error.to_string())?, range })
}

fn address(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('/').to_ascii_lowercase();
    let port = if text.starts_with(TUNNEL_SCHEME) { 443 } else { 7400 };
    let with_port = format!("{text}:{port}");
    match check_centre(&text) {
        Ok(()) => Ok(text),
        Err(_) if check_centre(&with_port).is_ok() => Ok(with_port),
        Err(error) => Err(format!("{error}; expected HOST[:PORT] or wss://HOST[:PORT]")),
    }
}
