//! The keys that a user may read, as folders. A folder is all keys with the same beginning up to a `/`.

use bytes::Bytes;
use duet_client::{Client, ClientError, Namespace};
use duet_proto::{Age, Freshness, Grant, KeyRange, Kind, Listed, NamespaceName, Right, Role, next_key};
use futures::{StreamExt, TryStreamExt};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{failure::Failure, session::Escaped};

/// The lines of one answer.
const LINES: usize = 100;
/// The keys of one scan for a listing, and for a search.
const PAGE: usize = 128;
const SEARCH_PAGE: usize = 1000;
/// A search ends after so many scans, and the user may continue it.
const SEARCH_PAGES: usize = 20;

#[derive(Deserialize)]
pub(crate) struct ListingQuery {
    namespace: NamespaceName,
    prefix: Escaped,
    /// Instead of folders, the keys that have this text after the prefix, in any case.
    containing: Option<Escaped>,
    /// The `next` of an earlier answer.
    from: Option<Escaped>,
    /// Whether the last key comes first. A search ignores this.
    #[serde(default)]
    descending: bool,
}

#[derive(Debug, PartialEq, Eq, Serialize)]
struct ListedKey {
    key: Escaped,
    /// `folder`, `value`, or the type.
    kind: &'static str,
}

pub(crate) async fn list(client: &Client, asked: ListingQuery) -> Result<Value, Failure> {
    let readable = readable(client, &asked.namespace).await?;
    let namespace = client.namespace(asked.namespace.as_str())?.freshness(Freshness::IfPossible).track_age();
    let prefix = &asked.prefix.0;
    let from = asked.from.map(|key| key.0);
    let (lines, next) = match asked.containing {
        None if asked.descending => descend(&namespace, &readable, prefix, from).await?,
        text => {
            ascend(&namespace, &readable, Walk::new(prefix, text.map(|it| it.0), from.unwrap_or_default())).await?
        }
    };
    let limited = readable != [KeyRange::all()];
    let start = |range: &KeyRange| json!({ "words": range.describe(), "prefix": Escaped(shared_prefix(range)) });
    Ok(json!({
        "next": next.map(Escaped),
        "lines": lines,
        "is_copy": namespace.age() != Age::Current,
        "readable": limited.then(|| Vec::from_iter(readable.iter().map(start))),
    }))
}

/// The lines of an answer, and the key at which the next answer continues.
type Lines = (Vec<ListedKey>, Option<Bytes>);

async fn ascend(namespace: &Namespace, readable: &[KeyRange], mut walk: Walk) -> Result<Lines, ClientError> {
    let (size, mut pages) = if walk.containing.is_some() { (SEARCH_PAGE, SEARCH_PAGES) } else { (PAGE, 2 * LINES) };
    while walk.lines.len() < LINES
        && pages > 0
        && let Some(range) = walk.next_range(readable)
    {
        let (keys, end) = page(namespace, &range, size).await?;
        walk.take(keys, end.or(range.end));
        pages -= 1;
    }
    let next = walk.next_range(readable).map(|range| range.start);
    Ok((walk.lines, next))
}

/// Returns the lines before a key, the last one first.
async fn descend(
    namespace: &Namespace,
    readable: &[KeyRange],
    prefix: &Bytes,
    before: Option<Bytes>,
) -> Result<Lines, ClientError> {
    let mut before = before.or(KeyRange::prefix(prefix.clone()).end);
    let mut lines = Vec::<ListedKey>::new();
    for range in readable.iter().rev() {
        let Some(range) = clipped(range, prefix, before.as_ref()) else { continue };
        let list = namespace.list(range).with_types().keys_only().folders_after(depth(prefix.len()));
        // The lines of one key stay together, and a further line tells that there are more.
        let mut list = list.reverse().limit(PAGE as u64);
        while let Some(line) = list.next().await.transpose()? {
            if lines.len() >= LINES && before.as_ref() != Some(line.key()) {
                return Ok((lines, before));
            }
            let kind = match &line {
                Listed::Folder(_) => "folder",
                Listed::Typed(item) => item.element.kind.name(),
                _ => "value",
            };
            lines.push(ListedKey { key: Escaped(line.key().clone()), kind });
            before = Some(line.key().clone());
        }
    }
    Ok((lines, None))
}

