//! `duet playground`: runs a cluster on this machine until Ctrl-C.

use std::{io, thread};

use duet_command::{
    contexts::Contexts,
    failure::{Exit, Failure},
    files::quoted,
    output::{Printer, counted, say, table},
    signals::Stop,
};
use nix::unistd::{getpgrp, tcgetpgrp};
use tokio::{sync::mpsc, time::interval};

use super::{Playground, outage, sites, title};
use crate::args;

/// The context of the playground that was started last.
const CONTEXT: &str = "playground";

/// Runs the command.
pub async fn run(options: &args::Playground, printer: Printer) -> Result<Exit, Failure> {
    if let Some(command) = &options.outage {
        return outage::run(command, printer).await.map(|()| Exit::Done);
    }
    let mut stop = Stop::new()?;
    let mut cluster = Playground::prepare(options, false)?;
    let count = cluster.nodes().len();
    say(format!("starting {} in {} …", counted(count as u64, "node"), cluster.dir().display()));
    let start = async {
        cluster.start().await?;
        cluster.start_sites("*").await?;
        if options.etcd { cluster.create_etcd().await } else { Ok(()) }
    };
    let started = tokio::select! {
        started = start => started,
        () = stop.asked() => {
            cluster.stop().await;
            return Ok(Exit::Done);
        }
    };
    if let Err(failure) = started {
        cluster.stop().await;
        return Err(failure);
    }
    let summary = cluster.summary();
    let connect = match save_context(&cluster) {
        Ok(()) => format!("duet context use {CONTEXT}"),
        Err(failure) => {
            say(format!("the context {CONTEXT} was not saved: {failure}"));
            format!("set -a; . {}; set +a", quoted(&summary.env))
        }
    };
    printer.answer(&summary, || {
        let rows = summary.nodes.iter().map(|n| {
            let http = format!("http://{}/metrics", n.http);
            vec![n.id.to_string(), n.address.to_string(), n.pid.to_string(), http, n.log.display().to_string()]
        });
        let nodes = table(&[">NODE", "ADDRESS", ">PID", "METRICS", "LOG"], rows);

        let url = format!("{}/v1/ns/shop", summary.api.first().map_or("", String::as_str));
        let curl = format!(
            "Over HTTP, each of your programs on this machine is an administrator:\n\n  curl -X PUT {url}\n  \
             curl -X PUT {url}/keys/order/1 -d 'two coffees'\n  curl {url}/keys/order/1\n\n"
        );
        if !cluster.etcd_urls().is_empty() {
            let urls = cluster.etcd_urls().join(",");
            return format!(
                "\n{nodes}\nThe cluster serves etcd clients. In another terminal:\n\n  export ETCDCTL_API=3 \
                 ETCDCTL_ENDPOINTS={urls}\n  etcdctl put a b\n  etcdctl get a\n\nThe same data, as Duet sees \
                 it:\n\n  {connect}\n  duet get default a\n\n{curl}Ctrl-C stops the cluster.\n"
            );
        }
        let dir = quoted(&options.dir);
        if let Some(shop) = summary.sites.first().map(|site| &site.name) {
            let rows = summary.sites.iter().map(|site| {
                vec![site.name.clone(), context_of(&site.name), site.pid.to_string(), site.api.clone().unwrap_or_default()]
            });
            let sites = table(&["SITE", "CONTEXT", ">PID", "HTTP API"], rows);
            let there = context_of(shop);
            return format!(
                "\n{nodes}\n{sites}\nThe cluster is ready, and so are its sites. In another terminal:\n\n  {connect}\n  duet ns create \
                 stock\n  duet add stock tea 10\n  duet site list\n  duet playground cut {shop} --dir {dir}\n  duet add stock \
                 tea -2 --defer --context {there}\n  duet playground heal --dir {dir}\n  duet get stock tea\n\nCtrl-C stops \
                 them. The next `duet playground` in this directory starts them again with their data.\n"
            );
        }
        let outage = match cluster.links() {
            Some(_) => format!("To try an outage:\n\n  duet playground cut {count} --dir {dir}\n\n"),
            None => String::new(),
        };
        format!(
            "\n{nodes}\nThe cluster is ready. In another terminal:\n\n  {connect}\n  duet ns \
             create orders\n  duet put orders 1 'two apples'\n  duet get orders 1\n  duet status\n\n{curl}{outage}Ctrl-C \
             stops the cluster. The next `duet playground` in this directory starts it again with its data.\n"
        )
    })?;
    let mut stopped = Vec::new();
    let mut enter = None;
    let mut poll = interval(outage::POLL);
    loop {
        tokio::select! {
            () = stop.asked() => break,
            _ = poll.tick() => cluster.follow_outage(),
            (node, how) = cluster.exited() => {
                stopped.push(node);
                // A background process that reads from its terminal is suspended.
                let start = if is_in_foreground() {
                    enter.get_or_insert_with(read_lines);
                    "press Enter to start it again"
                } else {
                    "stop this playground and run it again to start the node"
                };
                say(format!("{} has stopped: {how}; {start}", title(node)));
            }
            () = next_line(&mut enter) => for node in std::mem::take(&mut stopped) {
                match cluster.spawn(node) {
                    Ok(()) => say(format!("{} is starting", title(node))),
                    Err(failure) => say(format!("{} cannot be started: {failure}", title(node))),
                }
            }
        }
    }
    say("stopping …");
    tokio::select! {
        () = cluster.stop() => Ok(Exit::Done),
        // Asked twice: what still runs is killed as `cluster` is dropped.
        () = stop.asked() => Ok(Exit::Failed),
    }
}

/// Returns the name of a site's context.
pub(super) fn context_of(site: &str) -> String {
    format!("{CONTEXT}-{site}")
}

fn save_context(cluster: &Playground) -> Result<(), Failure> {
    let contexts = Contexts::of_user()?;
    for site in cluster.sites() {
        let name = context_of(&sites::name(site).unwrap_or_default());
        contexts.save(&name.parse().map_err(Failure::failed)?, &cluster.site_context(site))?;
    }
    contexts.save(&CONTEXT.parse().map_err(Failure::failed)?, &cluster.context())
}

fn is_in_foreground() -> bool {
    tcgetpgrp(io::stdin()).is_ok_and(|group| group == getpgrp())
}

/// Reads lines from standard input in a thread, which ends with the process.
fn read_lines() -> mpsc::Receiver<()> {
    let (line, lines) = mpsc::channel(1);
    thread::spawn(move || {
        for _ in io::stdin().lines().map_while(Result::ok) {
            if line.blocking_send(()).is_err() {
                return;
            }
        }
    });
    lines
}

/// Waits for a line; for ever if none is read.
async fn next_line(lines: &mut Option<mpsc::Receiver<()>>) {
    if let Some(open) = lines {
        if open.recv().await.is_some() {
            return;
        }
        *lines = None;
    }
    std::future::pending().await
}
