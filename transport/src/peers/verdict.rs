//! What the peers have said about this node's right to its identity.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use tokio::{sync::SetOnce, time::Instant};

use crate::Refusal;

/// A peer repeats a refusal within this time, unless it has changed its mind.
const DOUBT_TIME: Duration = Duration::from_secs(2);

/// The refusals by peers that concern the node itself.
pub(super) struct Verdict {
    /// Whether a peer knows another process with the identity of this node.
    pub(super) copied: SetOnce<()>,
    /// Whether this node's disk has gone back in time.
    pub(super) behind: SetOnce<()>,
    /// Whether a peer has continued without this node.
    pub(super) lost: SetOnce<()>,
    /// Whether most nodes have gone back in time, and have continued without this node.
    pub(super) outvoted: SetOnce<()>,
    began: Instant,
    /// The end of the last doubt, in milliseconds since `began`. Each request reads it.
    doubted_until_ms: AtomicU64,
}

impl Verdict {
    pub(super) fn new() -> Verdict {
        let flag = SetOnce::new;
        Verdict {
            copied: flag(),
            behind: flag(),
            lost: flag(),
            outvoted: flag(),
            began: Instant::now(),
            doubted_until_ms: 0.into(),
        }
    }

    /// Notes the reason for which a peer has refused this node.
    pub(super) fn note(&self, refusal: Refusal, is_registered: bool) {
        let for_now = (self.began.elapsed() + DOUBT_TIME).as_millis() as u64;
        let (flag, until_ms) = match refusal {
            Refusal::Lost => (Some(&self.lost), u64::MAX),
            Refusal::Behind => (Some(&self.behind), u64::MAX),
            // A peer that has just started may take the copy for the original.
            Refusal::Copied => (Some(&self.copied), if is_registered { 0 } else { for_now }),
            Refusal::Diverged => (None, for_now),
            _ => return,
        };

        // The node needs some time to stop, and must acknowledge nothing meanwhile.
        self.doubted_until_ms.fetch_max(until_ms, Relaxed);
        if let Some(flag) = flag {
            flag.set(()).ok();
        }
    }

    pub(super) fn is_doubted(&self) -> bool {
        let until_ms = self.doubted_until_ms.load(Relaxed);
        until_ms > 0 && (self.began.elapsed().as_millis() as u64) < until_ms
    }
}
