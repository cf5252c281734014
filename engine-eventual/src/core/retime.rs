//! Changes of the TTL of a plain value (rule 16).
//!
//! The change is a record of its own, with the value that its member has. It ranks right above the version of that value:
//!
//! ```text
//!   node 1   login@1 ── delete@4                  rank (4)      wins
//!   node 2   login@1 ───────────── new TTL@7      rank (1, 7)
//! ```

use bytes::Bytes;
use duet_proto::{Attributes, Error, Lifetime, Record, Stamp, StampWindow, planted_bug};
use duet_store::StoreError;

use super::write::{Writer, expiry_at};

impl Writer<'_, '_> {
    /// Gives the stored value of a key another lifetime. An inner error means that nothing was done.
    pub(super) fn retime(
        &mut self,
        key: Bytes,
        stored: Record,
        lifetime: Lifetime,
        window: StampWindow,
    ) -> Result<Result<Stamp, Error>, StoreError> {
        // Nodes of the last release cannot read the rank.
        let mut is_ranked = self.step.rules().ranks_ttl_changes();
        planted_bug!(self.step.state.config, TtlRewritesValue, is_ranked = false);
        let version = stored.version();
        self.write_record(key, window, |hlc| {
            // The value keeps the revisions of an earlier strong epoch. Holders of locks are recognized by them.
            let attributes = Attributes { expiry: expiry_at(lifetime, hlc), ..stored.body.attributes() };
            let body = stored.body.unranked().with(attributes);
            if is_ranked { body.retiming(version) } else { body }
        })
    }
}
