//! The series of a site's outbox. A number that the centre's mark covers already would make a new write vanish.
//!
//! A disk may have gone back, so each start begins a series of its own. A virtual machine may even resume from an old image of its
//! memory. The centre's mark is then ahead of all that the process has sent.
//!
//! A restore at the centre also ends a series. Its mark thus never passes a write that was refused as `replaced`.

use duet_proto::{planted_bug, sites::Series};

use super::{Outbox, Progress};
use crate::cluster::{Cluster, copies::SiteCopy};

impl Outbox {
    /// Begins a series, unless this start has one for the present namespace of the centre. The caller has the turn.
    pub(super) fn renew_series(&self, cluster: &Cluster, copy: &SiteCopy) {
        let Progress { series, central, .. } = *self.progress.borrow();
        let mut is_replaced = copy.origin().is_ok_and(|origin| Some(origin) != central);
        planted_bug!(cluster, SeriesSpanRestores, is_replaced = false);
        if series.is_none() || is_replaced {
            self.begin_series(cluster);
        }
    }

    /// Gives the next write a number of a new series. The caller has the turn.
    pub(super) fn begin_series(&self, cluster: &Cluster) {
        let held = cluster.copy(&self.rows.name).and_then(|copy| copy.held().ok());
        self.progress.send_modify(|progress| {
            progress.central = held.as_ref().map(|held| held.cursor.namespace);
            let last = Series::of(progress.totals.last.max(held.map_or(0, |held| held.replaced_up_to)));
            planted_bug!(
                cluster,
                SitesKeepTheirSeries,
                if progress.totals.last > 0 && progress.series.is_none() {
                    progress.series = Some(last);
                    progress.sent = u64::MAX;
                    return;
                }
            );
            // Two lives of one process have the same random number.
            let life = progress.series.map_or(0, |_| cluster.clock.now_ms());
            let series = last.after(cluster.config.process.word ^ life);
            progress.totals.last = series.base();
            progress.series = Some(series);
            progress.first_series.get_or_insert(series);
        });
    }

    /// Notes that the writes up to a number leave for the log. Returns the highest number that has ever left this process.
    pub(super) fn note_sent(&self, number: u64) -> u64 {
        self.progress.send_if_modified(|progress| {
            progress.sent = progress.sent.max(number);
            false
        });
        self.progress.borrow().sent
    }

    /// Returns whether another life of this process has raised a mark. The later writes then get a new series.
    pub(super) async fn leave_series_behind(&self, cluster: &Cluster, mark: u64, sent: u64) -> bool {
        let is_own = self.progress.borrow().first_series.is_some_and(|first| Series::of(mark) >= first);
        if !is_own || mark <= sent || cluster.has_planted(crate::Planted::SitesTrustAnyMark) {
            return false;
        }
        let _turn = self.turn.lock().await;
        if self.progress.borrow().series == Some(Series::of(mark)) {
            self.begin_series(cluster);
        }
        true
    }
}
