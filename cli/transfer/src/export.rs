//! `duet export`: writes the records of a namespace into a file.

use std::{
    fs,
    io::{self, BufRead, BufWriter, Read, Seek, Write},
    path::Path,
};

use duet_cli_common::{
    connection::open,
    entries::next_item,
    failure::{Failure, about},
    output::{Printer, counted, say, size},
};
use duet_client::{Client, ClientError, Element, Namespace};
use duet_proto::{Epoch, Error, Mode, NamespaceName, WayInBug};
use duet_report::text::{Text, escape, shorten, some_of, unescape};
use duet_routing::Routed;
use flate2::{Compression, write::GzEncoder};
use serde::Serialize;
use tokio::time::Instant;

use super::{
    import::{RECORD_MAX, bar},
    records::{Name, Record, Records},
    switches::{LateWrites, NEEDS_GRANT, missing_late_writes},
};
use crate::args::{Export, ExportFormat};

/// Formats that a name can promise and an export cannot write.
const UNKNOWN: [&str; 12] =
    ["xlsx", "xls", "ods", "yaml", "yml", "toml", "xml", "parquet", "zip", "bz2", "xz", "zst"];

impl ExportFormat {
    /// The format that a name promises. Without a known ending it is JSON lines.
    fn of(path: &Path) -> Result<ExportFormat, Failure> {
        let stem = if is_gzip(path) { path.with_extension("") } else { path.to_owned() };
        let ending = stem.extension().map(|ending| ending.to_string_lossy().to_ascii_lowercase()).unwrap_or_default();
        match &*ending {
            "tsv" | "tab" | "txt" => Ok(ExportFormat::Tsv),
            "csv" => Ok(ExportFormat::Csv),
            ending if UNKNOWN.contains(&ending) => Err(Failure::usage(format!(
                "duet does not write .{ending} files; name a .jsonl, .tsv or .csv file, or add --format"
            ))),
            _ => Ok(ExportFormat::Jsonl),
        }
    }

    /// One record with its newline.
    fn record(self, record: Record) -> Result<Vec<u8>, Failure> {
        let key = record.name.key();
        let value = &record.value;
        Ok(match (self, &record.name) {
            (ExportFormat::Jsonl, _) => record.json_line().into_bytes(),
            (_, Name::Element(element)) => return Err(needs_json(element)),
            (ExportFormat::Tsv, _) => format!("{}\t{}\n", escape(key), escape(value)).into_bytes(),
            (ExportFormat::Csv, _) => {
                for (what, text) in [("its key", key), ("its value", value)] {
                    if std::str::from_utf8(text).is_err() || text.contains(&0) {
                        return Err(Failure::failed(format!(
                            "key {}: {what} is not text, which a CSV file cannot hold; export to a .jsonl or .tsv file",
                            shorten(key, 40)
                        )));
                    }
                }
                csv_row(key, value)
            }
        })
    }

    /// The text before the first record.
    fn heading(self) -> &'static str {
        if self == ExportFormat::Csv { "key,value\n" } else { "" }
    }
}

fn needs_json(Element { key, kind, .. }: &Element) -> Failure {
    let key = shorten(key, 40);
    Failure::failed(format!("key {key} has a {kind}, which TSV and CSV files cannot hold; export to a .jsonl file"))
}

fn csv_row(key: &[u8], value: &[u8]) -> Vec<u8> {
    let mut writer = csv_core::WriterBuilder::new().terminator(csv_core::Terminator::Any(b'\n')).build();
    // Each cell is quoted at most, and each quote in it doubled.
    let mut row = vec![0; 2 * (key.len() + value.len()) + 8];
    let mut len = writer.field(key, &mut row).2;
    len += writer.delimiter(&mut row[len..]).1;
    len += writer.field(value, &mut row[len..]).2;
    len += writer.terminator(&mut row[len..]).1;
    row.truncate(len);
    row
}

/// Returns whether a spreadsheet takes a cell for a formula.
fn is_formula(cell: &[u8]) -> bool {
    let is_number = str::from_utf8(cell).is_ok_and(|text| text.parse::<f64>().is_ok());
    matches!(cell.trim_ascii_start().first(), Some(b'=' | b'+' | b'-' | b'@')) && !is_number
}

fn is_gzip(path: &Path) -> bool {
    path.extension().is_some_and(|ending| ending.eq_ignore_ascii_case("gz"))
}

/// The code with which an export ends if the reader of standard output has seen enough, as `head` does.
const READER_LEFT: &str = "reader_left";

/// The advice for a file with [`early_expiries`].
pub(crate) const KEEP_TTLS: &str =
    "write a new file when that node has reconnected, or keep the TTLs with: duet snapshot save FILE --local";

/// The result of an export.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Exported {
    /// Records written.
    pub(crate) records: u64,
    /// Values with a lease, which are left out.
    pub(crate) leased: u64,
    /// Whether some expiry times in the file may be too early.
    #[serde(skip)]
    pub(crate) has_early_expiries: bool,
    bytes: u64,
    seconds: f64,
}

