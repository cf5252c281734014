//! Refusals on their way to the audit log. Each source has some entries of its own. After them, its refusals are counted, and
//! written at growing intervals. So a flood neither hides other clients nor pushes older entries out of the log.

use std::{collections::BTreeMap, time::Duration};

use duet_proto::{NamespaceName, audit::AuditEvent};
use tokio::time::Instant;

use crate::rate::{Pace, Rate};

/// The entries of one source.
const PACE: Pace = Pace { period: LONGEST, burst: 20 };
/// The first and the longest interval between two counts of a source.
const SHORTEST: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(600);
/// The number of sources. Further ones share one.
const SOURCES: usize = 256;
/// The namespaces in which the refusals of one user or host are counted apart. Further ones share a count without a name.
const NAMESPACES: usize = 16;

/// The refusals that are not in the catalog yet.
#[derive(Debug, Default)]
pub(crate) struct Refusals {
    /// By the user or the host, the code of the error, and the namespace.
    sources: BTreeMap<(String, String, Option<NamespaceName>), Source>,
    due: Vec<AuditEvent>,
}

#[derive(Debug)]
struct Source {
    rate: Rate,
    /// The first refusal of a flood with its count, and when that is written.
    flood: Option<(AuditEvent, Instant)>,
    interval: Duration,
}

impl Refusals {
    /// Notes a refusal. Returns whether [`Refusals::take`] has news.
    pub(crate) fn add(
        &mut self,
        source: String,
        code: &str,
        namespace: Option<&NamespaceName>,
        event: impl FnOnce() -> AuditEvent,
        now: Instant,
    ) -> bool {
        let mut key = (source, code.to_owned(), namespace.cloned());
        let is_of_source = |other: &&(String, String, _)| (&other.0, &other.1) == (&key.0, &key.1);
        if !self.sources.contains_key(&key) && self.sources.keys().filter(is_of_source).count() >= NAMESPACES {
            key.2 = None;
        }
        if self.sources.len() >= SOURCES && !self.sources.contains_key(&key) {
            key.0 = String::new();
            key.2 = None;
        }
        let namespace = key.2.clone();
        let source =
            self.sources.entry(key).or_insert(Source { rate: Rate::default(), flood: None, interval: SHORTEST });
        match &mut source.flood {
            Some((first, _)) => {
                first.count = first.count.map(|count| count + 1);
                return false;
            }
            // Without a quorum, nothing is taken for a long time.
            None if self.due.len() < SOURCES * PACE.burst as usize && source.rate.take(PACE, now) => {
                self.due.push(event())
            }
            None => source.flood = Some((AuditEvent { count: Some(1), namespace, ..event() }, now + source.interval)),
        }
        true
    }

    /// Returns the entries that are due, and when the next one will be.
    pub(crate) fn take(&mut self, now: Instant) -> (Vec<AuditEvent>, Option<Instant>) {
        self.sources.retain(|_, source| {
            if let Some((counted, _)) = source.flood.take_if(|(_, due)| *due <= now) {
                self.due.push(counted);
                source.interval = LONGEST.min(2 * source.interval);
            }
            source.flood.is_some() || !source.rate.is_rested(now)
        });
        let next = self.sources.values().filter_map(|source| Some(source.flood.as_ref()?.1)).min();
        (std::mem::take(&mut self.due), next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_is_counted_and_hides_no_other_client() {
        let mut refusals = Refusals::default();
        let start = Instant::now();
        let mut written = Vec::new();
        let of = |user: &str| AuditEvent { user: Some(user.into()), ..AuditEvent::default() };
        for second in 0..86_400 {
            let now = start + Duration::from_secs(second);
            (0..10).for_each(|_| _ = refusals.add("loud".into(), "denied", None, || of("loud"), now));
            if second == 50_000 {
                refusals.add("quiet".into(), "denied", None, || of("quiet"), now);
            }
            written.extend(refusals.take(now).0);
        }
        written.extend(refusals.take(start + Duration::from_secs(90_000)).0);
        assert!(written.contains(&of("quiet")) && written.len() < 350, "{} entries", written.len());
        assert_eq!(written.iter().map(|event| event.count.unwrap_or(1)).sum::<u64>(), 864_001);
    }

    #[test]
    fn many_sources_take_limited_room() {
        let mut refusals = Refusals::default();
        let now = Instant::now();
        (0..100_000)
            .for_each(|host: u32| _ = refusals.add(host.to_string(), "denied", None, AuditEvent::default, now));
        let (written, next) = refusals.take(now + SHORTEST);
        assert_eq!((written.len(), next), (SOURCES + 21, None));
        assert_eq!(written.iter().map(|event| event.count.unwrap_or(1)).sum::<u64>(), 100_000);
    }
}
