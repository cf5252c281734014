//! The operations through the command of each system. Every operation starts a process, as a script does.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context, Result, ensure};
use duet_kit::{go_program, installed};
use serde_json::json;
use tempfile::TempDir;

use super::{
    Store,
    program::{Program, finish},
    redis, unsupported,
};
use crate::{
    comparison::Nodes,
    wide::{
        job::{Job, Record},
        load::Op,
    },
};

/// The files of a job, in the working directory of its commands.
const RECORDS: &str = "records.jsonl";
const SNAPSHOT: &str = "snapshot";
const BACKUP: &str = "backup";

/// The command `duet`.
pub(in crate::wide) struct DuetCommand {
    duet: Program,
    folder: TempDir,
}

impl DuetCommand {
    pub(in crate::wide) fn new(nodes: &Nodes) -> Result<DuetCommand> {
        let folder = new_folder()?;
        Ok(DuetCommand { duet: in_folder(nodes.command()?, &folder), folder })
    }
}

impl Store for DuetCommand {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        let namespace = job.namespace;
        let name = job.name.as_str();
        let prefix = job.prefix.as_str();
        let key = record.key.as_str();
        let limit = job.size.to_string();
        let arguments = match op {
            Op::Put => vec!["put", namespace, key, record.text()],
            Op::Get => vec!["get", namespace, key],
            Op::Scan => vec!["scan", namespace, "--prefix", prefix, "--limit", &limit],
            Op::ScanBackwards => vec!["scan", namespace, "--prefix", prefix, "--limit", &limit, "--reverse"],
            Op::Count => vec!["scan", namespace, "--prefix", prefix, "--count"],
            Op::DeletePrefix => vec!["del", namespace, "--prefix", prefix, "--yes"],
            Op::Lock => vec!["lock", namespace, name, "--", "true"],

            Op::Add => vec!["add", namespace, key],
            Op::AddMember => vec!["set", "add", namespace, name, key],
            Op::SetSize => vec!["set", "size", namespace, name],
            Op::DeleteSet => vec!["del", namespace, name],
            Op::SetField => vec!["map", "set", namespace, name, key, record.text()],

            Op::WriteFile => {
                let line = |record: &Record| format!("{}\n", json!({ "key": record.key, "value": record.text() }));
                return write_records(self.folder.path(), job, |record| Ok(line(record).into())).map(|()| None);
            }
            Op::Import => vec!["import", namespace, RECORDS, "--yes"],
            Op::Export => vec!["export", namespace, RECORDS, "--prefix", prefix],
            Op::SaveSnapshot => vec!["snapshot", "save", SNAPSHOT, namespace],
            Op::RestoreSnapshot => vec!["snapshot", "restore", SNAPSHOT, namespace],
            Op::Backup => vec!["backup", BACKUP],
            Op::RestoreBackup => vec!["restore", BACKUP, namespace],
            Op::DeleteNamespace => vec!["ns", "delete", namespace, "--yes"],
            Op::CreateNamespace => vec!["ns", "create", namespace],
            _ => return Err(unsupported(op)),
        };

        let output = self.duet.run(&arguments).await?;
        Ok(match op {
            Op::Scan | Op::ScanBackwards => Some(output.lines().count() as u64),
            Op::Count | Op::SetSize => Some(output.trim().parse()?),
            _ => None,
        })
    }
}

/// The paths of etcd's programs.
pub(in crate::wide) struct EtcdPrograms {
    etcdctl: PathBuf,
    etcdutl: PathBuf,
}

impl EtcdPrograms {
    pub(in crate::wide) fn build() -> Result<EtcdPrograms> {
        Ok(EtcdPrograms { etcdctl: go_program("etcdctl")?, etcdutl: go_program("etcdutl")? })
    }
}

/// The commands `etcdctl` and `etcdutl`.
pub(in crate::wide) struct EtcdCommand {
    etcdctl: Program,
    etcdutl: Program,
    folder: TempDir,
}

impl EtcdCommand {
    pub(in crate::wide) fn new(programs: &EtcdPrograms, url: &str) -> Result<EtcdCommand> {
        let folder = new_folder()?;
        let mut etcdctl = Command::new(&programs.etcdctl);
        etcdctl.args(["--endpoints", url, "--command-timeout", "10m"]);
        let etcdutl = Command::new(&programs.etcdutl);
        Ok(EtcdCommand { etcdctl: in_folder(etcdctl, &folder), etcdutl: in_folder(etcdutl, &folder), folder })
    }
}

