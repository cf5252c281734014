//! Turns the times in the answer of a node into dates. Stamps stay as they are, because clients send them back.
//!
//! The entries of the audit log and the headers of snapshots have dates from the beginning: they outlive their cluster.

use super::ClockSteps;
use crate::{
    ActionResult, Attributes, Expiry, Item, Listed, NodeReport, Outcome, Response, SwitchInfo, WatchEvent,
    deferred::OutboxPage, enrolment::Enrolments,
};

impl ClockSteps {
    /// Replaces each time in an answer by its date.
    pub fn date_answer(&self, response: &mut Response) {
        if self.is_empty() {
            return;
        }
        match response {
            Response::Data(answer) => self.date_outcome(&mut answer.outcome),
            Response::Switch(info) => self.date_switches(info),
            Response::Report(report) => self.date_report(report),
            Response::Outbox(page) => self.date_outbox(page),
            Response::Tickets(detailed) => self.date_outbox(&mut detailed.page),
            Response::Enrolments(all) => self.date_enrolments(all),
            _ => {}
        }
    }

    fn date_outcome(&self, outcome: &mut Outcome) {
        match outcome {
            Outcome::Batch(batch) => {
                for result in &mut batch.results {
                    if let ActionResult::Read { attributes, .. } = result {
                        attributes.iter_mut().for_each(|(_, known)| self.date_attributes(known));
                    }
                }
            }
            Outcome::Watched(page) => page.events.iter_mut().for_each(|event| self.date_event(event)),
            Outcome::Items(page) => page.items.iter_mut().for_each(|item| self.date_item(item)),
            Outcome::Listed(page) => {
                for line in &mut page.lines {
                    if let Listed::Typed(item) = line {
                        self.date_item(item);
                    }
                }
            }
            Outcome::Leases { leases, .. } => self.date(leases.iter_mut().map(|lease| &mut lease.renewed_ms)),
            Outcome::Conflicts { conflicts, .. } => {
                for conflict in conflicts {
                    self.date([&mut conflict.found_ms]);
                    self.date(&mut conflict.loser.deadline_ms);
                    self.date(&mut conflict.winner.deadline_ms);
                }
            }
            Outcome::Value(_)
            | Outcome::Page { .. }
            | Outcome::Written(_)
            | Outcome::Transaction(_)
            | Outcome::Lease { .. }
            | Outcome::Deferred(_)
            | Outcome::Fresh(_) => {}
        }
    }

    fn date_event(&self, event: &mut WatchEvent) {
        match event {
            WatchEvent::Changed(change) => {
                self.date_attributes(&mut change.attributes);
                self.date_attributes(&mut change.previous_attributes);
            }
            WatchEvent::PresentItem(item) => self.date_item(item),
            WatchEvent::Present(_) | WatchEvent::ElementChanged(_) | WatchEvent::Cleared(_) => {}
        }
    }

    fn date_item(&self, item: &mut Item) {
        self.date(&mut item.deadline_ms);
    }

    fn date_attributes(&self, attributes: &mut Attributes) {
        if let Some(Expiry::At(at_ms) | Expiry::Renewable { at_ms, .. }) = &mut attributes.expiry {
            self.date([at_ms]);
        }
    }

    fn date_switches(&self, info: &mut SwitchInfo) {
        self.date(info.progress.as_mut().map(|progress| &mut progress.asked_ms));
        for past in &mut info.history {
            // Readers subtract these times from each other, so all move by the same offset.
            let offset_ms = self.date_of(past.asked_ms).wrapping_sub(past.asked_ms);
            for time_ms in [&mut past.asked_ms, &mut past.sealed_ms, &mut past.ended_ms] {
                if *time_ms > 0 {
                    *time_ms = time_ms.wrapping_add(offset_ms);
                }
            }
        }
    }

    fn date_report(&self, report: &mut NodeReport) {
        self.date(&mut report.cut_off_since_ms);
        self.date(report.outboxes.iter_mut().filter_map(|outbox| outbox.oldest_ms.as_mut()));
        self.date(report.slow_requests.iter_mut().map(|request| &mut request.time_ms));
    }

    fn date_outbox(&self, page: &mut OutboxPage) {
        self.date(page.writes.iter_mut().map(|write| &mut write.deferred_ms));
    }

    fn date_enrolments(&self, all: &mut Enrolments) {
        self.date(all.clients.iter_mut().map(|(_, key)| &mut key.since_ms));
        // Readers compare these times with each other, so all move by the present offset.
        let ends = all.invitations.iter_mut().map(|(_, invitation)| &mut invitation.expires_ms);
        for time_ms in ends.chain([&mut all.now_ms]) {
            *time_ms = time_ms.saturating_add_signed(self.last().offset_ms);
        }
    }

    fn date<'a>(&self, times: impl IntoIterator<Item = &'a mut u64>) {
        for time_ms in times {
            *time_ms = self.date_of(*time_ms);
        }
    }
}
