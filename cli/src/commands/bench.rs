//! `duet bench`: measures the throughput and latency of a namespace with a load of `duet-bench`.

use duet_bench::{Duet, Glimpse, Load, LoadError, Report, RequestStats};
use duet_client::{Client, NewNamespace};
use duet_command::{
    args::Globals,
    connection::{connect, open},
    entries::first_key,
    failure::{Exit, Failure},
    output::{Printer, count, counted, say, table},
    prompt::confirm,
    signals::Stop,
};
use duet_proto::Error;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;
use tokio::task::spawn_blocking;

use crate::args::Bench;

/// The measurement and its namespace.
#[derive(Debug, Serialize)]
struct Document {
    namespace: String,
    #[serde(flatten)]
    report: Report,
}

/// Runs the command.
pub(crate) async fn run(client: &Client, args: &Bench, globals: &Globals, printer: Printer) -> Result<Exit, Failure> {
    // Catch signals before the namespace is created, so that it is always deleted.
    let mut stop = Stop::new()?;
    let made = prepare(client, args).await?;
    let result = tokio::select! {
        result = async {
            let writes = args.workload.writes() || args.workload.needs_keys() && !args.filled;
            if writes && !made && !args.yes {
                spare(client, args).await?;
            }
            measure(client, args, globals).await
        } => result,
        () = stop.asked() => Err(Failure::failed("interrupted")),
    };
    let deleted = match made {
        true => client.admin().delete_namespace(args.namespace.as_str()).await,
        false => Ok(()),
    };
    let document = Document { namespace: args.namespace.to_string(), report: result? };
    printer.answer(&document, || document.render())?;
    deleted?;
    Ok(document.exit())
}

/// Creates the namespace if it does not exist. Returns whether it did.
async fn prepare(client: &Client, args: &Bench) -> Result<bool, Failure> {
    let new = NewNamespace { mode: args.mode, ..NewNamespace::strong() };
    let created = client.admin().create_namespace(args.namespace.as_str(), new).await;
    let Err(refused) = created else { return Ok(true) };
    match refused.cluster() {
        Some(Error::NamespaceExists { .. }) => Ok(false),
        Some(Error::Unauthorized { .. }) => {
            // Without the role admin, only a read shows whether the namespace exists.
            let read = open(client, &args.namespace, true)?.get(duet_bench::key(0)).await;
            match read.as_ref().map_err(|error| error.cluster()) {
                Err(Some(Error::NamespaceNotFound { .. })) => {
                    Err(Failure::from(refused).context(format!("cannot create namespace {}", args.namespace)))
                }
                _ => Ok(false),
            }
        }
        _ => Err(refused.into()),
    }
}

/// Asks for confirmation before test data is written into a namespace with other data.
async fn spare(client: &Client, args: &Bench) -> Result<(), Failure> {
    match first_key(client, &args.namespace).await? {
        Some(key) if !duet_bench::is_key(&key) => {
            let what = format!(
                "{} already contains data. The benchmark writes up to {} into it and does not delete them.",
                args.namespace,
                counted(args.keys, "test record")
            );
            let name = args.namespace.clone();
            // On a thread of its own, so that Ctrl-C works while it waits for the answer.
            spawn_blocking(move || confirm(&name, &what)).await.map_err(|error| Failure::failed(error.to_string()))?
        }
        _ => Ok(()),
    }
}

async fn measure(client: &Client, args: &Bench, globals: &Globals) -> Result<Report, Failure> {
    let mut targets = vec![Duet(open(client, &args.namespace, args.local)?)];
    for _ in 1..args.connections {
        targets.push(Duet(open(&connect(globals).await?, &args.namespace, args.local)?));
    }
    let load = args.load();
    if args.workload.needs_keys() && !args.filled {
        say(format!("writing {} keys …", count(args.keys)));
        duet_bench::fill(&load, &targets).await.map_err(load_failure)?;
    }
    let bar = Bar::new(&load);
    let report = duet_bench::run(&load, &targets, |glimpse| bar.show(glimpse)).await;
    bar.0.finish_and_clear();
    report.map_err(load_failure)
}

/// The progress on a terminal.
struct Bar(ProgressBar);

