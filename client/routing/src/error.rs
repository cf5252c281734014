//! The errors of the client.

use std::time::Duration;

use duet_proto::{Class, Error, InvalidName, readable::span};

/// The reason why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// An error of the cluster. The client also reports its own findings like this, such as a key
    /// that is too long, or an outcome that is unknown because the connection broke.
    #[error(transparent)]
    Cluster(#[from] Error),
    /// No node could be reached, and nothing was done.
    #[error("no node can be reached; tried {}", reasons(.tried))]
    Unreachable {
        /// The addresses that were tried, each with the reason of its failure.
        tried: Vec<(String, String)>,
    },
    /// The nodes refused this client, or it refused them, because certificates, clusters or
    /// protocol versions do not match. Nothing was done.
    #[error("the connection was refused by {}", reasons(.tried))]
    Refused {
        /// The addresses that were tried, each with the reason of its failure.
        tried: Vec<(String, String)>,
    },
    /// There was no answer in time, and nothing was done.
    #[error("timed out after {}: {why}", span(.after.as_millis() as u64))]
    TimedOut {
        /// The timeout.
        after: Duration,
        /// The event that did not happen in time.
        why: String,
    },
    /// A setting of the client is missing or wrong.
    #[error("the client is not configured correctly: {why}")]
    Configuration {
        /// The fault.
        why: String,
    },
    /// The answer does not match the request.
    #[error("{from} sent an unexpected answer: {what}")]
    Unexpected {
        /// The node's address.
        from: String,
        /// The beginning of the answer.
        what: String,
    },
    /// A value does not have the form that the caller expects, such as JSON of a type. Nothing was written.
    #[error("the value of the key {key} is not the expected JSON: {why}")]
    InvalidValue {
        /// The key, quoted.
        key: String,
        /// The reason.
        why: String,
    },
}

/// Lists the addresses that were tried, grouped by the reason of their failure.
fn reasons(tried: &[(String, String)]) -> String {
    let mut groups: Vec<(&str, Vec<&str>)> = Vec::new();
    for (address, why) in tried {
        match groups.iter_mut().find(|(known, _)| known == why) {
            Some((_, addresses)) => addresses.push(address),
            None => groups.push((why, vec![address])),
        }
    }
    let groups = groups.into_iter().map(|(why, addresses)| format!("{} ({why})", addresses.join(", ")));
    groups.collect::<Vec<_>>().join("; ")
}

impl ClientError {
    /// Returns the class of the error, which says how to react to it.
    ///
    /// ```no_run
    /// # use duet_client::{Class, ClientError, Namespace};
    /// /// Returns whether the order was saved. `id` is different for each order.
    /// async fn save(orders: &Namespace, id: &str, order: &str) -> Result<bool, ClientError> {
    ///     match orders.put(id, order).await {
    ///         Ok(_) => Ok(true),
    ///         Err(error) if error.class() == Class::Unknown => {
    ///             // The write may have run, or may still run. The value shows whether it has.
    ///             let found = orders.get(id).await?;
    ///             Ok(found.is_some_and(|found| found.value == order))
    ///         }
    ///         Err(error) => Err(error), // nothing was done
    ///     }
    /// }
    /// ```
    #[must_use]
    pub fn class(&self) -> Class {
        match self {
            ClientError::Cluster(error) => error.class(),
            ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => Class::Retry,
            ClientError::Configuration { .. } | ClientError::Refused { .. } | ClientError::InvalidValue { .. } => {
                Class::Caller
            }
            // A write with such an answer may have run.
            ClientError::Unexpected { .. } => Class::Unknown,
        }
    }

    /// Returns a short name for scripts, which is the same in all versions.
    #[must_use]
    pub fn code(&self) -> &'static str {
        match self {
            ClientError::Cluster(error) => error.code(),
            ClientError::Unreachable { .. } => "unreachable",
            ClientError::Refused { .. } => "refused",
            ClientError::TimedOut { .. } => "timed_out",
            ClientError::Configuration { .. } => "configuration",
            ClientError::Unexpected { .. } => "unexpected",
            ClientError::InvalidValue { .. } => "invalid_value",
        }
    }

    /// Returns whether the request needs a feature that the cluster or the node does not have yet.
    #[must_use]
    pub fn needs_upgrade(&self) -> bool {
        matches!(self, ClientError::Cluster(Error::NeedsUpgrade { .. }))
    }

    /// Returns whether this client lacks the right for the request.
    #[must_use]
    pub fn is_denied(&self) -> bool {
        matches!(self, ClientError::Cluster(Error::Denied(_) | Error::Unauthorized { .. }))
    }

    /// Returns the cluster's error, if this is one.
    #[must_use]
    pub fn cluster(&self) -> Option<&Error> {
        if let ClientError::Cluster(error) = self { Some(error) } else { None }
    }
}

impl From<InvalidName> for ClientError {
    fn from(name: InvalidName) -> Self {
        ClientError::Cluster(name.into())
    }
}