/// Runs `duet export`.
pub async fn run(client: &Client, args: &Export, printer: Printer) -> Result<(), Failure> {
    let namespace = open(client, &args.namespace, args.local)?;
    let catalog = match args.local || WayInBug::ExportsOfAnyEpoch.is_planted() {
        true => None,
        false => Some(LateWrites::ask_all(client, &args.namespace).await),
    };
    match &catalog {
        // A member that is cut off may still serve an eventual epoch that has ended.
        Some(Ok(late)) => namespace.routing().learn(&late.namespace),
        // It may also have missed that the namespace is closed.
        Some(Err(ClientError::Cluster(denial @ Error::Denied(_)))) => return Err(denial.clone().into()),
        _ => {}
    }

    let done = match export_file(namespace.clone(), args).await {
        Err(failure) if failure.code == READER_LEFT => return Ok(()),
        done => done?,
    };
    if let Some(gap) = catalog.and_then(|catalog| gap(&namespace, catalog)) {
        say(format!("warning: {gap}"));
    }
    if done.has_early_expiries {
        let doubt = early_expiries(&[&args.namespace]);
        return Err(Failure::incomplete(format!("all records are written, but {doubt}; {KEEP_TTLS}")));
    }
    let text = format!("{} ({}) in {:.1} s", counted(done.records, "record"), size(done.bytes), done.seconds);
    if args.file == Path::new("-") {
        say(text);
        return Ok(());
    }
    printer.answer(&done, || text)
}

/// Returns the reason why an export may lack more than the latest writes, by the answer of the catalog.
fn gap(namespace: &Namespace, catalog: Result<LateWrites, ClientError>) -> Option<String> {
    let name = namespace.name();
    match catalog {
        Ok(late) => missing_late_writes(name, &late.holders),
        // A cluster of this level cannot switch.
        Err(error) if error.needs_upgrade() => None,
        Err(error) if error.is_denied() => {
            let routing = namespace.routing();
            let has_never_switched = routing.mode() == Some(Mode::Strong) && routing.epoch() == Epoch::FIRST;
            (!has_never_switched)
                .then(|| format!("{name} may lack writes from before or after a switch; {NEEDS_GRANT}"))
        }
        Err(_) => {
            Some(format!("no node has reached a majority, so the export may lack writes to {name} on other nodes"))
        }
    }
}

/// Explains [`Exported::has_early_expiries`].
pub(crate) fn early_expiries(names: &[&NamespaceName]) -> String {
    let names = some_of(names);
    format!("some expiry times of {names} may be too early, because a node gave them without the time of the cluster")
}

/// Exports to a file, with progress on standard error.
pub(crate) async fn export_file(namespace: Namespace, args: &Export) -> Result<Exported, Failure> {
    let format = args.format.map_or_else(|| ExportFormat::of(&args.file), Ok)?;
    let range = args.range.resolve()?;
    let to_stdout = args.file == Path::new("-");
    if args.resume && (to_stdout || is_gzip(&args.file) || format == ExportFormat::Csv) {
        return Err(Failure::usage(
            "--resume works with jsonl and tsv files only, not with standard output, CSV or compressed files",
        ));
    }
    let namespace = match &args.at {
        Some(moment) if args.resume && moment.is_relative() => {
            return Err(Failure::usage("with --resume, --at needs the revision that the first run has printed"));
        }
        Some(moment) => namespace.at(moment.revision(&namespace).await?),
        None => namespace,
    };

    let mut options = fs::File::options();
    options.read(true).write(true).create(true).truncate(!args.resume);
    let mut file = None;
    let mut begun = Begun::default();
    if args.resume {
        let opened = file.insert(options.open(&args.file).map_err(about(&args.file))?);
        begun = Begun::read(opened, format)?;
    }
    if format != ExportFormat::Jsonl
        && let Some(item) = next_item(&mut namespace.items(range.clone()).page(1)).await?
    {
        return Err(needs_json(&item.element));
    }
    let mut records = Records::new(namespace, range, begun.last, !args.local && args.at.is_none()).await;
    let started = Instant::now();
    let mut done = Exported { has_early_expiries: begun.has_early_expiries, ..Exported::default() };
    let mut formulas = 0;
    let mut expiring = 0;
    let bar = bar(None);
    let mut next = records.next().await?;
    // Opening the file empties it, so first the cluster must have answered: a mistyped namespace
    // would otherwise destroy an earlier export. The records do not go through a second file,
    // because --resume continues an incomplete one.
    if file.is_none() && !to_stdout {
        file = Some(options.open(&args.file).map_err(about(&args.file))?);
    }
    let out: Box<dyn Write> = match &file {
        Some(file) => Box::new(file.try_clone()?),
        None => Box::new(io::stdout()),
    };
    let mut to = Out::new(out, is_gzip(&args.file));
    let unwritten = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe if to_stdout => Failure { code: READER_LEFT, ..error.into() },
        _ => about(&args.file)(error),
    };
    to.write_all(format.heading().as_bytes()).map_err(unwritten)?;
    while let Some(record) = next {
        if let Some(notice) = records.notice() {
            bar.suspend(|| say(notice));
        }
        formulas += u64::from(
            format == ExportFormat::Csv
                && [record.name.key(), &record.value].into_iter().any(|cell| is_formula(cell)),
        );
        expiring += u64::from(record.expires_ms.is_some());
        done.has_early_expiries |= record.may_expire_early && format == ExportFormat::Jsonl;
        let record = format.record(record).map_err(|mut failure| {
            failure.message += &format!(". The export ends there, after {}", counted(done.records, "record"));
            failure
        })?;
        to.write_all(&record).map_err(unwritten)?;
        done.bytes += record.len() as u64;
        done.records += 1;
        if done.records.is_multiple_of(1000) {
            bar.set_position(done.bytes);
            bar.set_message(counted(done.records, "record"));
        }
        next = records.next().await?;
    }
    to.finish().map_err(unwritten)?;
    // A pipe, such as /dev/stdout, cannot be synced.
    if let Some(file) = file
        && file.metadata()?.is_file()
    {
        file.sync_all().map_err(about(&args.file))?;
    }
    bar.finish_and_clear();
    if format != ExportFormat::Jsonl && expiring > 0 {
        say(format!("warning: the file lacks the TTL of {}; a .jsonl file keeps it", counted(expiring, "value")));
    }
    done.leased = records.leased;
    if done.leased > 0 {
        say(format!(
            "{}: {} with a lease left out, because only its holder can keep it",
            args.namespace,
            counted(done.leased, "value")
        ));
    }
    if formulas > 0 {
        say(format!(
            "warning: a spreadsheet would run {} as a formula, because it begins with =, +, - or @; \
             import the columns as text there",
            counted(formulas, "row")
        ));
    }
    done.seconds = started.elapsed().as_secs_f64();
    Ok(done)
}

