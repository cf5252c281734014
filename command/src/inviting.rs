//! The creation of an invitation.

use std::time::Duration;

use duet_client::Client;
use duet_proto::{
    Admin, Grant, Grantee, Response, RightsTable, Role,
    enrolment::{EnrolmentAdmin, Enrolments, Fingerprint, Invitation, Invitee, KeyOwner},
};
use duet_routing::{AdminHandle, NodeAnswer, Routed};
use duet_transport::enrolment::{Purpose, Token};

use crate::failure::Failure;

/// The time in which a cluster that was just started can invite.
const FIRST_START: Duration = Duration::from_secs(15);
/// The most addresses of signers in a token.
const NAMED_SIGNERS: usize = 5;

/// A new invitation.
pub struct Invited {
    /// The token, with its secret.
    pub token: Token,
    /// The entry in the catalog.
    pub invitation: Invitation,
    /// The time for which it is valid.
    pub lifetime_ms: u64,
    /// The time of the cluster.
    pub now_ms: u64,
}

/// Creates an invitation.
pub async fn invite(client: &Client, invitee: Invitee, uses: u32, lifetime: Duration) -> Result<Invited, Failure> {
    let purpose = match invitee {
        Invitee::Node { replaces, .. } => Purpose::Node(replaces),
        Invitee::Client { role: Role::Site, .. } => Purpose::Site,
        Invitee::Client { .. } => Purpose::Client,
    };
    let secret = Token::new_secret();
    let id = Fingerprint::of(&secret.0);
    let lifetime_ms = lifetime.as_millis() as u64;
    let all = ask(client, EnrolmentAdmin::Invite { invitation: id, invitee, uses, lifetime_ms }).await?;

    let invitation = all.invitations.iter().find_map(|(other, invitation)| (*other == id).then_some(invitation));
    let (invitation, latest) =
        invitation.zip(all.signers.first()).ok_or_else(|| Failure::failed("the cluster has lost its last signer"))?;
    let signers = all.signers.iter().filter(|signer| signer.authority == latest.authority);
    let signers = Vec::from_iter(signers.take(NAMED_SIGNERS).map(|signer| signer.address.clone()));
    let token = Token { purpose, signers, authority: latest.authority, secret };
    Ok(Invited { token, invitation: invitation.clone(), lifetime_ms, now_ms: all.now_ms })
}

/// Invites a site, and gives it its grants. If a grant fails, the invitation does no harm: no caller gets its secret.
pub async fn invite_site(
    client: &Client,
    name: &str,
    grants: &[Grant],
    lifetime: Duration,
) -> Result<Invited, Failure> {
    if !grants.is_empty() {
        check_unused(client, name, grants).await?;
    }
    let invited = invite(client, Invitee::Client { name: name.into(), role: Role::Site }, 1, lifetime).await?;
    for grant in grants {
        client.admin().grant(Grantee::User(name.into()), grant.clone()).await?;
    }
    Ok(invited)
}

/// Refuses a new site that would get more than its grants. They may be those of a certificate that was issued by hand.
async fn check_unused(client: &Client, name: &str, grants: &[Grant]) -> Result<(), Failure> {
    let tables = client.admin().rights(None).await?;
    let has_others = |table: &RightsTable| {
        let roles =
            table.users.get(name).filter(|user| user.password.is_none()).into_iter().flat_map(|user| &user.roles);
        roles
            .map(|role| table.roles.get(role))
            .any(|held| held.is_none_or(|held| held.iter().any(|one| !grants.contains(one))))
    };
    if !tables.iter().any(|named| has_others(&named.realm)) {
        return Ok(());
    }

    let Enrolments { clients, invitations, .. } = ask(client, EnrolmentAdmin::List).await?;
    let owner = KeyOwner::Client { name: name.into(), role: Role::Site };
    let invitee = Invitee::Client { name: name.into(), role: Role::Site };
    if clients.iter().any(|(_, key)| key.owner == owner) || invitations.iter().any(|(_, one)| one.invitee == invitee)
    {
        return Ok(());
    }
    Err(Failure::usage(format!(
        "{name} has other permissions already; give the site another name, or invite it without --grant to hand it these"
    )))
}

/// Sends a request about invitations and keys.
pub async fn ask(client: &Client, request: EnrolmentAdmin) -> Result<Enrolments, Failure> {
    let admin =
        AdminHandle { timeout: client.options().timeout.max(FIRST_START), ..AdminHandle::new(client.routing()) };
    match admin.run(Admin::Enrolment(request.into())).await? {
        NodeAnswer { response: Response::Enrolments(all), .. } => Ok(*all),
        other => Err(other.unexpected().into()),
    }
}
