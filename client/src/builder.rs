//! The builder of a client, from settings in the program or from environment variables.

use std::{env, ffi::OsString, path::PathBuf, sync::Arc, time::Duration};

use duet_proto::{NodeId, Zone, readable::parse_span};
use duet_routing::{Cluster, ClusterConfig};
use duet_transport::{Limits, Network, Part, Tls};

use crate::{Client, ClientError, LocalNode, Options};

/// Builds a [`Client`].
#[derive(Clone, Debug, Default)]
pub struct Builder {
    config: ClusterConfig,
}

impl Builder {
    /// Takes the settings from environment variables. They are the same as those of the command
    /// `duet`, and `client.env` of a playground has the first four.
    ///
    /// | variable | setting |
    /// | --- | --- |
    /// | `DUET_ENDPOINTS` | addresses of one or more nodes, separated by commas |
    /// | `DUET_CACERT` | the file with the certificate of the cluster's authority |
    /// | `DUET_CERT`, `DUET_KEY` | the files with the client's certificate and private key |
    /// | `DUET_TIMEOUT` | the time for one request, such as `500ms` or `5s`; optional |
    /// | `DUET_ZONE` | the [zone](Builder::zone) of the client; optional |
    /// | `DUET_NO_SESSION` | `1` switches sessions off; optional |
    ///
    /// # Errors
    /// [`ClientError::Configuration`] names the missing variables, or the file that cannot be used.
    pub fn from_env() -> Result<Builder, ClientError> {
        Builder::from_variables(|name| env::var_os(name).filter(|value| !value.is_empty()))
    }

    fn from_variables(variable: impl Fn(&str) -> Option<OsString>) -> Result<Builder, ClientError> {
        let wrong = |why: String| ClientError::Configuration { why };
        let required = ["DUET_ENDPOINTS", "DUET_CACERT", "DUET_CERT", "DUET_KEY"];
        let missing: Vec<_> = required.into_iter().filter(|name| variable(name).is_none()).collect();
        if !missing.is_empty() {
            return Err(wrong(format!(
                "the environment lacks {}. For a playground, load its variables: set -a; . client.env; set +a",
                missing.join(", ")
            )));
        }
        let text = |name: &str| variable(name).map(|value| value.to_string_lossy().into_owned());
        let file = |name: &str| PathBuf::from(variable(name).unwrap_or_default());
        let tls = Tls::load(&file("DUET_CACERT"), &file("DUET_CERT"), &file("DUET_KEY")).map_err(|error| {
            let name = match error.unnamed_file() {
                None => return wrong(error.to_string()),
                Some(Part::Authority) => "DUET_CACERT",
                Some(Part::Key) => "DUET_KEY",
                Some(_) => "DUET_CERT",
            };
            wrong(format!("{name}={}: {error}", file(name).display()))
        })?;
        let endpoints = text("DUET_ENDPOINTS").unwrap_or_default();
        let endpoints = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        let mut builder = Builder::default().endpoints(endpoints).tls(tls);
        if let Some(time) = text("DUET_TIMEOUT") {
            let timeout = parse_span(&time).map_err(|why| wrong(format!("DUET_TIMEOUT: {why}")))?;
            builder = builder.timeout(timeout);
        }
        builder.config.zone = Zone::from_label(&text("DUET_ZONE").unwrap_or_default())
            .map_err(|why| wrong(format!("DUET_ZONE: {why}")))?;
        let no_session = text("DUET_NO_SESSION").unwrap_or_default().to_lowercase();
        Ok(builder.session(["", "0", "n", "no", "f", "false", "off"].contains(&no_session.as_str())))
    }

    /// Sets the addresses of some nodes, each a host name or IP address and a port. One that
    /// answers is enough: the client learns the other nodes from it.
    #[must_use]
    pub fn endpoints(mut self, endpoints: impl IntoIterator<Item = impl Into<String>>) -> Builder {
        self.config.endpoints = endpoints.into_iter().map(Into::into).collect();
        self
    }

    /// Sets the certificates. Every client needs them.
    #[must_use]
    pub fn tls(mut self, tls: Tls) -> Builder {
        self.config.tls = Some(tls);
        self
    }

    /// Sets all options at once.
    #[must_use]
    pub fn options(mut self, options: Options) -> Builder {
        self.config.options = options;
        self
    }

    /// Sets the time for one request, including all retries; see [`Options::timeout`].
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Builder {
        self.config.options.timeout = timeout;
        self
    }

    /// Sets whether the client has a session in eventual namespaces: it then reads its own writes
    /// and never goes back in time. See [`CallOptions::session`](crate::CallOptions::session).
    #[must_use]
    pub fn session(mut self, session: bool) -> Builder {
        self.config.options.call.session = session;
        self
    }