/// Returns the part of a range from `start` to before `end`, unless it is empty.
fn clipped(range: &KeyRange, start: &Bytes, end: Option<&Bytes>) -> Option<KeyRange> {
    let start = start.max(&range.start);
    let end = range.end.iter().chain(end).min();
    end.is_none_or(|end| start < end).then(|| KeyRange { start: start.clone(), end: end.cloned() })
}

/// Returns the ranges that the user may read, sorted by their beginnings.
async fn readable(client: &Client, name: &NamespaceName) -> Result<Vec<KeyRange>, ClientError> {
    let me = client.whoami().await?;
    if me.certificate == Role::Admin {
        return Ok(vec![KeyRange::all()]);
    }
    // Without a quorum of the catalog, the nodes still decide each request.
    let is_closed = async || {
        client.admin().rights(Some(name.as_str())).await.is_ok_and(|all| all.iter().any(|part| part.realm.closed))
    };
    if !me.closed && !is_closed().await {
        return Ok(vec![KeyRange::all()]);
    }
    let reads =
        |grant: &Grant| grant.namespaces.matches(name) && grant.rights.iter().any(|right| *right != Right::Write);
    let mut ranges: Vec<_> = me.grants.into_iter().filter(reads).map(|grant| grant.range).collect();
    ranges.sort_by_key(|range| (range.start.clone(), range.end.is_some(), std::cmp::Reverse(range.end.clone())));
    ranges.dedup_by(|next, last| last.includes(next));
    Ok(ranges)
}

/// Returns the beginning that all keys of a range have.
fn shared_prefix(range: &KeyRange) -> Bytes {
    let mut beginnings = (0..=range.start.len()).rev().map(|length| range.start.slice(..length));
    beginnings.find(|prefix| KeyRange::prefix(prefix.clone()).includes(range)).unwrap_or_default()
}

type Keys = Vec<(Bytes, Option<Kind>)>;

/// Returns the first keys of plain and typed values. If more may follow, it also returns the key before which these are all.
async fn page(namespace: &Namespace, range: &KeyRange, size: usize) -> Result<(Keys, Option<Bytes>), ClientError> {
    let plain =
        namespace.scan(range.clone()).keys_only().page(size as u32).take(size).map_ok(|entry| (entry.key, None));
    let typed = namespace.items(range.clone()).first_of_each().page(size as u32).take(size);
    let typed = typed.map_ok(|item| (item.element.key, Some(item.element.kind)));
    let (plain, typed) = tokio::join!(plain.try_collect::<Keys>(), typed.try_collect::<Keys>());
    let both = [plain?, typed?];
    let end = both.iter().filter_map(|keys| keys.get(size - 1)).map(|(key, _)| next_key(key)).min();
    let mut keys: Keys =
        both.into_iter().flatten().filter(|(key, _)| end.as_ref().is_none_or(|end| key < end)).collect();
    keys.sort();
    Ok((keys, end))
}

/// Makes lines from pages of keys, and skips the rest of each folder.
struct Walk {
    within: KeyRange,
    containing: Option<Vec<u8>>,
    /// The first key that no line stands for yet. `None` after the last key.
    position: Option<Bytes>,
    lines: Vec<ListedKey>,
}

impl Walk {
    fn new(prefix: &Bytes, containing: Option<Bytes>, from: Bytes) -> Walk {
        let within = KeyRange::prefix(prefix.clone());
        let position = Some(from.max(prefix.clone()));
        Walk { within, containing: containing.map(|text| lowercase(&text)), position, lines: Vec::new() }
    }

    fn next_range(&self, readable: &[KeyRange]) -> Option<KeyRange> {
        let position = self.position.as_ref()?;
        readable.iter().find_map(|range| clipped(range, position, self.within.end.as_ref()))
    }

