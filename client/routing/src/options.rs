//! The options of a client and of single requests.

use std::time::Duration;

use duet_proto::{Consistency, DataRequest, Freshness, NodeId, limits};

use crate::ClientError;

/// The options of a client. Later versions may add fields, so end a list of fields with the
/// default:
///
/// ```
/// use std::time::Duration;
/// use duet_client::Options;
///
/// let options = Options { timeout: Duration::from_secs(2), ..Options::default() };
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The time for one request, including all retries. Default 5 s, at least 1 ms.
    /// `Namespace::timeout` sets another one for some requests.
    pub timeout: Duration,
    /// The time after which the next endpoint is tried as well. Default 250 ms.
    pub dial_patience: Duration,
    /// The time after which another member is asked as well, if that is safe. Default 400 ms.
    pub patience: Duration,
    /// The least time for asking the other members after one has answered `NoQuorum`. A member that shows a sign of life gets
    /// the whole `timeout`. Default 250 ms.
    pub no_quorum_grace: Duration,
    /// The time for which `Client::status` waits for a node. Default 1 s.
    pub status_patience: Duration,
    /// The first pause between two rounds of retries. Each further pause is twice as long, and half
    /// of it is random. Default 10 ms.
    pub backoff_min: Duration,
    /// The longest pause between two rounds of retries. Default 500 ms.
    pub backoff_max: Duration,
    /// The number of requests that may wait for their answers. Further requests wait in the client.
    /// Each further namespace adds a reserve of an eighth, or at most 256, so one without a quorum blocks no other.
    /// Default and maximum: [`limits::IN_FLIGHT`], of which one namespace uses about three quarters.
    pub in_flight: usize,
    /// The size of large writes of one namespace that may wait for their answers, in bytes. Further ones wait in the
    /// client, because many at once can cost a strong namespace its leader. A larger write goes alone.
    /// Default 4 MiB, at least 64 KiB.
    pub write_bytes: usize,
    /// The largest value that this client sends, in bytes. The cluster may have a lower limit.
    /// Default and maximum: [`limits::VALUE_MAX`].
    pub value_bytes: usize,
    /// The options of each request, unless a `Namespace` has others.
    pub call: CallOptions,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            timeout: Duration::from_secs(5),
            dial_patience: Duration::from_millis(250),
            patience: Duration::from_millis(400),
            no_quorum_grace: Duration::from_millis(250),
            status_patience: Duration::from_secs(1),
            backoff_min: Duration::from_millis(10),
            backoff_max: Duration::from_millis(500),
            in_flight: limits::IN_FLIGHT,
            write_bytes: 4 << 20,
            value_bytes: limits::VALUE_MAX,
            call: CallOptions::default(),
        }
    }
}

impl Options {
    /// Checks that all options are within their bounds.
    pub(crate) fn check(&self) -> Result<(), ClientError> {
        let bad = |why: &str| Err(ClientError::Configuration { why: why.into() });
        if self.timeout < Duration::from_millis(1) {
            return bad("the timeout must be at least 1 ms");
        }
        if self.in_flight == 0 || self.in_flight > limits::IN_FLIGHT {
            return bad(&format!("in_flight must be from 1 to {}", limits::IN_FLIGHT));
        }
        if !(64 << 10..=1 << 30).contains(&self.write_bytes) {
            return bad("write_bytes must be from 64 KiB to 1 GiB");
        }
        if self.value_bytes > limits::VALUE_MAX {
            return bad(&format!("value_bytes must be at most {}", limits::VALUE_MAX));
        }
        if self.backoff_min.is_zero() || self.backoff_min > self.backoff_max {
            return bad("backoff_min must be above zero and at most backoff_max");
        }
        Ok(())
    }
}

/// The options of single requests. Each `Namespace` has its own. Later versions
/// may add fields, so end a list of fields with `..CallOptions::default()`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallOptions {
    /// The time for one request. `None` means [`Options::timeout`].
    pub timeout: Option<Duration>,
    /// The consistency of reads in a strong namespace. Default: linearizable.
    pub consistency: Consistency,
    /// Whether the request belongs to the client's session. In an eventual namespace, a session
    /// reads its own writes and never goes back in time, whichever member answers. If no member is
    /// up to date in time, the read ends with `TokenNotCovered`. Without a session, any member
    /// answers at once with its own data. Default: true.
    pub session: bool,
    /// Whether the client retries strong writes. Each has a number then, so that the cluster runs
    /// it once. Without retries, a broken connection ends the write with `OutcomeUnknown`. Default:
    /// true.
    pub exactly_once: bool,
    /// Whether an eventual write may run more than once. If it may, the client sends it again after
    /// its connection breaks, to another member if necessary. The second copy gets a later
    /// timestamp, so it can replace a write that another client has made in between. If it may not,
    /// the write ends with `OutcomeUnknown`. Default: false.
    pub repeatable: bool,
    /// The revision as of which `get` and `scan` read a strong namespace with a history. Default: the
    /// present.
    pub revision: Option<u64>,
    /// The only node that may answer. With [`Consistency::Local`], it answers with its own data.
    /// Default: any member.
    pub node: Option<NodeId>,
    /// How fresh reads must be. Any other level than the default overrides `consistency`.
    pub freshness: Freshness,
    /// The members that must sync an eventual write before its answer, if the namespace asks for fewer. A strong write
    /// always waits for a majority. Default: 0.
    pub copies: u32,
}

impl CallOptions {
    /// Puts the options that a node must know into a request.
    pub(crate) fn apply_to(&self, request: &mut DataRequest) {
        request.consistency = self.consistency;
        let options = &mut request.options;
        if request.op.is_write() {
            options.copies = options.copies.max(self.copies);
        }
        if request.op.has_reads() && request.op.watch().is_none() && self.freshness != Freshness::Default {
            options.freshness = self.freshness;
        }
    }
}

impl Default for CallOptions {
    fn default() -> Self {
        CallOptions {
            timeout: None,
            consistency: Consistency::Linearizable,
            session: true,
            exactly_once: true,
            repeatable: false,
            revision: None,
            node: None,
            freshness: Freshness::Default,
            copies: 0,
        }
    }
}
