//! The place at which `duet export --resume` continues.

use std::{
    fs,
    io::{self, BufRead, Read, Seek},
};

use duet_client::Element;
use duet_command::failure::Failure;
use duet_report::text::{Text, unescape};

use super::format::TSV_HEADING;
use crate::{args::ExportFormat, import::RECORD_MAX, records::Name};

/// The part of an export that an earlier run has written.
#[derive(Debug, Default)]
pub(super) struct Begun {
    /// The name of its last record.
    pub(super) last: Option<Name>,
    /// See [`Exported::has_early_expiries`](super::Exported::has_early_expiries). The cluster may no longer know that.
    pub(super) has_early_expiries: bool,
    /// Whether it is a table with a column for expiry times.
    pub(super) has_expiries: bool,
}

impl Begun {
    /// Reads a file, and cuts off an incomplete last record.
    pub(super) fn read(file: &mut fs::File, format: ExportFormat) -> Result<Begun, Failure> {
        file.rewind()?;
        let mut begun = Begun::default();
        let mut end = 0;
        let mut lines = io::BufReader::new(&mut *file);
        let mut line = Vec::new();
        loop {
            line.clear();
            let len = lines.by_ref().take(RECORD_MAX).read_until(b'\n', &mut line)?;
            let Some(text) = line.strip_suffix(b"\n") else { break };
            end += len as u64;
            if end == len as u64 && line == TSV_HEADING.as_bytes() {
                begun.has_expiries = true;
            } else if !text.is_empty() {
                let other = |why: String| {
                    Failure::failed(format!("the file is not an export of this format: {why} (before byte {end})"))
                };
                begun.note(text, format).map_err(other)?;
            }
        }
        drop(lines);
        file.set_len(end)?;
        file.seek(io::SeekFrom::Start(end))?;
        Ok(begun)
    }

    /// Notes the record in a line.
    fn note(&mut self, line: &[u8], format: ExportFormat) -> Result<(), String> {
        #[derive(serde::Deserialize)]
        struct Line {
            key: Text,
            value: Option<Text>,
            counter: Option<Text>,
            member: Option<Text>,
            field: Option<Text>,
            #[serde(default)]
            may_expire_early: bool,
        }
        if format != ExportFormat::Jsonl {
            let tab = line.iter().position(|byte| *byte == b'\t').ok_or("the line has no tab")?;
            let key = unescape(&line[tab + 1..]).and_then(|_| unescape(&line[..tab]));
            self.last = Some(Name::Key(key.map_err(|error| error.to_string())?.into()));
            return Ok(());
        }

        let line: Line = serde_json::from_slice(line).map_err(|error| error.to_string())?;
        self.has_early_expiries |= line.may_expire_early;
        self.last = Some(match line {
            Line { key, value: Some(_), .. } => Name::Key(key.0),
            Line { key, counter: Some(_), .. } => Name::Element(Element::counter(key.0)),
            Line { key, member: Some(member), .. } => Name::Element(Element::member(key.0, member.0)),
            Line { key, field: Some(field), .. } => Name::Element(Element::field(key.0, field.0)),
            Line { .. } => return Err("missing field `value`".into()),
        });
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use proptest::prelude::*;

    use super::*;
    use crate::{export::format::Layout, records::Record};

    proptest! {
        #[test]
        fn a_cut_export_continues_after_its_last_whole_record(
            keys in prop::collection::btree_set(prop::collection::vec(any::<u8>(), 1..6), 1..8),
            cut in any::<prop::sample::Index>(),
            format in prop_oneof![Just(ExportFormat::Jsonl), Just(ExportFormat::Tsv)],
        ) {
            let elements = |key: &Vec<u8>| [Element::counter(key.clone()), Element::field(key.clone(), ""), Element::member(key.clone(), "m")];
            let elements = keys.iter().filter(|_| format == ExportFormat::Jsonl).flat_map(elements).map(Name::Element);
            let keys: Vec<Name> = keys.iter().map(|key| Name::Key(key.clone().into())).chain(elements).collect();
            let record = |name: &Name| Layout::plain(format).line(Record::new(name.clone(), "1".into()));
            let text: Vec<u8> = keys.iter().flat_map(record).collect();
            let cut = cut.index(text.len() + 1);
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(&text[..cut]).unwrap();
            let last = Begun::read(&mut file, format).unwrap().last;
            let done = keys.iter().filter(|k| last.as_ref().is_some_and(|l| *k <= l)).count();
            for key in keys.iter().skip(done) {
                file.write_all(&record(key)).unwrap();
            }
            let mut whole = Vec::new();
            file.rewind().unwrap();
            file.read_to_end(&mut whole).unwrap();
            prop_assert_eq!(whole, text);
        }
    }
}
