//! `duet node invite`, `duet client` and `duet invitation`.

use std::{
    io::{self, IsTerminal},
    net::SocketAddr,
};

use duet_client::{Class, Client, Identity};
use duet_command::{
    failure::Failure,
    inviting::{Invited, ask, invite},
    output::{Printer, counted, moment, say, span, table},
};
use duet_proto::{
    Grantee, Role,
    enrolment::{EnrolmentAdmin, Enrolments, Fingerprint, Invitation, Invitee, KeyOwner},
};
use duet_report::status::word;
use duet_transport::enrolment::Token;
use serde_json::{Value, json};

use crate::args::{Clients, Invitations, InviteNode};

pub(super) async fn invite_node(client: &Client, args: &InviteNode, printer: Printer) -> Result<(), Failure> {
    let signer = (args.signer || args.no_signer).then_some(args.signer);
    let invitee = Invitee::Node { signer, replaces: args.replace, forgets: args.lost };
    let mut invited = invite(client, invitee, args.terms.uses, args.terms.ttl).await;
    if let Err(failure) = &mut invited
        && args.replace.is_some()
        && matches!(failure.class, Some(Class::Retry | Class::Unknown))
    {
        failure.message +=
            "; an invitation needs most nodes. If they are lost or refused for good, see: duet recover --help";
    }
    print(&invited?, printer)
}

/// Runs `duet client`.
pub(super) async fn clients(client: &Client, args: Clients, printer: Printer) -> Result<(), Failure> {
    match args {
        Clients::Invite { name, role, grant, rights, terms } => {
            if grant.is_empty() && rights.are_named() {
                return Err(Failure::usage("name the namespaces of these permissions with --grant"));
            }
            let grants: Vec<_> =
                grant.into_iter().map(|pattern| rights.to_give(pattern)).collect::<Result<_, _>>()?;
            let cluster = client.topology().await?.cluster.clone();
            Identity::client(cluster, &name, role).map_err(|error| Failure::usage(error.why))?;

            // If a grant fails, the invitation does no harm: its secret is never printed.
            let invited = invite(client, Invitee::Client { name: name.clone(), role }, terms.uses, terms.ttl).await?;
            for grant in &grants {
                client.admin().grant(Grantee::User(name.clone()), grant.clone()).await?;
            }
            if grants.is_empty() && role == Role::Client {
                say(format!(
                    "this adds no permission; for that, run: duet grant NAMESPACE --to {name} --read --write"
                ));
            }
            print(&invited, printer)
        }
        Clients::List => list_clients(ask(client, EnrolmentAdmin::List).await?, printer),
        Clients::Revoke { name, id } => {
            ask(client, EnrolmentAdmin::RevokeClient { name: name.clone(), key: id.clone() }).await?;
            printer.answer(&json!({ "revoked": name, "key": id }), String::new)
        }
    }
}

/// Runs `duet invitation`.
pub(super) async fn run(client: &Client, args: Invitations, printer: Printer) -> Result<(), Failure> {
    match args {
        Invitations::List => list_invitations(ask(client, EnrolmentAdmin::List).await?, printer),
        Invitations::Revoke { id } => {
            // A whole token in the place of the id must not reach the logs.
            let id = Token::find(id.as_bytes()).map_or(id, |token| Fingerprint::of(&token.secret.0).id());
            if id.trim().len() != Fingerprint::default().id().len() {
                return Err(Failure::usage("the id of an invitation has 12 characters; see duet invitation list"));
            }
            ask(client, EnrolmentAdmin::RevokeInvitation(id.clone())).await?;
            printer.answer(&json!({ "revoked": id }), String::new)
        }
    }
}

/// Prints a new invitation.
pub(super) fn print(invited: &Invited, printer: Printer) -> Result<(), Failure> {
    let Invited { token, invitation, lifetime_ms, now_ms } = invited;
    let id = Fingerprint::of(&token.secret.0);
    let uses = counted(invitation.uses.into(), "use");
    say(format!(
        "invitation {} for {}: {uses} within {}; keep it secret",
        id.id(),
        invitation.invitee,
        span(*lifetime_ms)
    ));
    let is_loopback = |address: &String| address.parse().is_ok_and(|address: SocketAddr| address.ip().is_loopback());
    if token.signers.iter().all(is_loopback) {
        say(
            "warning: it works only on this machine; for others, set `advertise` in duetd.toml, restart duetd, and invite again",
        );
    }

    let program = duet_command::invitation::command_for(token);
    let command = format!("{program} {token}");
    let mut document = document(id, invitation, *now_ms);
    document["token"] = token.to_string().into();
    document["command"] = command.clone().into();
    // A person would paste a command into a shell, which keeps it in its history and shows it to other users.
    printer.answer(&document, || match io::stdout().is_terminal() {
        true => format!("Run `{program}` on the other machine, and paste this when it asks:\n\n{token}"),
        false => command,
    })
}

fn list_invitations(Enrolments { mut invitations, now_ms, .. }: Enrolments, printer: Printer) -> Result<(), Failure> {
    invitations.sort_by_key(|(_, invitation)| invitation.expires_ms);
    let documents = Vec::from_iter(invitations.iter().map(|(id, invitation)| document(*id, invitation, now_ms)));
    let rows = invitations.iter().map(|(id, one)| {
        vec![
            id.id(),
            word(one.state(now_ms)),
            format!("{} of {}", one.used, one.uses),
            moment(one.expires_ms),
            one.invitee.to_string(),
        ]
    });
    printer.answer(&json!({ "invitations": documents }), || {
        table(&["ID", "STATE", "USED", "EXPIRES (UTC)", "FOR"], rows)
    })
}

fn document(id: Fingerprint, invitation: &Invitation, now_ms: u64) -> Value {
    let Invitation { invitee, uses, used, expires_ms, .. } = invitation;
    let invitee = match invitee {
        Invitee::Node { signer, replaces, forgets } => {
            json!({ "kind": "node", "signer": signer, "replaces": replaces, "lost": forgets })
        }
        Invitee::Client { name, role } => json!({ "kind": "client", "name": name, "role": role.to_string() }),
    };
    json!({ "id": id.id(), "state": invitation.state(now_ms), "uses": uses, "used": used, "expires_ms": expires_ms, "for": invitee })
}

fn list_clients(Enrolments { mut clients, .. }: Enrolments, printer: Printer) -> Result<(), Failure> {
    clients.sort_by_key(|(_, enrolled)| enrolled.since_ms);
    let mut documents = Vec::new();
    let mut rows = Vec::new();
    for (key, enrolled) in clients {
        let KeyOwner::Client { name, role: role @ (Role::Client | Role::Admin) } = enrolled.owner else { continue };
        let role = role.to_string();
        let invitation = enrolled.invitation.map(|invitation| invitation.id());
        documents.push(json!({ "name": name, "role": role, "key": key.id(), "since_ms": enrolled.since_ms, "invitation": invitation }));
        rows.push(vec![name, role, key.id(), moment(enrolled.since_ms), invitation.unwrap_or("–".into())]);
    }
    printer.answer(&json!({ "clients": documents }), || {
        table(&["CLIENT", "ROLE", "KEY", "SINCE (UTC)", "INVITATION"], rows)
    })
}
