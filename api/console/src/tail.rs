//! Finds the last keys of a range. The cluster scans only forwards, so the search bisects the range.

use bytes::Bytes;
use duet_proto::KeyRange;

/// The search for a range whose keys fit into one page, and are the last ones.
pub(crate) struct TailSearch {
    /// The range to scan next. The searched range has no keys after it.
    pub(crate) probe: KeyRange,
    /// The first and the last key of the latest full page.
    full: Option<(Bytes, Bytes)>,
}

impl TailSearch {
    pub(crate) fn new(range: KeyRange) -> TailSearch {
        TailSearch { probe: range, full: None }
    }

    /// Takes the first and the last key of the probe's page. Returns whether this page has the last keys.
    pub(crate) fn take(&mut self, page: Option<(Bytes, Bytes)>, is_full: bool) -> bool {
        let is_empty = page.is_none();
        if !is_empty && !is_full {
            return true;
        }
        self.full = page.or(self.full.take());
        let Some((first, last)) = self.full.as_ref().filter(|(_, last)| !is_empty || *last < self.probe.start) else {
            return true;
        };
        if is_empty {
            self.probe.end = Some(self.probe.start.clone());
        }
        let end = self.probe.end.as_deref();
        // An empty probe suggests that the keys share a long beginning. Halving alone takes eight probes for each byte of it.
        let guess = end.filter(|_| is_empty).and_then(|end| after_longer_prefix(first, end));
        let guess = guess.unwrap_or_else(|| middle(first, end));
        self.probe.start = if guess > last && end.is_none_or(|end| *guess < *end) { guess } else { last.clone() };
        false
    }
}

/// Returns the first key after a prefix of `key`. The prefix has a quarter of the bytes that `key` does not share with `end`.
fn after_longer_prefix(key: &Bytes, end: &[u8]) -> Option<Bytes> {
    let shared = key.iter().zip(end).take_while(|(one, other)| one == other).count();
    let length = shared + (key.len() - shared).div_ceil(4);
    KeyRange::prefix(key.slice(..length)).end.filter(|after| **after < *end)
}

/// Returns the mean of two keys, read as fractions in base 256. No end stands for 1.
fn middle(start: &[u8], end: Option<&[u8]>) -> Bytes {
    let digit = |key: &[u8], at: usize| u16::from(key.get(at).copied().unwrap_or(0));
    let mut digits = vec![0; start.len().max(end.map_or(0, <[u8]>::len))];
    let mut carry = 0;
    for (at, place) in digits.iter_mut().enumerate().rev() {
        let sum = digit(start, at) + end.map_or(255, |end| digit(end, at)) + carry;
        *place = sum as u8;
        carry = sum >> 8;
    }
    for place in &mut digits {
        let sum = (carry << 8) | u16::from(*place);
        *place = (sum / 2) as u8;
        carry = sum % 2;
    }
    digits.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks that a search in pages of `size` finds the last of some sorted keys. Returns the number of scans.
    fn scans(keys: &[Bytes], size: usize) -> usize {
        let mut search = TailSearch::new(KeyRange::all());
        for scans in 1..1000 {
            let rest = keys[keys.partition_point(|key| *key < search.probe.start)..].iter();
            let page = Vec::from_iter(rest.take_while(|key| search.probe.contains(key)).take(size).cloned());
            if search.take(page.first().cloned().zip(page.last().cloned()), page.len() == size) {
                assert!(keys.ends_with(&page) && page.last() == keys.last(), "{page:?}");
                return scans;
            }
        }
        panic!("the search does not end");
    }

    #[test]
    fn the_last_of_many_keys_take_few_scans() {
        let keys = Vec::from_iter((0..200_000).map(|at| Bytes::from(format!("event-of-the-shop-2026-{at:08}"))));
        assert!(scans(&keys, 128) < 100, "{}", scans(&keys, 128));
        assert_eq!((scans(&keys[..5], 128), scans(&[], 128)), (1, 1));
    }

    #[test]
    fn keys_without_room_between_them_are_found() {
        for byte in [0, b'a', 255] {
            let keys = Vec::from_iter((1..20).map(|length| Bytes::from(vec![byte; length])));
            (0..keys.len()).for_each(|length| assert!(scans(&keys[..length], 2) > 0));
        }
    }
}