impl Bar {
    fn new(load: &Load) -> Bar {
        let bar = ProgressBar::new((load.warm_up + load.duration).as_millis() as u64);
        // The template is a constant, so an error is impossible; the default bar would do.
        if let Ok(style) = ProgressStyle::with_template("{bar:24} {msg}") {
            bar.set_style(style);
        }
        bar.set_message("…");
        Bar(bar)
    }

    fn show(&self, glimpse: Glimpse) {
        self.0.set_position(glimpse.elapsed.as_millis() as u64);
        self.0.set_message(line(&glimpse));
    }
}

fn line(glimpse: &Glimpse) -> String {
    let left = glimpse.whole.saturating_sub(glimpse.elapsed).as_secs_f64();
    format!(
        "{} op/s  p99 {:.2} ms  {}  {}{left:.0} s left",
        count(glimpse.per_second as u64),
        glimpse.p99.as_secs_f64() * 1e3,
        counted(glimpse.failed, "error"),
        if glimpse.warming { "warming up, " } else { "" },
    )
}

fn load_failure(error: LoadError) -> Failure {
    Failure::failed(error.to_string())
}

impl Document {
    /// A measurement without a single answer has failed.
    fn exit(&self) -> Exit {
        if self.report.all.requests == 0 { Exit::Failed } else { Exit::Done }
    }

    fn render(&self) -> String {
        let report = &self.report;
        let ms = |us: f64| format!("{:.2}", us / 1000.0);
        let row = |name: &str, line: &RequestStats| {
            let t = &line.latency_us;
            let mut cells = vec![name.to_owned(), count(line.requests), count(line.per_second as u64), ms(t.mean)];
            cells.extend([t.p50, t.p90, t.p99, t.p999, t.max].map(|us| ms(us as f64)));
            cells.extend([line.errors, line.unknown].map(count));
            cells
        };
        let mut rows: Vec<Vec<String>> = report.kinds.iter().map(|(kind, line)| row(kind, line)).collect();
        if report.kinds.len() > 1 {
            rows.push(row("all", &report.all));
        }
        let mut text = format!(
            "{} on {}: {}{} clients, {} keys {}, values of {} bytes, {:.1} s; latencies in ms\n\n",
            report.workload,
            self.namespace,
            report.rate.map(|rate| format!("{} requests a second, ", count(rate))).unwrap_or_default(),
            report.clients,
            count(report.keys),
            report.keys_chosen,
            report.value_size,
            report.seconds,
        );
        let headers = [
            "",
            ">REQUESTS",
            ">PER SECOND",
            ">MEAN",
            ">P50",
            ">P90",
            ">P99",
            ">P99.9",
            ">MAX",
            ">ERRORS",
            ">UNKNOWN",
        ];
        text += &table(&headers, rows);
        report.errors.iter().for_each(|(code, number)| text += &format!("✗ {} × {code}\n", count(*number)));
        if report.all.requests == 0 && report.errors.is_empty() {
            text += "✗ no request was answered during the measurement\n";
        }
        if report.all.absent > 0 {
            text += &format!("! {} found no value\n", counted(report.all.absent, "read"));
        }
        if report.unsent > 0 {
            let unsent = count(report.unsent);
            text += &format!(
                "✗ {unsent} requests could not be sent in time: the rate is too high for this cluster or for \
                 {} clients\n",
                report.clients
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn the_line_says_how_it_goes() {
        let glimpse = Glimpse {
            elapsed: Duration::from_secs(3),
            whole: Duration::from_secs(12),
            warming: false,
            per_second: 12_345.6,
            p99: Duration::from_micros(2340),
            failed: 7,
        };
        assert_eq!(line(&glimpse), "12,345 op/s  p99 2.34 ms  7 errors  9 s left");
        assert!(line(&Glimpse { warming: true, ..glimpse }).ends_with("warming up, 9 s left"));
    }

    #[test]
    fn what_measured_nothing_has_failed() {
        let document = Document { namespace: "bench".into(), report: Report::default() };
        assert_eq!(document.exit(), Exit::Failed);
        assert!(document.render().contains("no request"), "{}", document.render());
    }
}