impl Store for EtcdCommand {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        let prefix = job.prefix.as_str();
        let key = record.key.as_str();
        let arguments = match op {
            Op::Put => vec!["put", key, record.text()],
            Op::Get => vec!["get", key],
            Op::Scan => vec!["get", "--prefix", prefix],
            Op::ScanBackwards => vec!["get", "--prefix", prefix, "--sort-by", "KEY", "--order", "DESCEND"],
            Op::Count => vec!["get", "--prefix", prefix, "--count-only", "--write-out", "fields"],
            Op::DeletePrefix => vec!["del", "--prefix", prefix],
            Op::Lock => vec!["lock", &job.name, "true"],

            Op::Export => {
                let mut export = self.etcdctl.command(&["get", "--prefix", prefix, "--write-out", "json"]);
                export.stdout(File::create(self.folder.path().join(RECORDS))?);
                return finish(&mut export).await.map(|_| None);
            }
            Op::SaveSnapshot => vec!["snapshot", "save", SNAPSHOT],
            // etcd restores a snapshot offline, into the directory of one new member.
            Op::DeleteNamespace => return Ok(None),
            Op::RestoreSnapshot => return self.etcdutl.run(&["snapshot", "restore", SNAPSHOT]).await.map(|_| None),
            _ => return Err(unsupported(op)),
        };

        let output = self.etcdctl.run(&arguments).await?;
        Ok(match op {
            // A key and its value have a line each.
            Op::Get | Op::Scan | Op::ScanBackwards => Some(output.lines().count() as u64 / 2),
            Op::Count => {
                let count = output.lines().find_map(|line| line.strip_prefix("\"Count\" : "));
                Some(count.context("the output has no count")?.parse()?)
            }
            Op::DeletePrefix => Some(output.trim().parse()?),
            _ => None,
        })
    }
}

/// The command `redis-cli`.
pub(in crate::wide) struct RedisCommand {
    redis_cli: Program,
    folder: TempDir,
}

impl RedisCommand {
    pub(in crate::wide) fn new(url: &str) -> Result<RedisCommand> {
        let mut redis_cli = Command::new(installed("redis-cli")?);
        // With `-e`, an error of the server becomes an exit code.
        redis_cli.args(["-e", "-u", url]);
        Ok(RedisCommand { redis_cli: Program(redis_cli), folder: new_folder()? })
    }
}

impl Store for RedisCommand {
    async fn run(&mut self, op: Op, job: &Job, record: &Record) -> Result<Option<u64>> {
        match op {
            Op::CreateNamespace => {}
            Op::WriteFile => {
                let packed = |record: &Record| Ok(redis::command(Op::Put, job, record)?.get_packed_command());
                write_records(self.folder.path(), job, packed)?;
            }
            Op::Import => {
                let records = File::open(self.folder.path().join(RECORDS))?;
                let output = finish(self.redis_cli.command(&["--pipe"]).stdin(records)).await?;
                ensure!(output.contains(&format!("errors: 0, replies: {}", job.size)), "{output}");
            }
            _ => {
                let output = self.redis_cli.run(&redis::words(op, job, record)?).await?;
                return Ok(output.trim().parse().ok());
            }
        }
        Ok(None)
    }
}

fn new_folder() -> Result<TempDir> {
    Ok(TempDir::with_prefix("duet-bench-files-")?)
}

fn in_folder(mut command: Command, folder: &TempDir) -> Program {
    command.current_dir(folder);
    Program(command)
}

/// Writes all records of a job into the file that an import reads.
fn write_records(folder: &Path, job: &Job, encode: impl Fn(&Record) -> Result<Vec<u8>>) -> Result<()> {
    let mut file = BufWriter::new(File::create(folder.join(RECORDS))?);
    for number in 0..job.size {
        file.write_all(&encode(&job.record(number))?)?;
    }
    // Otherwise the first sync of the measured system would wait for this file.
    Ok(file.into_inner()?.sync_all()?)
}
