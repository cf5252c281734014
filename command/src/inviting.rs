//! The creation of an invitation.

use std::time::Duration;

use duet_client::Client;
use duet_proto::{
    Admin, Grant, Grantee, Response, Role,
    enrolment::{EnrolmentAdmin, Enrolments, Fingerprint, Invitation, Invitee},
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
    let invited = invite(client, Invitee::Client { name: name.into(), role: Role::Site }, 1, lifetime).await?;
    for grant in grants {
        client.admin().grant(Grantee::User(name.into()), grant.clone()).await?;
    }
    Ok(invited)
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
