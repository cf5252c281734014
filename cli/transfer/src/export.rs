//! `duet export`: writes the records of a namespace into a file. A backup does the same for each namespace.

pub(crate) mod format;
mod resume;
mod source;

use std::{
    fs::File,
    io::{self, BufWriter, IsTerminal, Write},
    path::Path,
};

use duet_client::{Class, Client, ClientError, KeyRange};
use duet_command::{
    connection::open,
    failure::{Failure, about},
    files::NewFile,
    output::{Printer, counted, say, size},
};
use duet_proto::{Epoch, Error, Mode, NamespaceInfo, NamespaceName, NodeId, WayInBug};
use duet_report::text::{harmless, some_of};
use flate2::{Compression, write::GzEncoder};
use serde::Serialize;
use tokio::time::Instant;

pub(crate) use self::source::Origin;
use self::{
    format::{Layout, is_foreign, is_gzip},
    resume::Begun,
    source::Source,
};
use crate::{
    args::{Export, ExportFormat},
    completeness,
    import::bar,
    records::Records,
    switches::{LateWrites, LateWritesCheck},
};

/// The code with which an export ends if the reader of standard output has seen enough, as `head` does.
const READER_LEFT: &str = "reader_left";
/// The code with which an attempt ends if a new record needs another layout.
const OUTGROWN: &str = "changed";
/// How often a file is begun. An attempt fails if the node that holds its moment does.
const ATTEMPTS: u32 = 3;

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
    /// The reasons why the file may lack writes.
    #[serde(skip)]
    pub(crate) gaps: Vec<String>,
    bytes: u64,
    seconds: f64,
}

/// Runs `duet export`.
pub async fn run(client: &Client, args: &Export, printer: Printer) -> Result<(), Failure> {
    let format = args.format.map_or_else(|| ExportFormat::of(&args.file), Ok)?;
    let to_stdout = args.file == Path::new("-");
    let is_resumable = !to_stdout && !is_gzip(&args.file) && format != ExportFormat::Csv;
    if args.resume && !is_resumable {
        return Err(Failure::usage(
            "--resume works with jsonl and tsv files only, not with standard output, CSV or compressed files",
        ));
    }
    if args.resume && args.at.as_ref().is_some_and(|moment| moment.is_relative()) {
        return Err(Failure::usage("with --resume, --at needs the revision that the first run has printed"));
    }
    if !to_stdout && is_foreign(&args.file) {
        let file = args.file.display();
        return Err(Failure::failed(format!("{file} exists and is no export; remove it, or choose another name")));
    }

    let local = args.local || WayInBug::ExportsOfAnyEpoch.is_planted();
    let (info, current) = find(client, &args.namespace, local).await?;
    let mut file = NewFile::open(&args.file)?;
    file.is_resumable = is_resumable;
    let origin = Origin { client, info: &info, current, local };
    let mut done = match write_namespace(&origin, args, format, &mut file).await {
        Err(failure) if failure.code == READER_LEFT => return Ok(()),
        done => done?,
    };

    if done.has_early_expiries {
        done.gaps.push(format!("{} ({KEEP_TTLS})", early_expiries(&[&args.namespace])));
    }
    completeness::publish("export", &mut file, &done.gaps, args.local && !done.has_early_expiries)??;
    let text = format!("{} ({}) in {:.1} s", counted(done.records, "record"), size(done.bytes), done.seconds);
    if to_stdout {
        say(text);
        return Ok(());
    }
    printer.answer(&done, || text)
}

/// Returns the entry of a namespace, and the node that has read it with a majority. Without one, any node's view has to do.
async fn find(
    client: &Client,
    name: &NamespaceName,
    local: bool,
) -> Result<(NamespaceInfo, Option<NodeId>), Failure> {
    if !local {
        match LateWrites::ask_all(client, name).await {
            Ok((node, late)) => return Ok((late.namespace, Some(node))),
            // A member that is cut off may have missed that the namespace is closed or deleted.
            Err(ClientError::Cluster(error @ (Error::Denied(_) | Error::NamespaceNotFound { .. }))) => {
                return Err(error.into());
            }
            Err(_) => {}
        }
    }
    let topology = client.topology().await?;
    if let Some(info) = topology.namespaces.iter().find(|info| info.name == *name) {
        return Ok((info.clone(), None));
    }
    // The catalog tells a missing permission from a missing namespace.
    Ok((client.admin().namespace(name.as_str()).await?, None))
}

/// Explains [`Exported::has_early_expiries`].
pub(crate) fn early_expiries(names: &[&NamespaceName]) -> String {
    let names = some_of(names);
    format!("some expiry times of {names} may be too early, because a node gave them without the time of the cluster")
}

