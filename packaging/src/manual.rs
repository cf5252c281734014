//! Writes the manual pages.

use std::{io, path::Path};

use clap::Command;
use clap_mangen::{
    Man,
    roff::{Roff, bold, roman},
};
use duet_node::config;

const MANUAL: &str = "Duet";

/// The version shows how old a page is, so this is blank. An empty text would not count as a date.
const DATE: &str = " ";

/// Writes `duet(1)` and a page for each command that is not hidden.
pub(crate) fn client(command: Command, folder: &Path) -> io::Result<()> {
    let source = format!("duet {}", command.get_version().unwrap_or_default());
    let mut command = command.disable_help_subcommand(true);
    command.build();
    command_page(&command, &source, folder)
}

fn command_page(command: &Command, source: &str, folder: &Path) -> io::Result<()> {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        command_page(inner, source, folder)?;
    }
    let page = Man::new(command.clone()).date(DATE).source(source).manual(MANUAL);
    page.generate_to(folder).map(|_| ())
}

/// Writes `duetd-init(8)` and `duetd-join(8)`.
pub(crate) fn setup(mut daemon: Command, folder: &Path) -> io::Result<()> {
    let source = format!("duetd {}", duet_node::daemon::VERSION);
    daemon.build();
    for command in daemon.get_subcommands() {
        Man::new(command.clone()).section("8").date(DATE).source(&source).manual(MANUAL).generate_to(folder)?;
    }
    Ok(())
}

/// Returns `duetd(8)`.
pub(crate) fn daemon(command: Command) -> io::Result<Vec<u8>> {
    let mut page = Vec::new();
    Man::new(command).section("8").date(DATE).manual(MANUAL).render(&mut page)?;
    let mut more = Roff::new();
    section(&mut more, "EXIT STATUS");
    for (code, what) in [
        ("0", "Stopped cleanly."),
        ("1", "The node failed during the start or later. Starting it again may help."),
        (
            "2",
            "The command line, the configuration, a certificate or the data directory cannot be used. Correct \
             it before you start the node again; the log shows the reason.",
        ),
    ] {
        entry(&mut more, code, &[what]);
    }
    section(&mut more, "SIGNALS");
    for (signal, what) in [
        (
            "SIGTERM, SIGINT",
            "Stop cleanly: hand leadership to other nodes, sync the store and exit. A second signal exits at once.",
        ),
        (
            "SIGHUP",
            "Reload the configuration. A new log level and new certificates take effect; changes of other \
             keys need a restart.",
        ),
    ] {
        entry(&mut more, signal, &[what]);
    }
    section(&mut more, "FILES");
    for (path, what) in [
        ("/etc/duet/duetd.toml", "Configuration of the node that the systemd unit runs."),
        ("/var/lib/duet", "Data directory of that node."),
        ("/usr/share/duet", "Example configuration, alerts for Prometheus, and a dashboard for Grafana."),
    ] {
        entry(&mut more, path, &[what]);
    }
    see_also(&mut more, "duet(1), duetd.toml(5), systemctl(1)");
    more.to_writer(&mut page)?;
    Ok(page)
}

/// Returns `duetd.toml(5)`, from the table of keys.
pub(crate) fn configuration() -> io::Result<Vec<u8>> {
    let mut page = Roff::new();
    let source = format!("duetd {}", duet_node::daemon::VERSION);
    page.control("TH", ["duetd.toml", "5", DATE, &source, MANUAL]);
    section(&mut page, "NAME");
    page.text([roman("duetd.toml - configuration of one node of a Duet cluster")]);
    section(&mut page, "DESCRIPTION");
    page.text([roman(
        "This TOML file configures duetd, which reads the file named by --config or DUETD_CONFIG. Each key can \
         also be set by a flag or a variable. A flag takes precedence over a variable, and a variable over the \
         file. If keys are unknown, or values are out of range or contradict each other, duetd lists all errors \
         with their lines and exits.",
    )]);
    page.control("PP", []);
    page.text([
        bold("duetd --print-config"),
        roman(" prints a file with all keys and examples. "),
        bold("duetd --config FILE --check-config"),
        roman(" checks the file and the certificates without starting the node."),
    ]);
    section(&mut page, "KEYS");
    for key in config::documented() {
        let bounds = format!("({}; {})", key.allowed, key.unset);
        let elsewhere = format!("--{}, {}", key.flag, key.variable);
        entry(&mut page, key.path, &[&format!("{}.", key.help), &bounds, &elsewhere]);
    }
    section(&mut page, "FILES");
    entry(
        &mut page,
        "/etc/duet/duetd.toml",
        &["The file that the systemd unit uses. The user duet must be able to read it."],
    );
    see_also(&mut page, "duetd(8), duet(1)");
    let mut bytes = Vec::new();
    page.to_writer(&mut bytes)?;
    Ok(bytes)
}

fn section(page: &mut Roff, name: &str) {
    page.control("SH", [name]);
}

/// Adds a term with its description.
fn entry(page: &mut Roff, term: &str, about: &[&str]) {
    page.control("TP", []);
    page.text([bold(term)]);
    for (n, line) in about.iter().enumerate() {
        if n > 0 {
            page.control("br", []);
        }
        page.text([roman(*line)]);
    }
}

fn see_also(page: &mut Roff, pages: &str) {
    section(page, "SEE ALSO");
    page.text([roman(pages)]);
}
