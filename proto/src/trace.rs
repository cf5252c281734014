//! The explanation of a slow request: its place in the caller's trace, and its time in each stage.

use std::{fmt, str::FromStr, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{Error, NamespaceName, tagged::tagged};

/// The value of the header `traceparent` (W3C Trace Context). It connects a request with the trace of its caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    trace: [u8; 16],
    span: [u8; 8],
    flags: u8,
}

impl TraceParent {
    /// The name of the header in HTTP and gRPC.
    pub const HEADER: &str = "traceparent";

    /// Reads the value of that header. A malformed one must not fail its request, so there is no error.
    pub fn from_header(value: impl AsRef<[u8]>) -> Option<TraceParent> {
        str::from_utf8(value.as_ref()).ok()?.parse().ok()
    }
}

impl FromStr for TraceParent {
    type Err = Error;

    fn from_str(text: &str) -> Result<TraceParent, Error> {
        let why = "a traceparent has 2, 32, 16 and 2 hexadecimal digits, with hyphens between them";
        parse(text.trim()).ok_or_else(|| Error::InvalidRequest { why: why.into() })
    }
}

fn parse(text: &str) -> Option<TraceParent> {
    let mut parts = text.split('-');
    let mut number = |digits: usize| {
        let part = parts.next().filter(|part| part.len() == digits && !part.starts_with('+'))?;
        u128::from_str_radix(part, 16).ok()
    };
    let version = number(2).filter(|version| *version != 0xff)?;
    let trace = number(32).filter(|id| *id != 0)?.to_be_bytes();
    let span = (number(16).filter(|id| *id != 0)? as u64).to_be_bytes();
    let flags = number(2)? as u8;

    // Only later versions may have more parts.
    (version > 0 || parts.next().is_none()).then_some(TraceParent { trace, span, flags })
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let trace = u128::from_be_bytes(self.trace);
        let span = u64::from_be_bytes(self.span);
        write!(f, "00-{trace:032x}-{span:016x}-{:02x}", self.flags)
    }
}

/// A part of the way of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Permissions, the namespace's turn, and the limits for its writes.
    Gate,
    /// The way to another member and back, with retries.
    Forwarder,
    /// The queue of the engine, the wait for a leader, and applying the write.
    Log,
    /// The write and the sync on the member that runs the request.
    Disk,
    /// The wait for the other replicas.
    Replicas,
    /// The rest, such as reading, or the wait for a switch.
    Other,
}

impl Stage {
    /// All stages, in the order of the way.
    pub const ALL: [Stage; 6] =
        [Stage::Gate, Stage::Forwarder, Stage::Log, Stage::Disk, Stage::Replicas, Stage::Other];

    /// Returns the name in logs, metrics and JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Stage::Gate => "gate",
            Stage::Forwarder => "forwarder",
            Stage::Log => "log",
            Stage::Disk => "disk",
            Stage::Replicas => "replicas",
            Stage::Other => "other",
        }
    }
}

/// The microseconds that a request has spent in each [`Stage`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StageTimes([u32; Stage::ALL.len()]);

impl StageTimes {
    /// Returns these times with more in one stage.
    #[must_use]
    pub fn with(mut self, stage: Stage, time: Duration) -> StageTimes {
        let micros = &mut self.0[stage as usize];
        *micros = micros.saturating_add(time.as_micros().try_into().unwrap_or(u32::MAX));
        self
    }

    /// Returns the sums of both times.
    #[must_use]
    pub fn plus(self, other: StageTimes) -> StageTimes {
        StageTimes(std::array::from_fn(|stage| self.0[stage].saturating_add(other.0[stage])))
    }

    /// Returns the time in one stage.
    #[must_use]
    pub fn of(&self, stage: Stage) -> Duration {
        Duration::from_micros(self.0[stage as usize].into())
    }

    /// Returns the time in all stages.
    #[must_use]
    pub fn total(&self) -> Duration {
        Duration::from_micros(self.0.iter().copied().map(u64::from).sum())
    }

    /// Returns the stage with the most time.
    #[must_use]
    pub fn longest(&self) -> Stage {
        Stage::ALL.into_iter().max_by_key(|stage| self.of(*stage)).unwrap_or(Stage::Other)
    }
}

tagged! {
    /// A request that took longer than a node's threshold. It has neither keys nor values.
    pub struct SlowRequest {
        /// The namespace.
        optional 1 => namespace: NamespaceName = NamespaceName::system(),
        /// The operation, as the audit log names it.
        optional 2 => action: String,
        /// `ok`, or the code of the error.
        optional 3 => outcome: String,
        /// The end of the request, in milliseconds since 1970.
        optional 4 => time_ms: u64,
        /// The time in each stage.
        optional 5 => stages: StageTimes,
        /// The caller's trace.
        optional 6 => traceparent: Option<TraceParent>,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PARENT: &str = "00-0a0b0c0d0e0f00010203040506070809-00000000000000ff-01";

    #[test]
    fn a_traceparent_has_one_form_however_it_is_spelled() {
        let later_version = PARENT.replacen("00", "01", 1) + "-more";
        for text in [PARENT, &PARENT.to_uppercase(), &format!(" {PARENT}\t"), &later_version] {
            assert_eq!(text.parse::<TraceParent>().unwrap().to_string(), PARENT);
        }
    }

    #[test]
    fn other_text_is_no_traceparent() {
        for (part, wrong) in [("00-", "ff-"), ("ff", "00"), ("-0a", "-+a"), ("0b", "é"), ("-01", ""), ("-01", "-01-")]
        {
            assert!(PARENT.replacen(part, wrong, 1).parse::<TraceParent>().is_err(), "{wrong}");
        }
    }
}
