//! Patroni keeps the state of a PostgreSQL cluster in etcd, through etcd's JSON gateway.

use std::{
    fs::{self, File},
    io::{BufRead, BufReader, Write},
    os::unix::{fs::chown, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    sync::{
        Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    thread::{scope, sleep},
    time::Duration,
};

use anyhow::{Context, Result, anyhow, ensure};
use duet_kit::{EtcdApi, Port, tools, until, until_some};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use tempfile::TempDir;

use super::text;

/// The id of the user `nobody`, and of its group.
const NOBODY: u32 = 65534;

/// A PostgreSQL cluster loses its primary, and then a member of the store that knows which one it is.
#[test]
#[ignore = "make test-all: needs other programs"]
fn patroni_replaces_a_lost_primary() -> Result<()> {
    let is_root = text(&Command::new("id").arg("-u").output()?.stdout).trim() == "0";
    let user = is_root.then_some(NOBODY);
    EtcdApi::with(|api| {
        let mut cluster = PostgresCluster::start(user, &api.endpoints())?;
        let result = lose_members(&mut cluster, api);
        result.map_err(|error| error.context(cluster.logs()))
    })
}

fn lose_members(cluster: &mut PostgresCluster, api: &mut EtcdApi) -> Result<()> {
    let primary = cluster.primary();
    primary.ask("create table ledger (n int primary key)")?;
    cluster.wait_standbys(2)?;
    let ledger = Ledger::default();
    let lost = scope(|scope| {
        let writer = scope.spawn(|| ledger.write(&primary));
        let result = (|| {
            ledger.progress()?;
            let lost = cluster.position(&primary)?;
            cluster.kill(lost)?;
            ledger.progress()?;
            ensure!(cluster.position(&primary)? != lost, "the primary is the node that was killed");
            api.kill(0)?;
            ledger.progress()?;
            api.revive(0)?;
            // It follows the new primary, without the rows that only it had.
            cluster.spawn(lost)?;
            cluster.wait_standbys(2)?;
            ledger.progress()?;
            Ok(lost)
        })();
        ledger.stop.store(true, Relaxed);
        writer.join().map_err(|_| anyhow!("the writer panicked"))??;
        result
    })?;

    let committed = ledger.committed();
    let missing = |sql: &Sql| -> Result<usize> {
        let rows = sql.ask("select n from ledger")?;
        let found: std::collections::HashSet<u32> = rows.lines().filter_map(|row| row.parse().ok()).collect();
        Ok(committed.iter().filter(|row| !found.contains(row)).count())
    };
    let gone = missing(&primary)?;
    ensure!(gone == 0, "{gone} of {} committed rows are gone", committed.len());
    let back = cluster.node(lost);
    until("the replication to the node that is back", || Ok(missing(&back)? == 0))
}

/// Copies Patroni and PostgreSQL, because another user may be unable to reach the cache. Returns the programs' folder.
fn copy_programs(target: &Path) -> Result<PathBuf> {
    let source = tools()?.join("unpacked/patroni");
    ensure!(source.join("complete").exists(), "patroni is missing: run sh tools/deps all");
    ensure!(Command::new("cp").arg("-R").arg(source).arg(target).status()?.success(), "cp has failed");
    ensure!(Command::new("chmod").args(["-R", "a+rX"]).arg(target).status()?.success(), "chmod has failed");
    Ok(target.join("start"))
}

/// PostgreSQL servers, each with a Patroni that looks after it. They end when this is dropped.
struct PostgresCluster {
    folder: TempDir,
    programs: PathBuf,
    /// Runs the servers, if this test runs as root: PostgreSQL refuses root.
    user: Option<u32>,
    nodes: Vec<Node>,
}

struct Node {
    /// Of PostgreSQL and of Patroni's own API.
    ports: [Port; 2],
    patroni: Option<Child>,
}

impl PostgresCluster {
    fn start(user: Option<u32>, endpoints: &[String]) -> Result<PostgresCluster> {
        let folder = TempDir::with_prefix("duet-patroni-")?;
        let programs = copy_programs(&folder.path().join("programs"))?;
        chown(folder.path(), user, None)?;
        let mut cluster = PostgresCluster { folder, programs, user, nodes: Vec::new() };
        for node in 0..3 {
            cluster.nodes.push(Node { ports: [Port::claim()?, Port::claim()?], patroni: None });
            cluster.configure(node, endpoints)?;
            cluster.spawn(node)?;
        }
        Ok(cluster)
    }

    /// A commit is confirmed once a second server has it. The bytes that a killed process has written stay in the kernel,
    /// so the servers need not wait for the disk.
    fn configure(&self, node: usize, endpoints: &[String]) -> Result<()> {
        let [postgres, api] = self.nodes[node].ports.each_ref().map(|port| format!("127.0.0.1:{}", port.number()));
        let folder = self.folder.path().display();
        let programs = self.programs.display();
        let text = format!(
            "\
scope: programs
name: n{node}
restapi: {{listen: '{api}', connect_address: '{api}'}}
etcd3: {{hosts: {endpoints:?}}}
bootstrap:
  dcs:
    ttl: 12
    loop_wait: 1
    retry_timeout: 5
    synchronous_mode: true
    postgresql:
      use_pg_rewind: true
      parameters: {{fsync: 'off', shared_buffers: 16MB, max_connections: 20}}
  initdb: [encoding: UTF8, locale: C, auth: trust, no-sync]
  pg_hba: [host all all 127.0.0.1/32 trust, host replication all 127.0.0.1/32 trust]
postgresql:
  listen: '{postgres}'
  connect_address: '{postgres}'
  data_dir: {folder}/n{node}
  bin_dir: {programs}
  pgpass: {folder}/n{node}.pgpass
  authentication:
    superuser: {{username: postgres}}
    replication: {{username: replicator}}
    rewind: {{username: postgres}}
  parameters: {{unix_socket_directories: '{folder}'}}
"
        );
        Ok(fs::write(self.folder.path().join(format!("n{node}.yml")), text)?)
    }

    fn spawn(&mut self, node: usize) -> Result<()> {
        let log = File::options().create(true).append(true).open(self.log(node))?;
        let mut command = Command::new(self.programs.join("patroni"));
        command.arg(self.folder.path().join(format!("n{node}.yml")));
        command.current_dir(&self.folder).env("HOME", self.folder.path());
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        if let Some(user) = self.user {
            command.uid(user).gid(user);
        }
        self.nodes[node].patroni = Some(command.spawn().context("starting patroni")?);
        Ok(())
    }

    /// Kills a node as the crash of its machine does: Patroni, and all processes of PostgreSQL.
    fn kill(&mut self, node: usize) -> Result<()> {
        let Some(mut patroni) = self.nodes[node].patroni.take() else { return Ok(()) };
        patroni.kill()?;
        patroni.wait()?;
        let Some(postmaster) = self.postmaster(node) else { return Ok(()) };
        let children =
            fs::read_to_string(format!("/proc/{postmaster}/task/{postmaster}/children")).unwrap_or_default();
        for process in [postmaster].into_iter().chain(children.split_whitespace().filter_map(|id| id.parse().ok())) {
            // A child may have ended with its parent.
            let _ = kill(Pid::from_raw(process), Signal::SIGKILL);
        }
        until("the end of PostgreSQL", || Ok(self.postmaster(node).is_none()))
    }

    /// The first process of a node's PostgreSQL, if it runs. A killed one leaves its file behind.
    fn postmaster(&self, node: usize) -> Option<i32> {
        let data = self.folder.path().join(format!("n{node}"));
        let process = fs::read_to_string(data.join("postmaster.pid")).ok()?.lines().next()?.parse().ok()?;
        let works_there = fs::read_link(format!("/proc/{process}/cwd")).is_ok_and(|folder| folder == data);
        works_there.then_some(process)
    }

    /// Waits until so many nodes follow the primary, and commits wait for one of them.
    fn wait_standbys(&self, number: usize) -> Result<()> {
        let sql = "select count(*), count(*) filter (where sync_state = 'sync') from pg_stat_replication \
                   where state = 'streaming'";
        let primary = self.primary();
        until("the replication", || Ok(primary.ask(sql)? == format!("{number}|1")))
    }

    /// Connects to the node that takes writes.
    fn primary(&self) -> Sql {
        let ports = self.nodes.iter().map(|node| node.ports[0].number().to_string()).collect::<Vec<_>>().join(",");
        let hosts = vec!["127.0.0.1"; self.nodes.len()].join(",");
        self.sql(&format!("host={hosts} port={ports} target_session_attrs=read-write"))
    }

    /// Connects to one node.
    fn node(&self, node: usize) -> Sql {
        self.sql(&format!("host=127.0.0.1 port={}", self.nodes[node].ports[0].number()))
    }

    fn sql(&self, address: &str) -> Sql {
        let address = format!("{address} user=postgres dbname=postgres connect_timeout=5");
        Sql { program: self.programs.join("psql"), address }
    }

    /// Returns the node that answers.
    fn position(&self, sql: &Sql) -> Result<usize> {
        let port = sql.ask("select inet_server_port()")?;
        let found = self.nodes.iter().position(|node| node.ports[0].number().to_string() == port);
        found.with_context(|| format!("port {port} belongs to no node"))
    }

    fn log(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("n{node}.log"))
    }

    /// The end of what each node has logged.
    fn logs(&self) -> String {
        let end = |node| {
            let log = fs::read_to_string(self.log(node)).unwrap_or_default();
            let from = log.len().saturating_sub(3000);
            format!("--- patroni {node}:\n{}", String::from_utf8_lossy(&log.as_bytes()[from..]))
        };
        (0..self.nodes.len()).map(end).collect::<Vec<_>>().join("\n")
    }
}

impl Drop for PostgresCluster {
    fn drop(&mut self) {
        for node in 0..self.nodes.len() {
            // It may be gone.
            let _ = self.kill(node);
        }
    }
}

/// PostgreSQL's own client, and where it connects.
struct Sql {
    program: PathBuf,
    address: String,
}

impl Sql {
    fn command(&self) -> Command {
        let mut command = Command::new(&self.program);
        command.args(["-qAtX", "-v", "ON_ERROR_STOP=1", &self.address]).stderr(Stdio::null());
        command
    }

    /// Runs a statement as soon as a server takes it.
    fn ask(&self, statement: &str) -> Result<String> {
        until_some(statement, || {
            let answer = self.command().args(["-c", statement]).output()?;
            Ok(answer.status.success().then(|| text(&answer.stdout).trim().to_owned()))
        })
    }
}

/// A program that inserts one row after the other, and remembers those that PostgreSQL has committed.
#[derive(Default)]
struct Ledger {
    committed: Mutex<Vec<u32>>,
    stop: AtomicBool,
}

impl Ledger {
    fn write(&self, primary: &Sql) -> Result<()> {
        let mut row = 0;
        while !self.stop.load(Relaxed) {
            let mut client = primary.command().stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
            let mut input = client.stdin.take().context("standard input")?;
            let mut lines = BufReader::new(client.stdout.take().context("standard output")?).lines();
            while !self.stop.load(Relaxed) {
                // Whether a row without an answer was committed is unknown, so its number is not used again.
                row += 1;
                let sent = writeln!(input, "insert into ledger values ({row}) returning n;");
                let Some(Ok(answer)) = sent.ok().and_then(|()| lines.next()) else { break };
                ensure!(answer == row.to_string(), "row {row} is answered with {answer:?}");
                self.committed.lock().map_err(|_| anyhow!("a reader panicked"))?.push(row);
            }
            drop(input);
            client.wait()?;
            sleep(Duration::from_millis(50));
        }
        Ok(())
    }

    fn committed(&self) -> Vec<u32> {
        self.committed.lock().map(|rows| rows.clone()).unwrap_or_default()
    }

    /// Waits until more rows are committed.
    fn progress(&self) -> Result<()> {
        let before = self.committed().len();
        until("a commit", || Ok(self.committed().len() >= before + 50))
    }
}
