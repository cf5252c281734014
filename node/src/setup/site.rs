//! The part of `duetd init --site` that concerns the centre.

use std::sync::Arc;

use duet_command::{
    failure::Failure,
    invitation::{self, PendingKey, TokenSource},
    output::say,
};
use duet_transport::{
    Principal,
    enrolment::{Access, Dialer, EnrolError, Purpose, Token},
};

use super::{block_on, failed, places::Places};
use crate::{config::Resolved, daemon, tunnel::Tunnels};

pub(super) fn read(source: &TokenSource) -> Result<Token, Failure> {
    let token = source.read()?;
    if token.purpose == Purpose::Site { Ok(token) } else { Err(invitation::misplaced(&token)) }
}

/// Uses an invitation, and writes the site's certificate. Returns the name of the site, and the key that is still pending.
pub(super) fn enrol(token: &Token, config: &Resolved, places: &Places) -> Result<(String, PendingKey), Failure> {
    let [ca, cert, key_file] =
        &config.centre.as_ref().ok_or_else(|| failed("the invitation names no address"))?.files;
    let key = PendingKey::open(PendingKey::path(&places.pki(), token))?;
    let (tls, certified) = block_on(key.enrol_with(&dialer(), token, None))?;
    let Principal::Client { name, .. } = &tls.identity().principal else {
        return Err(failed("the centre has issued the certificate of a node"));
    };

    // The centre keeps the marks of a site under its name. Under another name, the waiting writes could run twice.
    if let Ok(Some(earlier)) = daemon::site_certificate(config)
        && places.config().exists()
        && earlier.identity() != tls.identity()
    {
        return Err(failed(format!("this machine is {}, but the invitation is for {name}", earlier.identity())));
    }
    places.write(ca, &certified.authorities, Access::PUBLIC)?;
    places.write(key_file, &key.key.pem(), Access::PRIVATE)?;
    places.write(cert, &certified.certificate, Access::PUBLIC)?;
    Ok((name.clone(), key))
}

/// Repeats the command on a machine that is set up. A site that its centre has removed returns with its data.
pub(super) fn repeat(token: &Token, config: &Resolved, places: &Places) -> Result<(), Failure> {
    let is_ours = config.centre.as_ref().is_some_and(|centre| invitation::trusts(&centre.files[0], token.authority));
    if !is_ours {
        return Err(failed(format!(
            "this machine is set up already, but not as a site of this centre; to give that up, stop duetd, and move these \
             away: {}",
            places.all(config)
        )));
    }

    let is_removed = match daemon::site_certificate(config) {
        Ok(Some(tls)) => {
            block_on(async { Ok(matches!(dialer().renew(&tls, &token.signers).await, Err(EnrolError::Refused(_)))) })?
        }
        _ => true,
    };
    if is_removed {
        enrol(token, config, places)?.1.finish()?;
        say("The site has a new key. If duetd runs, restart it.");
    }
    Ok(())
}

fn dialer() -> Dialer {
    Dialer { network: Arc::new(Tunnels), ..Dialer::udp() }
}
