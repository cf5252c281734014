//! `duet site`.

use std::time::Duration;

use duet_client::{Client, Identity};
use duet_command::{
    failure::Failure,
    inviting::{Invited, ask, invite_site},
    output::{Printer, counted, say},
};
use duet_proto::{Grant, Right, Role, enrolment::EnrolmentAdmin};
use duet_report::{collect, sites::State};
use serde_json::json;

use super::invitations;
use crate::args::{Keys, Sites};

/// The most tunnels in a token.
const NAMED_TUNNELS: usize = 3;

/// Runs the command.
pub(super) async fn run(client: &Client, args: Sites, printer: Printer) -> Result<(), Failure> {
    match args {
        Sites::Invite { name, grant, grant_read, address, ttl } => {
            let with = |rights: &'static [Right]| {
                move |Keys { namespaces, range }| Grant {
                    namespaces,
                    range,
                    rights: rights.iter().copied().collect(),
                }
            };
            let grants = grant.into_iter().map(with(&[Right::Read, Right::Write]));
            let grants = Vec::from_iter(grants.chain(grant_read.into_iter().map(with(&[Right::Read]))));
            invitations::print(&invite(client, &name, &grants, address, ttl).await?, printer)
        }
        Sites::List => {
            let fleet = collect::sites(client).await?;
            for node in &fleet.unreachable {
                say(format!("warning: node {node} has not answered, so its contacts with sites are missing"));
            }
            printer.answer(&fleet, || fleet.render())
        }
        Sites::Remove { name } => remove(client, &name, printer).await,
    }
}

async fn invite(
    client: &Client,
    name: &str,
    grants: &[Grant],
    addresses: Vec<String>,
    ttl: Duration,
) -> Result<Invited, Failure> {
    let topology = client.topology().await?;
    Identity::client(topology.cluster.clone(), name, Role::Site).map_err(|error| Failure::usage(error.why))?;

    let mut invited = invite_site(client, name, grants, ttl).await?;
    for grant in grants {
        if !topology.namespaces.iter().any(|info| grant.namespaces.matches(&info.name)) {
            say(format!("warning: no namespace matches {} yet", grant.namespaces));
        }
    }
    if grants.is_empty() {
        say(format!("this adds no permission; for that, run: duet grant NAMESPACE --to {name} --read --write"));
    }

    if addresses.is_empty() {
        let (_, reports) = collect::look(client).await?;
        let tunnels = reports.into_values().filter_map(|report| report.ok()?.tunnel);
        invited.token.signers.extend(tunnels.take(NAMED_TUNNELS));
    } else {
        invited.token.signers = addresses;
    }
    Ok(invited)
}

async fn remove(client: &Client, name: &str, printer: Printer) -> Result<(), Failure> {
    let fleet = collect::sites(client).await?;
    let Some(site) = fleet.sites.iter().find(|site| site.name == name) else {
        return Err(Failure::failed(format!("there is no site {name}; see: duet site list")));
    };
    ask(client, EnrolmentAdmin::RevokeClient { name: name.into(), key: None }).await?;

    let waiting = match site.waiting {
        Some(waiting @ 1..) => Some(format!("it has at least {}", counted(waiting, "waiting write"))),
        _ => (site.state == State::Silent).then(|| "it is silent, and may have waiting writes".into()),
    };
    if let Some(waiting) = waiting {
        say(format!("{waiting}; they stay on its disk, and run only if you invite it again under this name"));
    }
    printer.answer(&json!({ "removed": name }), String::new)
}
