//! `duet import`: writes the records of a file into a namespace.
//!
//! ```text
//! input ── decompressed text, with its position ──▶ form ── json, tsv, csv, env, … ──▶ records ──▶ effect ──▶ writer
//! ```
//!
//! A file is read up to three times. The first pass finds its form and checks every record, so that a file with
//! a fault stores nothing. The second one counts the values that would be replaced, for a question. The last one writes. JSON records and named TSV from a pipe, or with
//! `--state`, are written as they are read: a pipe can be endless, and an import with a state
//! continues after its fault.

mod batches;
mod csv;
mod effect;
mod env;
mod etcd;
mod expiry;
mod fault;
mod form;
mod input;
mod json;
mod properties;
mod question;
mod rows;
mod state;
mod tsv;
mod typed;
mod writer;

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash, Hasher},
    path::Path,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use bytes::Bytes;
use duet_client::Client;
use duet_command::{
    connection::open,
    failure::Failure,
    is_simulated,
    output::{Printer, count, counted, say, size},
    session::place,
};
use duet_proto::{Action, LeaseChange, Mutation, NamespaceName, Op, limits};
use duet_report::text::{Named, some_of};
use duet_routing::Routed;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::{
    runtime::Handle,
    sync::{OwnedSemaphorePermit, Semaphore, mpsc},
    task::spawn_blocking,
};

use self::{
    csv::Hints,
    effect::Comparer,
    etcd::Snapshot,
    expiry::Expiry,
    fault::{Fault, Halt},
    form::{Form, Told},
    input::{Input, Source},
    json::Findings,
    question::{Comparison, Repeats, ask_before_replacing},
    state::{ImportId, Progress},
    writer::{Elements, Target, Writer},
};
pub(crate) use self::{
    csv::names_columns,
    input::{RECORD_MAX, TextPosition},
};
use super::{
    continuity,
    continuity::Access,
    records::{Name, Record},
};
use crate::args::{Import, ImportFormat};

/// Bytes of records that are read and not written yet, at most; a larger record goes alone. The
/// time limit of a request must suffice for all of them.
const AHEAD: usize = 16 << 20;

/// A record of a file, with its place.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Found {
    record: Record,
    /// The line where it begins.
    line: u64,
    /// The place behind it.
    end: TextPosition,
    /// Its TTL, if the file has that in place of a time. The cluster's clock then decides, and not this machine's.
    ttl: Option<Duration>,
}

impl Found {
    fn new(record: Record, line: u64, end: TextPosition) -> Found {
        Found { record, line, end, ttl: None }
    }

    fn expiring(self, Expiry { at_ms, ttl }: Expiry) -> Found {
        Found { record: Record { expires_ms: at_ms, ..self.record }, ttl, ..self }
    }
}

/// Returns a hash that stands for a name or a value in memory.
fn fingerprint(of: &impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish()
}

/// Takes the records of a file, one after another.
type Sink<'a> = &'a mut dyn FnMut(Found) -> Result<(), Halt>;

/// The result of an import.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Imported {
    /// Records written by this run.
    pub records: u64,
    /// Written records that had no value before.
    pub(crate) added: u64,
    /// Written records that had another value.
    pub(crate) replaced: u64,
    /// Written records that had the same value.
    pub(crate) unchanged: u64,
    /// Records that were left out, because they have expired.
    pub(crate) expired: u64,
    /// Keys of etcd that were left out, because the file lacks the time of their lease.
    pub(crate) leased: u64,
    /// Bytes of the input that this run has read.
    pub(crate) bytes: u64,
    /// Records that an earlier run had written.
    pub(crate) skipped: u64,
    /// The duration of this run.
    pub seconds: f64,
}

/// Runs `duet import`.
pub async fn run(client: &Client, args: &Import, printer: Printer) -> Result<(), Failure> {
    let done = import_file(client, args, Trust::Check).await?;
    printer.answer(&done, || {
        let rate = done.records as f64 / done.seconds.max(1e-9);
        let mut text = format!(
            "{} ({}) in {:.1} s, {} a second: {} added, {} replaced",
            counted(done.records, "record"),
            size(done.bytes),
            done.seconds,
            count(rate as u64),
            count(done.added),
            count(done.replaced),
        );
        let others = [
            (done.unchanged, "unchanged"),
            (done.records - done.added - done.replaced - done.unchanged, "not compared"),
            (done.expired + done.leased, "skipped"),
            (done.skipped, "already imported before"),
        ];
        for (number, what) in others.into_iter().filter(|(number, _)| *number > 0) {
            text += &format!(", {} {what}", count(number));
        }
        text
    })
}

