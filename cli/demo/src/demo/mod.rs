//! `duet demo`: shows crashes, a partition and mode switches under load. It fails if an
//! acknowledged write is missing.
//!
//! ```text
//! strong     an import, a leader that is killed
//! eventual   a partition, with writes on both sides
//!            stock     a strong namespace in the same partition, with deferred writes
//! shop       a site that sells without its link, and through a power failure
//! switch     both namespaces change their mode under load, there and back, with nodes killed
//!            load      clients, and a ledger of their answers; also used by `strong`
//!            watch     follows one switch from the command to its end
//!            timeline  draws the load around it
//!            verdict   compares the ledger with the data
//! ```

mod cart;
mod conflict;
mod eventual;
mod load;
mod shop;
mod stock;
mod strong;
mod switch;
mod timeline;
mod verdict;
mod watch;

use std::{
    fs::File,
    io::{IsTerminal, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use duet_client::{Client, NewNamespace};
use duet_command::{
    args::Globals,
    connection::connect,
    failure::{Exit, Failure, about},
    output::table,
};
use duet_proto::Mode;
use tokio::time::Instant;

use crate::{args, args::Demo, playground::Playground};

/// The time limit for each step of the cluster.
const PATIENCE: Duration = Duration::from_secs(60);
/// The number of records without `--data`.
const RECORDS: usize = 30_000;

/// Runs the demonstration, and stops its cluster in every case.
///
/// # Errors
/// If a step fails or an acknowledged write is missing.
pub async fn run(options: &Demo, globals: &Globals) -> Result<Exit, Failure> {
    // Check the data before a cluster is started.
    if let Some(path) = &options.data {
        File::open(path).map_err(about(path))?;
    }
    let temporary = std::env::temp_dir().join(format!("duet-demo-{}", std::process::id()));
    let dir = options.dir.clone().unwrap_or_else(|| temporary.clone());
    let playground = args::Playground {
        nodes: Some(3),
        sites: 1,
        dir,
        base_port: options.dir.is_none().then_some(0),
        ..Default::default()
    };
    let mut nodes = Playground::prepare(&playground, true)?;
    let data = options.data.clone().map_or_else(|| write_characters(nodes.dir()), Ok)?;
    let result = tokio::select! {
        result = show(&data, globals, &mut nodes) => result,
        _ = tokio::signal::ctrl_c() => Err(Failure::failed("interrupted")),
    };
    nodes.stop().await;
    if options.dir.is_none() {
        if result.is_ok() {
            let _ = std::fs::remove_dir_all(&temporary);
        } else {
            detail(&format!("the files of this run are kept in {}", temporary.display()));
        }
    }
    result.map(|()| Exit::Done)
}

/// Writes a file with a record for each of the first letters and digits of Unicode.
fn write_characters(dir: &Path) -> Result<PathBuf, Failure> {
    let characters = ('0'..=char::MAX).filter(|c| c.is_alphanumeric()).take(RECORDS);
    let text = String::from_iter(characters.map(|c| format!("{:04X};{c}\n", u32::from(c))));
    let path = dir.join("characters.txt");
    std::fs::write(&path, text).map_err(about(&path))?;
    Ok(path)
}

async fn show(data: &Path, globals: &Globals, nodes: &mut Playground) -> Result<(), Failure> {
    let began = Instant::now();
    step(1, "Three nodes");
    nodes.start().await?;
    let summary = nodes.summary();
    let rows = summary.nodes.iter().map(|n| vec![format!("  {}", n.id), n.address.to_string(), n.pid.to_string()]);
    print(&table(&["  NODE", "ADDRESS", ">PID"], rows));
    detail("three duetd processes on this machine, connected by mutual TLS, each with its own store on disk");

    let globals = admin(globals, nodes);
    let client = connect(&globals).await?;
    let records = strong::show(data, &client, nodes).await?;
    let carts = eventual::show(&client, nodes, &globals).await?;
    shop::show(&client, nodes).await?;
    switch::show(&client, nodes, &globals, &switch::Before { records, carts }).await?;
    print(&format!("\n{}", verdict::in_step(&client).await?.render()));
    print(&format!(
        "\nThe demo took {:.0} s. To try a cluster yourself: duet playground\n",
        began.elapsed().as_secs_f64()
    ));
    Ok(())
}

fn admin(globals: &Globals, nodes: &Playground) -> Globals {
    let file = |name: &str| Some(nodes.dir().join(name));
    Globals {
        zone: None,
        only_nodes: Vec::new(),
        endpoints: nodes.summary().endpoints,
        cacert: file("ca.pem"),
        cert: file("admin.pem"),
        private_key: file("admin.key"),
        timeout: globals.timeout.max(PATIENCE),
        no_session: false,
        session: None,
        ..globals.clone()
    }
}

/// Creates a namespace. If an earlier run in this directory has left one, gives it the expected
/// mode and copies.
async fn create(client: &Client, name: &str, new: NewNamespace) -> Result<(), Failure> {
    let admin = client.admin();
    let mode = new.mode;
    let copies = new.copies;
    match admin.create_namespace(name, new).await {
        Err(error) if matches!(error.cluster(), Some(duet_proto::Error::NamespaceExists { .. })) => {}
        other => return Ok(other.map(|_| ())?),
    }
    watch::stable(client, name).await?;
    if admin.namespace(name).await?.mode != mode {
        admin.switch_mode(name, mode, Vec::new()).await?;
        watch::stable(client, name).await?;
    }
    if mode == Mode::Eventual {
        admin.set_copies(name, copies).await?;
        watch::stable(client, name).await?;
    }
    Ok(())
}

fn step(number: u32, title: &str) {
    let (bold, plain) = if std::io::stdout().is_terminal() { ("\x1b[1m", "\x1b[0m") } else { ("", "") };
    print(&format!("\n{bold}{number}  {title}{plain}\n"));
}

fn detail(text: &str) {
    print(if text.is_empty() { "\n".to_owned() } else { format!("   {text}\n") }.as_str());
}

/// Writes to standard output. A closed pipe does not stop the demonstration.
fn print(text: &str) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