/// The text of an export on its way to a file.
enum Out {
    Plain(BufWriter<Box<dyn Write>>),
    Gzip(GzEncoder<BufWriter<Box<dyn Write>>>),
}

impl Out {
    fn new(to: Box<dyn Write>, gzip: bool) -> Out {
        let to = BufWriter::with_capacity(1 << 18, to);
        if gzip { Out::Gzip(GzEncoder::new(to, Compression::default())) } else { Out::Plain(to) }
    }

    fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Out::Plain(to) => to.write_all(bytes),
            Out::Gzip(to) => to.write_all(bytes),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Out::Plain(mut to) => to.flush(),
            Out::Gzip(to) => to.finish()?.flush(),
        }
    }
}

/// The part of an export that an earlier run has written.
#[derive(Debug, Default)]
struct Begun {
    /// The name of its last record.
    last: Option<Name>,
    /// See [`Exported::has_early_expiries`]. The cluster may no longer know that.
    has_early_expiries: bool,
}

impl Begun {
    /// Reads a file, and cuts off an incomplete last record.
    fn read(file: &mut fs::File, format: ExportFormat) -> Result<Begun, Failure> {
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
            if !text.is_empty() {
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
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_formula_is_told_from_a_number() {
        assert_eq!(
            ["=1+1", " @SUM(A1)", "-1+A1", "-5", "+1.5", "a=b"].map(|cell| is_formula(cell.as_bytes())),
            [true, true, true, false, false, false]
        );
    }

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
            let record = |name: &Name| format.record(Record::new(name.clone(), "1".into())).unwrap();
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

    #[test]
    fn a_name_promises_its_format() {
        for (name, format) in [
            ("a.tsv", ExportFormat::Tsv),
            ("B.TXT", ExportFormat::Tsv),
            ("-", ExportFormat::Jsonl),
            ("a.json", ExportFormat::Jsonl),
            ("a.csv", ExportFormat::Csv),
            ("a.csv.gz", ExportFormat::Csv),
            ("a.gz", ExportFormat::Jsonl),
        ] {
            assert_eq!(ExportFormat::of(Path::new(name)).unwrap(), format, "{name}");
        }
        assert!(ExportFormat::of(Path::new("a.xlsx")).unwrap_err().message.contains(".csv"));
    }

    #[test]
    fn csv_quotes_cells_that_need_it_and_refuses_binary_ones() {
        let row = |key: &'static str, value: &'static str| {
            String::from_utf8(ExportFormat::Csv.record(Record::plain(key.into(), value.into())).unwrap()).unwrap()
        };
        assert_eq!(row("a", "1"), "a,1\n");
        assert_eq!(row("a,b", "say \"hi\"\n"), "\"a,b\",\"say \"\"hi\"\"\n\"\n");
        assert_eq!(row("\"\"\"", ""), "\"\"\"\"\"\"\"\",\n");
        let refused = ExportFormat::Csv.record(Record::plain("photo".into(), b"\xff"[..].into())).unwrap_err();
        assert!(refused.message.contains("key photo: its value is not text"), "{refused}");
    }
}