/// Whether a file is checked before its first record is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Trust {
    /// It may be any file.
    Check,
    /// `duet` wrote it.
    Own,
}

/// Imports a file, with progress on standard error.
pub async fn import_file(client: &Client, args: &Import, trust: Trust) -> Result<Imported, Failure> {
    // A record that may have been written is written again, as after an interruption.
    let namespace = open(client, &args.namespace, false)?.repeatable(true);
    let job = Job { trust, ..Job::of(args) };
    let stream = args.state.is_some() || trust == Trust::Own;
    let checking = ProgressBar::new_spinner().with_message("checking the file");
    checking.enable_steady_tick(Duration::from_millis(100));
    let plan = blocking(move || job.prepare(stream)).await;
    checking.finish_and_clear();
    let plan = plan?;
    plan.announce();
    let (cluster, id) = place(client, &args.namespace).unzip();
    let import = ImportId {
        cluster,
        namespace: args.namespace.to_string(),
        id: id.flatten(),
        format: plan.form.format(),
        delimiter: plan.form.delimiter(),
    };
    let begun = args.state.as_deref().map(Progress::load).transpose()?.flatten();
    begun.as_ref().map_or(Ok(()), |begun| begun.check(&import))?;
    let (done, records) = begun.map_or((TextPosition::default(), 0), |begun| (begun.done, begun.records));
    let progress = Progress { import, done, records };
    let (comparer, may_replace) = match trust {
        Trust::Own => (None, true),
        Trust::Check => {
            let (comparer, may_replace) = ask_before_replacing(&namespace, &plan, &progress, args).await?;
            (Some(comparer), may_replace)
        }
    };

    let len = plan.len;
    let leased = plan.findings.leased;
    let is_etcd = plan.findings.revision > 0;
    let revision = if is_etcd { continuity::revision(&namespace).await.ok().flatten() } else { None };
    let elements = if trust == Trust::Own { Elements::Restore } else { Elements::Set };
    let target = Target {
        batches: batches::SharedBatches::new(&namespace),
        namespace,
        elements,
        has_leases: revision.is_some(),
        is_restore: trust == Trust::Own,
        comparer,
        may_replace,
    };
    let writer = Writer::new(&target, args, bar(len), progress.clone());
    // If the state cannot be saved, the user must know before the first record is written.
    writer.save()?;
    let snapshot = if let Source::Snapshot(snapshot) = &plan.source { Some(snapshot.clone()) } else { None };
    if let Some(snapshot) = &snapshot {
        let table =
            snapshot.rights(&args.namespace).map_err(|fault| fault.failure(&args.file, &args.namespace, false))?;
        let closed = table.as_ref().is_some_and(|table| table.closed);
        Access { name: Some(&args.namespace), table: table.as_ref(), closed }.restore(client, false).await?;
    }
    if revision.is_some_and(|revision| revision <= plan.findings.revision) {
        exceed_revision(client, &args.namespace, plan.findings.revision, snapshot.is_some()).await?;
    }
    let done = writer.run(read_ahead(plan, Some(&progress))).await?;
    // Leases without keys continue, too.
    for (id, ttl_ms) in snapshot.iter().filter(|_| target.has_leases).flat_map(|snapshot| snapshot.leases.clone()) {
        target.namespace.routing().run(Op::Lease { id, change: LeaseChange::Grant { ttl_ms } }).await?;
    }
    Ok(Imported { leased, ..done })
}

/// Returns whether the import of a file that `duet` has written may replace a value.
pub(crate) async fn may_replace(client: &Client, args: &Import) -> Result<bool, Failure> {
    let job = Job { trust: Trust::Own, ..Job::of(args) };
    let plan = blocking(move || job.prepare(true)).await?;
    let comparer = Comparer::new(&open(client, &args.namespace, false)?, false).await;
    Ok(!Comparison::of(&comparer, plan, None, args).await?.losses(args).is_empty())
}

