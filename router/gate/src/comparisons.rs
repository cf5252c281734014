//! The clients that have lately used comparisons in a namespace. A switch to eventual would refuse their requests.

use std::{collections::BTreeMap, net::IpAddr, time::Duration};

use duet_proto::RecentClient;
use tokio::time::Instant;

/// The time for which a client is listed.
const REMEMBERED: Duration = Duration::from_secs(600);
/// The number of clients that are remembered. A new one replaces the oldest.
const CLIENTS: usize = 32;

/// The time of the last comparison of each user and host.
#[derive(Debug, Default)]
pub(crate) struct Comparisons(BTreeMap<(Option<String>, Option<IpAddr>), Instant>);

impl Comparisons {
    pub(crate) fn note(&mut self, user: Option<String>, host: Option<IpAddr>, now: Instant) {
        self.0.insert((user, host), now);
        if self.0.len() > CLIENTS
            && let Some(oldest) = self.0.iter().min_by_key(|(_, at)| **at).map(|(client, _)| client.clone())
        {
            self.0.remove(&oldest);
        }
    }

    pub(crate) fn recent(&self, now: Instant) -> Vec<RecentClient> {
        let recent = self.0.iter().filter(|(_, at)| now.saturating_duration_since(**at) < REMEMBERED);
        recent.map(|((user, host), _)| RecentClient { user: user.clone(), host: *host }).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_latest_clients_are_listed_for_ten_minutes() {
        let mut comparisons = Comparisons::default();
        let begin = Instant::now();
        for second in 0..40 {
            comparisons.note(Some(format!("{second:02}")), None, begin + Duration::from_secs(second));
        }
        let first = |second| comparisons.recent(begin + Duration::from_secs(second)).into_iter().next()?.user;
        assert_eq!([first(40), first(620), first(640)], [Some("08".into()), Some("21".into()), None]);
    }
}
