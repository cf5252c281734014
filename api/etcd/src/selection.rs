//! The entries of a range that an answer needs. A sorted range with a limit reads all pages, but keeps only the best
//! entries so far.

use tonic::Status;

use crate::wire::{
    etcdserverpb::{
        RangeRequest,
        range_request::{SortOrder, SortTarget},
    },
    mvccpb::KeyValue,
};

/// The largest answer, in bytes. Clients that want more use a limit.
const ANSWER_BYTES: usize = 1 << 30;

/// The entries of the pages so far.
pub(crate) struct Selection<'a> {
    request: &'a RangeRequest,
    pub(crate) entries: Vec<KeyValue>,
    bytes: usize,
}

impl Selection<'_> {
    pub(crate) fn new(request: &RangeRequest) -> Selection<'_> {
        Selection { request, entries: Vec::new(), bytes: 0 }
    }

    /// Adds the entries of a page.
    pub(crate) fn add(&mut self, page: impl IntoIterator<Item = KeyValue>) -> Result<(), Status> {
        let size = |entry: &KeyValue| entry.key.len() + entry.value.len() + 64;
        let page = page.into_iter().filter(|entry| is_wanted(self.request, entry));
        self.entries.extend(page.inspect(|entry| self.bytes += size(entry)));
        let limit = usize::try_from(self.request.limit).unwrap_or_default();
        if limit > 0 && self.entries.len() / 2 > limit {
            arrange(self.request, &mut self.entries);
            // One more shows that the answer is not complete.
            self.entries.truncate(limit + 1);
            self.bytes = self.entries.iter().map(size).sum();
        }
        if self.bytes > ANSWER_BYTES {
            return Err(Status::resource_exhausted("the answer is larger than 1 GiB; use a limit"));
        }
        Ok(())
    }
}

/// Filters and sorts entries as a request asks for. Equal entries are in the order of their keys.
pub(crate) fn arrange(request: &RangeRequest, entries: &mut Vec<KeyValue>) {
    entries.retain(|entry| is_wanted(request, entry));
    let target = request.sort_target();
    let descending = request.sort_order() == SortOrder::Descend;
    entries.sort_by(|one, other| {
        let order = match target {
            SortTarget::Key => one.key.cmp(&other.key),
            SortTarget::Version => one.version.cmp(&other.version),
            SortTarget::Create => one.create_revision.cmp(&other.create_revision),
            SortTarget::Mod => one.mod_revision.cmp(&other.mod_revision),
            SortTarget::Value => one.value.cmp(&other.value),
        };
        (if descending { order.reverse() } else { order }).then_with(|| one.key.cmp(&other.key))
    });
}

fn is_wanted(request: &RangeRequest, entry: &KeyValue) -> bool {
    let within =
        |number: i64, least: i64, most: i64| (least == 0 || number >= least) && (most == 0 || number <= most);
    within(entry.mod_revision, request.min_mod_revision, request.max_mod_revision)
        && within(entry.create_revision, request.min_create_revision, request.max_create_revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_descending_range_keeps_few_entries_and_the_right_ones() {
        let sort_order = SortOrder::Descend.into();
        let sort_target = SortTarget::Version.into();
        let request = RangeRequest { limit: 2, sort_order, sort_target, ..RangeRequest::default() };
        let entry = |at: i64| KeyValue { key: format!("{at:04}").into(), version: at % 700, ..KeyValue::default() };
        let mut selection = Selection::new(&request);
        for page in 0..20 {
            selection.add((100 * page..100 * (page + 1)).map(entry)).unwrap();
            assert_eq!(selection.entries.len(), 3);
        }
        assert_eq!(selection.entries, [699, 1399, 698].map(entry));
    }
}
