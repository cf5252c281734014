//! The order of keys: where to continue in a range, and keys within longer ones.

use std::borrow::Cow;

use bytes::Bytes;

use crate::{KeyRange, limits, readable::quoted};

/// Returns the first possible key after a key.
#[must_use]
pub fn next_key(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

/// Appends a key to a longer one, so that the longer keys sort by it, whatever follows. A zero byte becomes `00 ff`, and
/// `00 00` ends the key.
pub fn escape(key: &[u8], into: &mut Vec<u8>) {
    for part in key.split_inclusive(|byte| *byte == 0) {
        into.extend_from_slice(part);
        into.extend(part.ends_with(&[0]).then_some(0xff));
    }
    into.extend([0, 0]);
}

/// Returns the key that [`escape`] has written at the beginning of some bytes, and the bytes after it.
#[must_use]
pub fn unescape(mut bytes: &[u8]) -> Option<(Cow<'_, [u8]>, &[u8])> {
    let mut key = Vec::new();
    loop {
        let (part, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == 0)?);
        match rest {
            [0, 0, rest @ ..] if key.is_empty() => return Some((part.into(), rest)),
            [0, 0, rest @ ..] => return Some(([&key, part].concat().into(), rest)),
            [0, 0xff, rest @ ..] => {
                key.extend(part.iter().chain(&[0]));
                bytes = rest;
            }
            _ => return None,
        }
    }
}

impl KeyRange {
    /// Describes the keys for a message.
    #[must_use]
    pub fn describe(&self) -> String {
        let start = quoted(&self.start);
        match &self.end {
            None if self.start[..] <= [0][..] => "all keys".into(),
            _ if self.only_key().is_some() => format!("the key {start}"),
            _ if *self == KeyRange::prefix(self.start.clone()) => format!("the keys that begin with {start}"),
            None => format!("the keys from {start} on"),
            Some(end) => format!("the keys from {start} to before {}", quoted(end)),
        }
    }

    /// Returns whether the range has all keys of another one.
    #[must_use]
    pub fn includes(&self, other: &KeyRange) -> bool {
        let ends_later = |end| other.end.as_ref().is_some_and(|other| other <= end);
        self.start <= other.start && self.end.as_ref().is_none_or(ends_later)
    }

    /// Returns the keys of the range that follow `key`. `None` if there cannot be any.
    #[must_use]
    pub fn after(&self, key: &[u8]) -> Option<KeyRange> {
        // No key is longer than one of the greatest length, so the next one does not begin with it.
        let next = if key.len() < limits::KEY_MAX {
            next_key(key)
        } else {
            KeyRange::prefix(Bytes::copy_from_slice(key)).end?
        };
        self.starting_at(next)
    }

    /// Returns the keys of the range from `key` on. `None` if there cannot be any.
    #[must_use]
    pub fn starting_at(&self, key: Bytes) -> Option<KeyRange> {
        let rest = KeyRange { start: key.max(self.start.clone()), end: self.end.clone() };
        rest.end.as_ref().is_none_or(|end| rest.start < *end).then_some(rest)
    }

    /// Returns the keys of the range that precede `key`. `None` if there cannot be any.
    #[must_use]
    pub fn before(&self, key: &Bytes) -> Option<KeyRange> {
        let end = self.end.as_ref().map_or(key, |end| end.min(key));
        (self.start < *end).then(|| KeyRange { start: self.start.clone(), end: Some(end.clone()) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_continues_after_each_key() {
        let range = KeyRange { start: "b".into(), end: Some("d".into()) };
        assert_eq!(range.after(b"a"), Some(range.clone()));
        let rest = range.after(b"c").unwrap();
        assert!(!rest.contains(b"c") && rest.contains(b"c\0") && rest.validate().is_ok());
        assert_eq!(range.after(b"d"), None);
        assert_eq!(KeyRange::key("c").after(b"c"), None);
    }

    #[test]
    fn a_longest_key_has_a_next_one_that_is_valid() {
        let longest = vec![b'c'; limits::KEY_MAX];
        let rest = KeyRange::all().after(&longest).unwrap();
        assert!(rest.validate().is_ok() && !rest.contains(&longest) && rest.contains(b"d"));
        assert_eq!(KeyRange::all().after(&vec![0xff; limits::KEY_MAX]), None);
    }
}