/// Lets the revisions of a namespace continue above those of an etcd. That needs the role admin, so only a snapshot
/// makes it `required`.
async fn exceed_revision(
    client: &Client,
    name: &NamespaceName,
    revision: u64,
    required: bool,
) -> Result<(), Failure> {
    match continuity::raise_revision(client, name, revision).await {
        Ok(()) => say(format!("the revisions of {name} continue above those of etcd")),
        Err(failure) if required => return Err(failure.context("cannot continue the revisions of etcd")),
        Err(failure) => {
            say(format!("warning: revisions fall, so restart the programs that have used etcd: {failure}"))
        }
    }
    Ok(())
}

/// Prints the records that `duet import --dry-run` would store. Needs no cluster.
pub async fn dry_run(args: &Import, printer: Printer) -> Result<(), Failure> {
    let job = Job::of(args);
    let plan = blocking(move || job.prepare(false)).await?;
    plan.announce();
    plan.repeats.loss().into_iter().for_each(say);
    let records = blocking(move || plan.print(printer)).await?;
    say(format!("{} would be written to {}; nothing was stored", counted(records, "record"), args.namespace));
    Ok(())
}

/// All records of a file, in order.
pub fn records(args: &Import) -> Result<Vec<(Bytes, Bytes)>, Failure> {
    let mut records = Vec::new();
    Job::of(args).prepare(true)?.read(None, &mut |Found { record, .. }| {
        records.push((record.name.key().clone(), record.value));
        Ok(())
    })?;
    Ok(records)
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    if is_simulated() {
        return work();
    }
    spawn_blocking(work).await.map_err(|error| Failure::failed(error.to_string()))?
}

/// A bar for a file of a known length, or a spinner.
pub fn bar(len: Option<u64>) -> ProgressBar {
    let (bar, template) = match len {
        Some(len) => (ProgressBar::new(len), "  {bar:40.cyan/dim} {percent:>3} %  {msg}  {elapsed} (still {eta})"),
        None => (ProgressBar::new_spinner(), "  {spinner} {bytes}  {msg}  {elapsed}"),
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style.progress_chars("━╸─"));
    }
    bar
}

/// A file and the place where its records shall go.
#[derive(Clone)]
struct Job {
    file: Arc<Path>,
    namespace: NamespaceName,
    told: Told,
    trust: Trust,
}

impl Job {
    fn of(args: &Import) -> Job {
        let hints = Hints {
            separator: args.delimiter,
            heading: args.heading.then_some(true).or(args.no_heading.then_some(false)),
            columns: args.columns,
            certain: false,
        };
        let told = Told { format: args.format, hints };
        Job { file: args.file.as_path().into(), namespace: args.namespace.clone(), told, trust: Trust::Check }
    }

    /// Finds the form of the file. Checks all records, unless they can be streamed and shall be.
    fn prepare(self, stream: bool) -> Result<Plan, Failure> {
        let has_no_columns =
            matches!(self.told.format, Some(ImportFormat::Jsonl | ImportFormat::Env | ImportFormat::Properties));
        if has_no_columns && (self.told.hints.separator.is_some() || self.told.hints.columns.is_some()) {
            return Err(Failure::usage(
                "--delimiter and --columns are for csv and tsv; leave out one of the options",
            ));
        }
        let mut repeats = Repeats::default();
        let mut source = Source::of(&self.file)?;
        let len = source.len();
        let mut gzip = false;
        let found = (|| {
            let is_file = matches!(source, Source::File(_));
            let mut input = source.open()?;
            gzip = input.coding.gzip;
            let plain = input.coding == input::Coding::default();
            if stream || !is_file {
                let form;
                (form, input) = form::streamed(input, self.told)?;
                if let Some(form) = form {
                    input.release();
                    return Ok((form, Findings::default(), Some(input), plain));
                }
            }
            let form = if etcd::is_snapshot(input.head()?) {
                let file =
                    if is_file && plain { std::fs::File::open(&self.file)? } else { input.into_temporary_file()? };
                source = Source::Snapshot(Arc::new(Snapshot::open(file)?));
                Form::Snapshot
            } else {
                if !is_file {
                    source = input.into_memory()?;
                }
                form::recognize(&self.file, &source, self.told)?
            };
            let mut findings = check(&source, form, self.trust, &mut repeats)?;
            // Only the end of the file has shown that the fields of its object are the records.
            if findings.dialect == Some(json::Dialect::Fields) {
                findings = check(&source, Form::Json(findings.dialect), self.trust, &mut repeats)?;
            }
            Ok((if findings.dialect.is_some() { Form::Json(findings.dialect) } else { form }, findings, None, plain))
        })();
        let (form, findings, input, plain) =
            found.map_err(|fault: Fault| fault.failure(&self.file, &self.namespace, gzip))?;
        Ok(Plan {
            job: self,
            source,
            form,
            findings,
            repeats,
            input,
            gzip,
            len: len.filter(|_| plain && form != Form::Snapshot),
        })
    }
}

