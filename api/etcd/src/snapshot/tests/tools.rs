//! Restores snapshots with the tools of etcd and reads them from the restored server.
//!
//! `tools/go-programs` compiles the current tools into `~/.cache/duet/tools/go/bin`. `tools/deps all` unpacks the old
//! ones, and `make test-all` puts them into `PATH`.

use std::{
    env, fs,
    io::Read,
    net::{SocketAddr, TcpListener, TcpStream},
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
    thread,
    time::{Duration, Instant},
};

use aws_lc_rs::digest::{SHA256, digest};
use base64::{Engine, engine::general_purpose::STANDARD};
use duet_proto::{Grant, KeyRange, PasswordHash, Right, User};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const LEASES: [(i64, i64); 2] = [(0x7777, 3600), (0x8888, 7200)];
/// A hash of the password `secret`.
const SECRET_HASH: &str = "$2b$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

/// Restores with etcd 3.5 or later.
#[test]
#[ignore = "make test-all: needs other programs"]
fn etcdutl_restores_snapshots() {
    restore_and_read(&current("etcdutl"), &current("etcd"));
    restore_and_log_in(&current("etcdutl"), &current("etcd"));
}

/// Restores with etcd 3.4, whose `etcdctl` does the work of `etcdutl`.
#[test]
#[ignore = "make test-all: needs other programs"]
fn etcdctl_restores_snapshots() {
    restore_and_read(Path::new("etcdctl"), Path::new("etcd"));
    restore_and_log_in(Path::new("etcdctl"), Path::new("etcd"));
}