    /// Takes all keys from the position to before `end`.
    fn take(&mut self, keys: Keys, end: Option<Bytes>) {
        let skipped = self.within.start.len();
        for (key, kind) in keys {
            if self.lines.len() == LINES {
                return;
            }
            if self.position.as_ref().is_none_or(|position| key < *position) {
                continue;
            }
            if let Some(folder) = folder_of(&key, skipped).filter(|_| self.containing.is_none()) {
                self.position = KeyRange::prefix(folder.clone()).end;
                self.lines.push(ListedKey { key: Escaped(folder), kind: "folder" });
                continue;
            }
            self.position = Some(next_key(&key));
            let has = |text: &Vec<u8>| lowercase(&key[skipped..]).windows(text.len().max(1)).any(|part| part == text);
            if self.containing.as_ref().is_none_or(has) {
                self.lines.push(ListedKey { key: Escaped(key), kind: kind.map_or("value", Kind::name) });
            }
        }
        self.position = self.position.take().zip(end).map(|(position, end)| position.max(end));
    }
}

/// Returns the folder of a key below a prefix of `skipped` bytes.
fn folder_of(key: &Bytes, skipped: usize) -> Option<Bytes> {
    let (at, _) = key.iter().enumerate().skip(depth(skipped)).find(|(_, byte)| **byte == b'/')?;
    Some(key.slice(..=at))
}

/// Returns the bytes of a key that end no folder. A slash at the very beginning, as in the keys of Kubernetes, ends none.
fn depth(prefix: usize) -> usize {
    prefix.max(1)
}

fn lowercase(bytes: &[u8]) -> Vec<u8> {
    str::from_utf8(bytes).map_or_else(|_| bytes.to_ascii_lowercase(), |text| text.to_lowercase().into())
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEYS: [&str; 9] = ["/k/a", "/k/b/1", "a", "a/1", "a/2", "a/B/1", "ab", "b/1", "c"];

    /// Lists [`KEYS`] in pages of two. Returns the lines, and the number of scans.
    fn lines(readable: &[KeyRange], prefix: &'static str, containing: Option<&'static str>) -> (String, usize) {
        let mut walk = Walk::new(&prefix.into(), containing.map(Bytes::from), Bytes::new());
        let mut scans = 0;
        while let Some(range) = walk.next_range(readable) {
            assert!(readable.iter().any(|allowed| allowed.includes(&range)), "{range:?}");
            let keys: Keys = KEYS
                .into_iter()
                .filter(|key| range.contains(key.as_bytes()))
                .take(2)
                .map(|key| (key.into(), None))
                .collect();
            let end = keys.get(1).map(|(key, _)| next_key(key));
            walk.take(keys, end.or(range.end));
            scans += 1;
        }
        (Vec::from_iter(walk.lines.iter().map(|line| str::from_utf8(&line.key.0).unwrap())).join(" "), scans)
    }

    #[test]
    fn folders_are_skipped_and_searches_enter_them() {
        let all = [KeyRange::all()];
        assert_eq!(lines(&all, "", None), ("/k/ a a/ ab b/ c".into(), 4));
        assert_eq!(lines(&all, "a", None).0, "a a/ ab");
        assert_eq!(lines(&all, "a/", None).0, "a/1 a/2 a/B/");
        assert_eq!(lines(&all, "", Some("b/")).0, "/k/b/1 a/B/1 b/1");
    }

    #[test]
    fn only_readable_ranges_are_scanned() {
        let readable = [KeyRange::prefix("a/B/"), KeyRange::key("c")];
        assert_eq!(lines(&readable, "", None).0, "a/ c");
        assert_eq!(lines(&readable, "a/", None).0, "a/B/");
        assert_eq!(lines(&readable, "b", None), (String::new(), 0));
        assert_eq!(readable.map(|range| shared_prefix(&range)), ["a/B/", "c"]);
        assert_eq!(shared_prefix(&KeyRange { start: "ab".into(), end: Some("ad".into()) }), "a");
    }
}