/// Reads all records without storing them.
fn check(source: &Source, form: Form, trust: Trust, repeats: &mut Repeats) -> Result<Findings, Fault> {
    let mut values = HashMap::new();
    let result = read_all(source, form, None, None, &mut |found| {
        check_expiry(&found, trust)?;
        let Found { record, line, .. } = found;
        if record.name.key().is_empty() {
            return Err(Fault::at(line, "the key is empty").into());
        }

        let name = Named(record.name.key().clone());
        let value = fingerprint(&record.value);
        if values.insert(fingerprint(&record.name), value).is_some_and(|earlier| earlier != value) {
            repeats.note(&name, line);
        }

        let op = match record.name {
            Name::Key(key) => Op::Write { mutation: Mutation::put(key, record.value) },
            Name::Element(element) => Op::Batch {
                actions: Vec::from_iter(Elements::Set.actions(element, record.value).into_iter().map(Action::Typed)),
            },
        };
        op.validate(limits::VALUE_MAX).map_err(|error| Halt::from(Fault::at(line, format!("key {name}: {error}"))))
    });
    match result {
        Ok(findings) => Ok(findings),
        Err(Halt::Fault(fault)) => Err(fault),
        Err(Halt::Enough) => Ok(Findings::default()),
    }
}

/// Refuses an expiry in another unit. The times of a backup and of a lease come from a clock, so their unit is right.
fn check_expiry(Found { record, line, .. }: &Found, trust: Trust) -> Result<(), Fault> {
    let doubtful = record.expires_ms.filter(|_| trust == Trust::Check && record.lease.is_none());
    doubtful.map_or(Ok(()), expiry::check_unit).map_err(|why| Fault::at(*line, why).of_key(record.name.key()))
}

/// Hands all records of a source to `sink`. `input` is its text, if that is open. It must still be the same up to `done`.
fn read_all(
    source: &Source,
    form: Form,
    input: Option<Input>,
    done: Option<TextPosition>,
    sink: Sink<'_>,
) -> Result<Findings, Halt> {
    if let Source::Snapshot(snapshot) = source {
        return snapshot.read(done, sink);
    }
    let mut input = input.map_or_else(|| source.open(), Ok)?;
    input.release();
    if let Some(done) = done {
        input.expect(done);
    }
    form.read(input, sink)
}

/// A file whose form is known.
struct Plan {
    job: Job,
    source: Source,
    form: Form,
    findings: Findings,
    repeats: Repeats,
    /// The open file, if its first record was read already.
    input: Option<Input>,
    gzip: bool,
    /// Its length, if positions in the text are positions in the file.
    len: Option<u64>,
}

impl Plan {
    /// Returns the plan for one more pass over a file that is no stream.
    fn again(&self) -> Plan {
        Plan {
            job: self.job.clone(),
            source: self.source.clone(),
            findings: self.findings.clone(),
            repeats: Repeats::default(),
            input: None,
            ..*self
        }
    }