/// Starts new clusters whose first member already has the database. Unlike a restore, this needs only the server.
#[test]
#[ignore = "make test-all: needs other programs"]
fn etcd_starts_with_the_database() {
    let etcd = current("etcd");
    for sample in Sample::all() {
        let folder = TempDir::new().unwrap();
        let data = folder.path().join("data");
        fs::create_dir_all(data.join("member/snap")).unwrap();
        io::copy(&mut sample.write(), &mut File::create(data.join("member/snap/db")).unwrap()).unwrap();
        sample.check(&Server::start(&etcd, &data, &free_address()));
    }
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn bbolt_finds_no_damage() {
    let bbolt = current("bbolt");
    for sample in Sample::all() {
        let file = save(sample.write());
        let output = run(Command::new(&bbolt).arg("check").arg(file.path()));
        assert_eq!(String::from_utf8_lossy(&output.stdout), "OK\n");
    }
}

/// The entries of a namespace, and its revision.
struct Sample {
    entries: Vec<KeyValue>,
    revision: i64,
}

impl Sample {
    fn all() -> [Self; 3] {
        // Three entries share each revision. The order of the keys is not the order of the revisions.
        let mut entries: Vec<_> =
            (0..3000).map(|n| entry(&format!("key/{n:05}"), 2 + n * 7 % 1000, "v", 0)).collect();
        entries.push(entry("long", 500, vec![7; 1 << 20], 0));
        entries.push(entry("mortal", 501, "x", LEASES[0].0));
        let mut first = entry("first", 1, "", 0);
        first.create_revision = 1;
        first.version = 1;
        entries.push(first);
        entries.sort_by(|one, other| one.key.cmp(&other.key));
        [
            Self { entries: entries.clone(), revision: 1001 },
            Self { entries, revision: 2000 },
            Self { entries: Vec::new(), revision: 1 },
        ]
    }

    fn write(&self) -> File {
        snapshot(&self.entries, &LEASES, self.revision).unwrap()
    }

    /// Compares a server with the sample, and writes to it.
    fn check(&self, server: &Server) {
        let all = json!({ "key": "AA==", "range_end": "AA==" });
        let range = server.call("kv/range", &all);
        assert_eq!(range["header"]["revision"], self.revision.to_string());
        let entries: Vec<_> = range["kvs"].as_array().into_iter().flatten().map(key_value).collect();
        assert!(entries == self.entries, "the server has other entries than the namespace");

        for (id, ttl) in LEASES {
            let lease = server.call("lease/timetolive", &json!({ "ID": id, "keys": true }));
            assert_eq!(lease["grantedTTL"], ttl.to_string());
            let keys = self.entries.iter().filter(|entry| entry.lease == id).count();
            assert_eq!(lease["keys"].as_array().map_or(0, Vec::len), keys);
        }

        if self.revision > 1 {
            let earlier = json!({ "key": "AA==", "range_end": "AA==", "revision": self.revision - 1 });
            let error = server.call("kv/range", &earlier);
            assert!(error.to_string().contains("compacted"), "{error}");
        }
        let put = server.call("kv/put", &json!({ "key": "bmV3", "value": "" }));
        assert_eq!(put["header"]["revision"], (self.revision + 1).to_string());
    }
}

fn restore_and_read(tool: &Path, etcd: &Path) {
    for sample in Sample::all() {
        let file = save(sample.write());
        let status = run(Command::new(tool).args(["snapshot", "status", "--write-out=json"]).arg(file.path()));
        let status: Value = serde_json::from_slice(&status.stdout).unwrap();
        // In an empty database, the tools find no revision.
        assert_eq!(status["revision"], if sample.entries.is_empty() { 0 } else { sample.revision });

        let folder = TempDir::new().unwrap();
        sample.check(&restore(tool, etcd, file.path(), &folder));
    }
}

/// Restores a closed namespace, in which `ada` is an administrator, and `bob` reads one key.
fn restore_and_log_in(tool: &Path, etcd: &Path) {
    let mut table = RightsTable { closed: true, ..RightsTable::default() };
    for (name, right, range) in [("ada", Right::Admin, KeyRange::all()), ("bob", Right::Read, KeyRange::key("a"))] {
        let password = Some(PasswordHash(SECRET_HASH.into()));
        table.users.insert(name.into(), User { password, roles: [format!("user:{name}")].into() });
        table.roles.insert(format!("user:{name}"), vec![Grant::new("shop", [right]).unwrap().of(range)]);
    }
    let folder = TempDir::new().unwrap();
    let mut writer = SnapshotWriter::create(folder.path()).unwrap();
    writer.add(&entry("a", 2, "salary", 0)).unwrap();
    let server = restore(tool, etcd, save(writer.finish(2, &table).unwrap()).path(), &folder);
    for (command, expected) in [
        ("get a", "user name is empty"),
        ("--user bob:wrong get a", "authentication failed"),
        ("--user bob:secret get a", "salary"),
        ("--user bob:secret get b", "permission denied"),
        ("--user bob:secret put a more", "permission denied"),
        ("--user ada:secret user list", "ada\nbob"),
    ] {
        let mut etcdctl = Command::new("etcdctl");
        etcdctl.env("ETCDCTL_API", "3").args(["--dial-timeout=60s", "--command-timeout=60s", "--endpoints"]);
        let output = etcdctl.arg(server.address.to_string()).args(command.split(' ')).output().unwrap();
        let said = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        assert!(said.contains(expected), "{command}: {said}");
    }
}

/// Writes the file that `etcdctl snapshot save` would leave: the database and its SHA-256.
fn save(mut database: File) -> tempfile::NamedTempFile {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    io::copy(&mut database, &mut file).unwrap();
    let hash = digest(&SHA256, &fs::read(file.path()).unwrap());
    file.write_all(hash.as_ref()).unwrap();
    file
}

/// Restores a snapshot into a folder, and starts a server there.
fn restore(tool: &Path, etcd: &Path, file: &Path, folder: &TempDir) -> Server {
    let data = folder.path().join("data");
    let peer = free_address();
    run(Command::new(tool).args(["snapshot", "restore"]).arg(file).arg("--data-dir").arg(&data).args([
        "--name=test",
        &format!("--initial-cluster=test={peer}"),
        &format!("--initial-advertise-peer-urls={peer}"),
    ]));
    Server::start(etcd, &data, &peer)
}

/// A cluster of one etcd, on loopback.
struct Server {
    process: Child,
    address: SocketAddr,
}

impl Server {
    fn start(etcd: &Path, data: &Path, peer: &str) -> Self {
        let client = free_address();
        let log = data.with_extension("log");
        let process = Command::new(etcd)
            .arg("--data-dir")
            .arg(data)
            .args([
                "--name=test",
                &format!("--initial-cluster=test={peer}"),
                &format!("--initial-advertise-peer-urls={peer}"),
                &format!("--listen-peer-urls={peer}"),
                &format!("--listen-client-urls={client}"),
                &format!("--advertise-client-urls={client}"),
            ])
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let mut server = Self { process, address: client.trim_start_matches("http://").parse().unwrap() };

        let deadline = Instant::now() + Duration::from_secs(60);
        let serves = |answer: String| answer.contains("revision") || answer.contains("user name is empty");
        while !server.post("kv/range", &json!({ "key": "AA==" })).is_some_and(serves) {
            let stopped = server.process.try_wait().unwrap().is_some();
            assert!(!stopped && Instant::now() < deadline, "{}", fs::read_to_string(&log).unwrap());
            thread::sleep(Duration::from_millis(50));
        }
        server
    }

    /// Calls a method through the JSON gateway.
    fn call(&self, method: &str, request: &Value) -> Value {
        let answer = self.post(method, request).expect("the server answers");
        serde_json::from_str(&answer).unwrap_or_else(|error| panic!("{error} in {answer:.500}"))
    }

    fn post(&self, method: &str, request: &Value) -> Option<String> {
        let request = request.to_string();
        let mut stream = TcpStream::connect(self.address).ok()?;
        let length = request.len();
        write!(stream, "POST /v3/{method} HTTP/1.0\r\nContent-Length: {length}\r\n\r\n{request}").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        answer.split_once("\r\n\r\n").map(|(_, body)| body.to_owned())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn key_value(json: &Value) -> KeyValue {
    let bytes = |field: &str| STANDARD.decode(json[field].as_str().unwrap_or_default()).unwrap().into();
    let number = |field: &str| json[field].as_str().map_or(0, |digits| digits.parse().unwrap());
    KeyValue {
        key: bytes("key"),
        create_revision: number("create_revision"),
        mod_revision: number("mod_revision"),
        version: number("version"),
        value: bytes("value"),
        lease: number("lease"),
    }
}

/// Returns the current version of a tool.
fn current(name: &str) -> PathBuf {
    let cache = env::var_os("XDG_CACHE_HOME").filter(|folder| !folder.is_empty());
    let cache = cache.map_or_else(|| env::home_dir().unwrap().join(".cache"), PathBuf::from);
    let tool = cache.join("duet/tools/go/bin").join(name);
    assert!(tool.exists(), "{} does not exist: run sh tools/go-programs", tool.display());
    tool
}

fn free_address() -> String {
    format!("http://{}", TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap())
}

fn run(command: &mut Command) -> Output {
    let output = command.env("ETCDCTL_API", "3").output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    output
}