/// Writes the records of a namespace, with progress on standard error. The caller gives the file its name.
pub(crate) async fn write_namespace(
    origin: &Origin<'_>,
    args: &Export,
    format: ExportFormat,
    file: &mut NewFile,
) -> Result<Exported, Failure> {
    let started = Instant::now();
    let range = args.range.resolve()?;
    let Origin { client, info, .. } = *origin;
    let name = &info.name;
    let past = match &args.at {
        Some(moment) => {
            let namespace = open(client, name, origin.local)?;
            Some(namespace.at(moment.revision(&namespace).await?))
        }
        None => None,
    };

    // Late writes change only the present, and only after a switch.
    let is_checked = !origin.local && past.is_none() && !WayInBug::SavesFromAnyNode.is_planted();
    let mut gaps = Vec::new();
    let mut check = None;
    if is_checked && origin.current.is_some() {
        check = Some(LateWritesCheck::begin(client, info).await);
    } else if is_checked && (info.mode, info.epoch) != (Mode::Strong, Epoch::FIRST) {
        gaps.push(format!("no node has reached a majority, so {name} may lack writes"));
    }

    let mut layout = Layout::plain(format);
    let mut attempt = 1;
    let mut done = loop {
        let source = match &past {
            Some(past) => Source::of(past.clone()),
            None => origin.open(&range).await?,
        };
        let begun = begin(&source, args.resume, format, file)?;
        if source.gap.is_some() || !gaps.is_empty() || check.as_ref().is_some_and(LateWritesCheck::has_gap) {
            file.forbid_resume()?;
        }
        match write_records(source, &range, begun, &mut layout, file).await {
            Err(failure) if may_pass(&failure) && attempt < ATTEMPTS && !file.is_pipe() => {
                say(format!("{name}: {failure}; trying again"));
                attempt += 1;
            }
            done => break done?,
        }
    };

    done.gaps.extend(gaps);
    if let Some(check) = check {
        done.gaps.extend(check.end().await);
    }
    if done.leased > 0 {
        let leased = counted(done.leased, "value");
        say(format!("{name}: {leased} with a lease left out, because only its holder can keep it"));
    }
    done.seconds = started.elapsed().as_secs_f64();
    Ok(done)
}

fn may_pass(failure: &Failure) -> bool {
    failure.class == Some(Class::Retry) || [OUTGROWN, "compacted"].contains(&failure.code)
}

/// Returns the part of the file that an attempt keeps.
fn begin(source: &Source, resume: bool, format: ExportFormat, file: &mut NewFile) -> Result<Begun, Failure> {
    file.is_resumable &= !source.is_one_moment;
    if resume && !source.is_one_moment && !file.is_pipe() {
        return Begun::read(&mut file.file, format);
    }
    if resume {
        say("a strong namespace is exported as of one moment, so without --at, the export begins anew");
    }
    file.clear().map(|()| Begun::default())
}

/// Makes one attempt. `layout` keeps what it has learned about the records.
async fn write_records(
    source: Source,
    range: &KeyRange,
    mut begun: Begun,
    layout: &mut Layout,
    file: &mut NewFile,
) -> Result<Exported, Failure> {
    // A table names its columns before its first row, so it needs a look at all records first.
    layout.has_expiries |= begun.has_expiries;
    if layout.format != ExportFormat::Jsonl {
        let mut records = Records::new(source.namespace.clone(), range.clone(), begun.last.clone());
        records.keys_only = layout.format == ExportFormat::Tsv;
        while let Some(record) = records.next().await? {
            *layout = layout.admitting(&record)?;
        }
        if begun.last.is_none() || layout.has_expiries != begun.has_expiries {
            file.clear()?;
            begun = Begun::default();
        }
    }

    let is_terminal = file.file.is_terminal();
    let unwritten = |error: io::Error| match error.kind() {
        io::ErrorKind::BrokenPipe if file.path == Path::new("-") => Failure { code: READER_LEFT, ..error.into() },
        _ => about(&file.path)(error),
    };
    let mut to = Out::new(&file.file, is_gzip(&file.path));
    if begun.last.is_none() {
        to.write_all(layout.heading().as_bytes()).map_err(unwritten)?;
    }

    let mut records = Records::new(source.namespace.clone(), range.clone(), begun.last);
    let mut done = Exported { has_early_expiries: begun.has_early_expiries, ..Exported::default() };
    let bar = bar(None);
    while let Some(record) = records.next().await? {
        if let Some(notice) = records.notice().filter(|_| !source.is_one_moment) {
            bar.suspend(|| say(notice));
        }
        let needed = layout.admitting(&record)?;
        if std::mem::replace(layout, needed) != needed {
            let why = "a record that was written during the export needs another heading; repeat the export";
            return Err(Failure { code: OUTGROWN, ..Failure::failed(why) });
        }
        done.has_early_expiries |= record.may_expire_early;
        let mut line = layout.line(record);
        if is_terminal {
            line = harmless(&String::from_utf8_lossy(&line)).into_owned().into_bytes();
        }
        to.write_all(&line).map_err(unwritten)?;
        done.bytes += line.len() as u64;
        done.records += 1;
        if done.records.is_multiple_of(1000) {
            bar.set_position(done.bytes);
            bar.set_message(counted(done.records, "record"));
        }
    }
    to.finish().map_err(unwritten)?;
    bar.finish_and_clear();

    done.leased = records.leased;
    done.gaps.extend(source.end().await?);
    Ok(done)
}

/// Higher levels take several times as long, and save only a few percent.
const GZIP_LEVEL: u32 = 2;

/// The text of an export on its way to a file.
enum Out<'a> {
    Plain(BufWriter<&'a File>),
    Gzip(GzEncoder<BufWriter<&'a File>>),
}

impl<'a> Out<'a> {
    fn new(to: &'a File, gzip: bool) -> Out<'a> {
        let to = BufWriter::with_capacity(1 << 18, to);
        if gzip { Out::Gzip(GzEncoder::new(to, Compression::new(GZIP_LEVEL))) } else { Out::Plain(to) }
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
