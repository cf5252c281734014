//! The packages: the script that finds build dependencies, the unit, its user and its folder.

use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::{MetadataExt, PermissionsExt, symlink},
    path::PathBuf,
    process::{Command, Output},
};

use duet_kit::installed;
use nix::pty::openpty;

fn packaging(file: &str) -> PathBuf {
    repository("packaging").join(file)
}

fn repository(file: &str) -> PathBuf {
    duet_kit::root().join(file)
}

/// A machine that has `tools` and nothing else.
struct Machine(tempfile::TempDir);

impl Machine {
    fn with(tools: &[&str], uid: u32) -> Machine {
        let machine = Machine(tempfile::tempdir().unwrap());
        symlink("/usr/bin/env", machine.0.path().join("env")).unwrap();
        machine.script("id", &format!("echo {uid}"));
        for tool in tools {
            machine.script(tool, "exit 0");
        }
        machine
    }

    /// Lets a child process write a script. If this process wrote it, a child of another test could inherit the open
    /// file, and starting the script would fail with `ETXTBSY`.
    fn script(&self, name: &str, body: &str) {
        let mut write = Command::new("/bin/sh");
        write.args(["-c", r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#]);
        assert!(write.arg(self.0.path().join(name)).arg(body).status().unwrap().success());
    }

    /// Adds a `sudo` that needs no password, and records its use.
    fn sudo(&self) {
        self.script("sudo", &format!("echo sudo >> {}\n\"$@\"", self.0.path().join("asked").display()));
    }

    /// An `apt-get` that records its arguments, then runs `body`.
    fn apt(&self, body: &str) {
        self.script("apt-get", &format!("echo $1 >> {}\n{body}", self.0.path().join("asked").display()));
    }

    fn command(&self, script: &str) -> Command {
        let mut command = Command::new("/bin/sh");
        command.arg(repository(script)).env_clear();
        command.env("PATH", self.0.path()).env("HOME", self.0.path()).env("DUET_LLVM", self.0.path().join("llvm"));
        command
    }

    fn deps(&self) -> Output {
        self.command("tools/deps").output().unwrap()
    }

    /// Runs `tools/deps` on a terminal, and types an answer. Returns whether the script succeeds.
    fn deps_on_a_terminal(&self, answer: &str) -> bool {
        let terminal = openpty(None, None).unwrap();
        let mut keyboard = File::from(terminal.master);
        writeln!(keyboard, "{answer}").unwrap();

        let mut deps = self.command("tools/deps");
        deps.stdin(terminal.slave.try_clone().unwrap()).stderr(terminal.slave);
        deps.status().unwrap().success()
    }

    fn asked(&self) -> String {
        fs::read_to_string(self.0.path().join("asked")).unwrap_or_default()
    }
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn nothing_missing_says_nothing() {
    let machine = Machine::with(&["cc", "c++", "make", "protoc"], 1000);
    fs::create_dir(machine.0.path().join("llvm")).unwrap();
    fs::write(machine.0.path().join("llvm/libclang-14.so.1"), "").unwrap();
    let output = machine.deps();
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(output.stderr.is_empty() && output.stdout.is_empty());
}

#[test]
fn without_root_what_is_missing_is_named() {
    let machine = Machine::with(&["cc", "make"], 1000);
    fs::create_dir(machine.0.path().join("llvm")).unwrap();
    fs::write(machine.0.path().join("llvm/libclang-cpp.so.14"), "").unwrap();
    machine.apt("exit 9");
    machine.sudo();
    let output = machine.deps();
    assert_eq!(output.status.code(), Some(1));
    let expected = "run as root: apt-get install -y g++ libclang-dev protobuf-compiler libprotobuf-dev";
    assert!(stderr(&output).contains(expected), "{}", stderr(&output));
    assert_eq!(machine.asked(), "");
}

#[test]
fn sudo_needs_consent() {
    let machine = Machine::with(&["cc", "c++", "make"], 1000);
    machine.apt("exit 0");
    machine.sudo();

    assert!(!machine.deps_on_a_terminal(""));
    assert!(!machine.deps_on_a_terminal("n"));
    assert_eq!(machine.asked(), "");

    assert!(machine.deps_on_a_terminal("y"));
    assert_eq!(machine.asked(), "sudo\ninstall\n");
}

#[test]
fn even_root_installs_no_program_for_tests() {
    let machine = Machine::with(&["cc", "c++", "make", "protoc"], 0);
    machine.apt("exit 0");
    for group in ["check", "all", "drill"] {
        let output = machine.command("tools/deps").env("LIBCLANG_PATH", "/").arg(group).output().unwrap();
        assert_eq!(output.status.code(), Some(1));
        assert!(stderr(&output).contains("install these programs"), "{}", stderr(&output));
    }
    assert_eq!(machine.asked(), "");
}

#[test]
fn a_test_tool_is_only_downloaded_and_only_once() {
    let machine = Machine::with(&["flock", "find", "xargs", "promtool"], 0);
    let path = format!("{}:{}", machine.0.path().display(), std::env::var("PATH").unwrap());
    let unpack = || machine.command("tools/test-tools").env("PATH", &path).arg("prometheus").output().unwrap();

    // The first download fails.
    machine.apt("echo no network; exit 1");
    assert!(stderr(&unpack()).contains("no network"));

    // The next run tries again. This `apt-get` refuses to install.
    machine.apt("case $* in *update | *--download-only*) ;; *) exit 1 ;; esac");
    let output = unpack();
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(Command::new(machine.0.path().join(".cache/duet/tools/bin/promtool")).status().unwrap().success());

    // A further run has nothing to do.
    machine.apt("exit 1");
    let output = unpack();
    assert!(output.status.success() && output.stderr.is_empty(), "{}", stderr(&output));
}

#[test]
fn root_installs_and_refreshes_the_lists_only_if_needed() {
    let machine = Machine::with(&["cc", "c++", "make"], 0);
    machine.apt("exit 0");
    assert!(machine.deps().status.success());
    assert_eq!(machine.asked(), "install\n");

    let machine = Machine::with(&["cc", "c++", "make"], 0);
    let fresh = machine.0.path().join("fresh");
    machine.apt(&format!("[ $1 = update ] && : > {fresh}; [ -e {fresh} ]", fresh = fresh.display()));
    assert!(machine.deps().status.success());
    assert_eq!(machine.asked(), "install\nupdate\ninstall\n");
}

#[test]
fn without_apt_the_names_are_given() {
    let output = Machine::with(&["cc", "c++", "make"], 0).deps();
    assert_eq!(output.status.code(), Some(1));
    assert!(stderr(&output).contains("libclang-dev protobuf-compiler"), "{}", stderr(&output));
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_unit_is_hardened() {
    let mut analyze = Command::new(installed("systemd-analyze").unwrap());
    let output = analyze.args(["security", "--offline=true"]).arg(packaging("duetd.service")).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let (_, score) = text.split_once("Overall exposure level for duetd.service: ").expect(&text);
    let score: f32 = score.split_whitespace().next().unwrap().parse().unwrap();
    assert!(score <= 1.5, "exposure {score}");
}

/// If the unit hides `/proc/meminfo`, the daemon chooses the smallest cache.
#[test]
fn the_unit_shows_how_much_memory_there_is() {
    let unit = fs::read_to_string(packaging("duetd.service")).unwrap();
    assert!(unit.contains("\nProtectProc=") && !unit.contains("\nProcSubset=pid"), "{unit}");
}

/// The condition runs outside the sandbox. Otherwise systemd would skip the unit if it cannot set up the sandbox.
#[test]
fn a_broken_sandbox_is_no_reason_to_skip_the_unit() {
    let unit = fs::read_to_string(packaging("duetd.service")).unwrap();
    let conditions: Vec<&str> = unit.lines().filter_map(|line| line.strip_prefix("ExecCondition=")).collect();
    assert!(!conditions.is_empty() && conditions.iter().all(|command| command.starts_with('+')), "{conditions:?}");
}

/// Returns a root file system with only the programs of the unit.
fn root() -> tempfile::TempDir {
    let root = tempfile::tempdir().unwrap();
    for (path, mode) in [
        ("usr/bin/duetd", 0o755),
        ("usr/bin/duet", 0o755),
        ("bin/sh", 0o755),
        ("etc/passwd", 0o644),
        ("etc/group", 0o644),
    ] {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
    }
    root
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn systemd_understands_the_unit() {
    let root = root();
    let units = root.path().join("usr/lib/systemd/system");
    fs::create_dir_all(&units).unwrap();
    for unit in ["multi-user.target", "network-online.target", "time-sync.target", "sysinit.target", "basic.target"] {
        fs::write(units.join(unit), "[Unit]\nDescription=A target\n").unwrap();
    }
    let own = ["duetd.service", "duet-snapshot.service", "duet-snapshot.timer"];
    for unit in own {
        fs::copy(packaging(unit), units.join(unit)).unwrap();
    }
    let mut analyze = Command::new(installed("systemd-analyze").unwrap());
    analyze.args(["verify", "--man=no", "--recursive-errors=no", "--root"]).arg(root.path()).args(own);
    let output = analyze.output().unwrap();
    assert!(output.status.success() && output.stderr.is_empty(), "{}", stderr(&output));
}

#[test]
#[ignore = "make test-all: needs root"]
fn the_user_reads_the_key_and_nobody_else_does() {
    let root = root();
    for (name, file) in [("systemd-sysusers", "duet.sysusers"), ("systemd-tmpfiles", "duet.tmpfiles")] {
        let mut command = Command::new(installed(name).unwrap());
        command.arg("--root").arg(root.path());
        if name == "systemd-tmpfiles" {
            command.arg("--create");
        }
        let output = command.arg(packaging(file).canonicalize().unwrap()).output().unwrap();
        assert!(output.status.success(), "{name}: {}", stderr(&output));
    }
    let passwd = fs::read_to_string(root.path().join("etc/passwd")).unwrap();
    let user: Vec<&str> = passwd.lines().find(|line| line.starts_with("duet:")).unwrap().split(':').collect();
    assert_eq!(user[5..], ["/var/lib/duet", "/usr/sbin/nologin"]);
    let folder = fs::metadata(root.path().join("etc/duet")).unwrap();
    assert_eq!((folder.mode() & 0o7777, folder.uid(), folder.gid().to_string().as_str()), (0o750, 0, user[3]));
}

#[test]
fn the_scripts_are_sound() {
    for script in [
        "tools/advisories",
        "tools/cached",
        "tools/deps",
        "tools/go-programs",
        "tools/languages",
        "tools/profile/train",
        "tools/test-tools",
        "tests/containers/boot",
        "tests/containers/package.sh",
        "packaging/debian/postinst",
        "packaging/debian/postrm",
        "packaging/dist/libraries",
    ] {
        let output = Command::new("/bin/sh").arg("-n").arg(repository(script)).output().unwrap();
        assert!(output.status.success(), "{script}: {}", stderr(&output));
    }
}

/// An indexed profile of LLVM begins with these bytes; rustc refuses other profiles.
const PROFILE: &[u8] = b"\xfflprofi\x81";

#[test]
fn the_profile_of_releases_has_the_format_of_llvm() {
    let output = Command::new("gzip").arg("-dc").arg(repository("tools/profile/duet.profdata.gz")).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    assert!(output.stdout.starts_with(PROFILE), "{:x?}", &output.stdout[..8]);
}
