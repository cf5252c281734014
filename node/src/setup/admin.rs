//! The context of the person who sets up a signer. That person can read the authority's key anyway.

use std::fs;

use duet_command::{
    contexts::Contexts,
    failure::{Failure, about},
    invitation::ClientFiles,
    output::say,
};
use duet_proto::Role;
use duet_transport::{
    Calendar, CertificateAuthority, Identity, Principal, PrivateKey, Tls, Validity,
    enrolment::{self, Access, Presented},
};

use super::{failed, places::Places};
use crate::{config::Resolved, daemon, renewal, signer::address_of};

/// Gives the caller a context with the role admin, unless there is one. Returns a line for the summary.
pub(super) fn set_up(config: &Resolved, places: &Places) -> Result<Option<String>, Failure> {
    let Some(key_file) = &config.renewal.authority_key else { return Ok(None) };
    let tls = daemon::certificates(config, Calendar::default()).map_err(failed)?;
    let authority = CertificateAuthority::of_signer(&tls, key_file).map_err(failed)?;
    let contexts = Contexts::of_user()?;

    let client = duet_proto::enrolment::server_admin(config.node);
    for name in contexts.names()? {
        let is_admin = contexts.read(&name).is_ok_and(|context| {
            let own = Tls::load(&context.cacert, &context.cert, &context.key);
            own.is_ok_and(|own| {
                // The context of an earlier node on this machine ends with that node.
                let is_lasting = matches!(&own.identity().principal, Principal::Client { name, role: Role::Admin }
                    if *name == client || duet_proto::enrolment::server_of_admin(name).is_none());
                is_lasting && authority.has_issued(&Presented::of(&own))
            })
        });
        if is_admin {
            return Ok(Some(format!("  context        {name}, as before")));
        }
    }

    let identity = Identity::client(config.cluster.clone(), &client, Role::Admin).map_err(failed)?;
    let key = PrivateKey::generate(None).map_err(failed)?;
    let validity = Validity::seconds(config.renewal.lifetime_s, tls.calendar().now().likely);
    let certificate = authority.certify(key.certificate(), &identity, validity, &[]).map_err(failed)?;
    places.write(&renewal::new_admin_file(key_file), &certificate, Access::PUBLIC)?;

    let local = local_endpoint(config);
    let mut endpoints =
        Vec::from_iter([&local, &config.advertise].into_iter().chain(config.founders.values()).cloned());
    endpoints.dedup();

    let name = contexts.free_name(config.cluster.as_str())?;
    let files =
        ClientFiles { authorities: &enrolment::authorities(&tls), certificate: &certificate, key: &key, endpoints };
    contexts.save(&name, &files.write(&contexts.keys().join(key.certificate().key().id()))?)?;
    contexts.choose(&name)?;

    let program = if daemon::is_root() && std::env::var_os("SUDO_USER").is_some() { "sudo duet" } else { "duet" };
    Ok(Some(format!("  context        {name}, now chosen, in which `{program}` is {client}")))
}

/// Deletes the administrator of a node that this machine is not. In a clone, that key would outlive the removal of the machine.
pub(super) fn forget(original: &Resolved) -> Result<(), Failure> {
    let contexts = Contexts::of_user()?;
    let admin = duet_proto::enrolment::server_admin(original.node);
    let admin = Identity::client(original.cluster.clone(), &admin, Role::Admin).map_err(failed)?;
    for name in contexts.names()? {
        let Ok(context) = contexts.read(&name) else { continue };
        if Tls::load(&context.cacert, &context.cert, &context.key).is_ok_and(|tls| *tls.identity() == admin) {
            fs::remove_file(&context.key).map_err(about(&context.key))?;
            contexts.delete(&name)?;
            say(format!("The context {name} belonged to node {}, and is deleted here.", original.node));
        }
    }
    Ok(())
}

/// Returns the address of the node for programs on its machine, which cannot always resolve or reach the advertised one.
pub(super) fn local_endpoint(config: &Resolved) -> String {
    let listen = config.listen;
    if listen.ip().is_unspecified() { address_of("127.0.0.1", listen.port()) } else { listen.to_string() }
}
