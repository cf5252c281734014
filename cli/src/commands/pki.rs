//! `duet pki`: creates a certificate authority and issues certificates.

use duet_command::{
    failure::{Exit, Failure},
    output::{Printer, moment},
    pki::{self, Whom},
};

use crate::args;

/// Runs the command.
pub(super) fn run(command: args::Pki, printer: Printer) -> Result<Exit, Failure> {
    let written = match command {
        args::Pki::Init { cluster, dir, days } => pki::init(&dir, &cluster, days)?,
        args::Pki::Issue(issue) => {
            let (whom, name) = match (issue.node, issue.client) {
                (Some(node), _) => (Whom::Node(node, issue.hosts), format!("node-{node}")),
                (None, Some(client)) => {
                    let name = format!("client-{client}");
                    (Whom::Client(client, issue.role), name)
                }
                (None, None) => return Err(Failure::usage("add --node ID or --client NAME")),
            };
            pki::issue(
                &issue.dir,
                &whom,
                issue.days,
                &issue.out.unwrap_or_else(|| issue.dir.join(name)),
                issue.replace,
            )?
        }
    };
    let rows = [
        ("identity", written.identity.clone()),
        ("certificate", written.cert.display().to_string()),
        ("key", written.key.display().to_string()),
        ("expires", format!("{} UTC", moment(written.expires_ms))),
    ];
    printer.answer(&written, || rows.map(|(name, value)| format!("{name:<12} {value}\n")).concat())?;
    Ok(Exit::Done)
}