    /// Sets the zone in which the client runs. Eventual requests and local reads then prefer a member in that zone.
    #[must_use]
    pub fn zone(mut self, zone: Zone) -> Builder {
        self.config.zone = Some(zone);
        self
    }

    /// Sets another network than UDP, such as a simulated one.
    #[must_use]
    pub fn network(mut self, network: Arc<dyn Network>) -> Builder {
        self.config.network = network;
        self
    }

    /// Prefers a node in the same process. Such a client needs no endpoints.
    #[must_use]
    pub fn within(mut self, node: NodeId, local: Arc<dyn LocalNode>) -> Builder {
        self.config.local = Some((node, local));
        self
    }

    /// Sets the limits of the transport.
    #[must_use]
    pub fn transport(mut self, limits: Limits) -> Builder {
        self.config.transport = limits;
        self
    }

    /// Sets the seed of all random choices, for simulations. Two clients with the same seed would
    /// share a session, and the cluster would take their writes for retries.
    #[must_use]
    pub fn seed(mut self, seed: u64) -> Builder {
        self.config.seed = Some(seed);
        self
    }

    /// Creates the client without connecting. The first request connects, and reports if no node
    /// can be reached. So a program can start before its cluster does.
    ///
    /// # Errors
    /// [`ClientError::Configuration`] if a setting is missing or wrong.
    pub fn build(self) -> Result<Client, ClientError> {
        Ok(Arc::new(Cluster::new(self.config)?).into())
    }

    /// Creates the client, and connects to the first endpoint that answers. It keeps trying until
    /// the [timeout](Options::timeout).
    ///
    /// # Errors
    /// - [`ClientError::Unreachable`] if no endpoint answers in time,
    /// - [`ClientError::Refused`] if the certificates do not match,
    /// - [`ClientError::Configuration`] if a setting is missing or wrong.
    pub async fn connect(self) -> Result<Client, ClientError> {
        let client = self.build()?;
        client.topology().await?;
        Ok(client)
    }
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeMap, fs};

    use duet_proto::{ClusterName, Role};
    use duet_transport::{CertificateAuthority, Identity, Validity};

    use super::*;

    fn error(variables: &BTreeMap<&str, OsString>) -> String {
        Builder::from_variables(|name| variables.get(name).cloned()).unwrap_err().to_string()
    }

    #[test]
    fn the_variables_of_the_command_make_a_client() {
        let folder = std::env::temp_dir().join(format!("duet-client-env-{}", std::process::id()));
        fs::create_dir_all(&folder).unwrap();
        let cluster = ClusterName::new("c1").unwrap();
        let mut ca = CertificateAuthority::generate(&cluster, Validity::days(1)).unwrap();
        let me = Identity::client(cluster, "shop", Role::Client).unwrap();
        let issued = ca.issue(&me, Validity::days(1), &[]).unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.join(name);
            fs::write(&path, text).unwrap();
            path.into_os_string()
        };
        let mut variables = BTreeMap::from([
            ("DUET_ENDPOINTS", "127.0.0.1:7401, 127.0.0.1:7402".into()),
            ("DUET_CACERT", file("ca.pem", ca.cert())),
        ]);
        let missing = error(&variables);
        assert!(missing.contains("DUET_CERT, DUET_KEY") && missing.contains("client.env"), "{missing}");
        variables.insert("DUET_CERT", file("shop.pem", &issued.cert));
        variables.insert("DUET_KEY", file("other.key", &ca.key()));
        let wrong = error(&variables);
        assert!(wrong.contains("DUET_KEY=") && wrong.contains("other.key"), "{wrong}");
        variables.insert("DUET_KEY", file("shop.key", &issued.key));
        variables.insert("DUET_TIMEOUT", "soon".into());
        assert!(error(&variables).contains("DUET_TIMEOUT"));
        variables.insert("DUET_TIMEOUT", "250ms".into());
        let builder = Builder::from_variables(|name| variables.get(name).cloned()).unwrap();
        assert_eq!(builder.config.endpoints, ["127.0.0.1:7401", "127.0.0.1:7402"]);
        assert_eq!(
            (builder.config.options.timeout, builder.config.options.call.session),
            (Duration::from_millis(250), true)
        );
        builder.build().unwrap();
        variables.insert("DUET_NO_SESSION", "1".into());
        let builder = Builder::from_variables(|name| variables.get(name).cloned()).unwrap();
        assert!(!builder.config.options.call.session);
        fs::remove_dir_all(folder).unwrap();
    }
}