    /// Says what the file has and the namespace will not.
    fn announce(&self) {
        let Findings { flagged, leased, .. } = self.findings;
        if self.form.has_heading() {
            say("the first row names the columns and is left out; to store it, add --no-heading");
        }
        if self.form == Form::Json(Some(json::Dialect::Fields)) {
            say("the file is one object: each of its fields is a record");
        }
        if self.form == Form::Json(Some(json::Dialect::Consul)) {
            say("the file is an export of Consul: its values are decoded from base64");
        }
        if let Form::Csv(csv) = self.form {
            let unused = Vec::from_iter(csv.layout.unused().into_iter().map(|column| column + 1));
            if !unused.is_empty() {
                say(format!("--columns leaves out these columns: {}", some_of(&unused)));
            }
            if csv.spaced {
                say("the spaces after the separator are left out");
            }
        }
        if flagged > 0 {
            let keys = if flagged == 1 { "1 key has".to_owned() } else { format!("{} keys have", count(flagged)) };
            say(format!("{keys} flags, which Duet does not keep"));
        }
        if leased > 0 {
            let keys = if leased == 1 { "1 key has".to_owned() } else { format!("{} keys have", count(leased)) };
            say(format!(
                "{keys} a lease whose time the file lacks. Such keys are left out; \
                 a file of etcdctl snapshot save keeps them"
            ));
        }
    }

    /// Reads the file from its beginning. Leaves out the records before `done`.
    fn read(mut self, progress: Option<&Progress>, sink: Sink<'_>) -> Result<(), Failure> {
        let mut skip = progress.map_or(0, |progress| progress.records);
        let done = progress.map(|progress| progress.done);
        let result = read_all(&self.source, self.form, self.input.take(), done, &mut |record| {
            if skip > 0 {
                skip -= 1;
                return Ok(());
            }
            check_expiry(&record, self.job.trust)?;
            sink(record)
        });
        match result {
            Ok(_) | Err(Halt::Enough) => Ok(()),
            Err(Halt::Fault(fault)) => Err(fault.failure(&self.job.file, &self.job.namespace, self.gzip)),
        }
    }

    /// Writes all records to standard output, as `duet export` does; returns their number.
    fn print(self, printer: Printer) -> Result<u64, Failure> {
        let mut records = 0;
        let mut lines = String::new();
        let mut failure = None;
        let mut flush = |lines: &mut String| {
            let more = printer.more(lines.as_bytes());
            lines.clear();
            more.unwrap_or_else(|error| {
                failure = Some(error);
                false
            })
        };
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.read(None, &mut |Found { record, ttl, .. }| {
            let expires_ms = record.expires_ms.or(ttl.map(|ttl| (now + ttl).as_millis() as u64));
            records += 1;
            lines += &Record { expires_ms, ..record }.json_line();
            if lines.len() > 1 << 16 && !flush(&mut lines) { Err(Halt::Enough) } else { Ok(()) }
        })?;
        flush(&mut lines);
        failure.map_or(Ok(records), Err)
    }
}

/// A record that was read, and the room that it takes until it is written.
type Ahead = (Found, Option<OwnedSemaphorePermit>);

/// Reads and parses on a thread of its own, a little ahead of the writer.
fn read_ahead(plan: Plan, progress: Option<&Progress>) -> mpsc::Receiver<Result<Ahead, Failure>> {
    let (to, records) = mpsc::channel(1024);
    if is_simulated() {
        let full = || Halt::Fault(Fault::at(0, "a simulation imports only small files"));
        let mut send = |found| to.try_send(Ok((found, None))).ok().ok_or_else(full);
        if let Err(failure) = plan.read(progress, &mut send) {
            drop(to.try_send(Err(failure)));
        }
        return records;
    }
    let room = Arc::new(Semaphore::new(AHEAD));
    let runtime = Handle::current();
    let progress = progress.cloned();
    spawn_blocking(move || {
        let result = plan.read(progress.as_ref(), &mut |found| {
            let bytes = found.record.bytes().min(AHEAD);
            let send = async { to.send(Ok((found, room.clone().acquire_many_owned(bytes as u32).await.ok()))).await };
            runtime.block_on(send).map_err(|_| Halt::Enough)
        });
        if let Err(failure) = result {
            // The writer has stopped if it takes no more.
            let _ = to.blocking_send(Err(failure));
        }
    });
    records
}
