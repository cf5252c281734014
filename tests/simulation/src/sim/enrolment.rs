//! Newcomers compete for invitations while nodes fail, and renew their certificates without a quorum.

use std::{collections::BTreeSet, time::Duration};

use duet_client::Client;
use duet_proto::{
    Admin, Response, Role,
    enrolment::{EnrolmentAdmin, Enrolments, Fingerprint, Hidden, Invitee, Machine},
};
use duet_routing::{AdminHandle, Routed};
use duet_transport::{
    PrivateKey, Tls,
    enrolment::{Dialer, EnrolError, Presented, Purpose, Token},
};
use futures::future::try_join_all;
use tokio::time::sleep;

use super::{
    Bug, Finding, Plan,
    placement::{Run, check},
    simulate, text, until,
    world::{address, client_address},
};

const USES: u32 = 12;
const HOUR: Duration = Duration::from_secs(3600);

/// Runs one seed.
///
/// # Errors
/// If an invitation enrols too many or too few keys, or a key renews although it must not.
pub fn run_invitations(seed: u64, planted: Option<Bug>) -> Result<(), Finding> {
    simulate(seed, async {
        let plan = Plan::draw(seed);
        let mut run = Run::start(seed, plan.nodes, "", planted).await?;
        let shop = Invitee::Client { name: "shop".into(), role: Role::Client };
        let short = invite(&run, 1, shop.clone(), 1, Duration::from_secs(1)).await?;
        let token = invite(&run, 2, shop, USES, HOUR).await?;

        // The newcomers arrive in groups of five, so the last uses are contested.
        let dialers = Vec::from_iter((0..20).map(|number| (number, run.world.dialer(client_address(10 + number)))));
        let newcomers = try_join_all(dialers.into_iter().map(async |(number, dialer)| {
            sleep(plan.work / 4 * (number / 5)).await;
            let key = PrivateKey::generate(Some(number.into())).map_err(text)?;
            decided(&dialer, &token, &key, None).await
        }));
        let faults = async {
            run.world.run_faults(&plan).await?;
            run.world.heal().await
        };
        let (answers, ()) = futures::try_join!(newcomers, faults)?;

        let enrolled = Vec::from_iter(answers.into_iter().flatten());
        let keys = BTreeSet::from_iter(enrolled.iter().map(|tls| Presented::of(tls).key()));
        let listed = ask(&run.client, EnrolmentAdmin::List).await?.clients;
        check(keys.len() == USES as usize, &format!("an invitation with {USES} uses has enrolled {}", keys.len()))?;
        check(
            listed.iter().map(|(key, _)| key).eq(&keys),
            "the catalog has other keys than those with certificates",
        )?;

        let dialer = run.world.dialer(client_address(9));
        let late = decided(&dialer, &short, &PrivateKey::generate(Some(99)).map_err(text)?, None).await?;
        check(late.is_err(), "an expired invitation was accepted")?;

        let key = Some(Presented::of(&enrolled[0]).key().id());
        ask(&run.client, EnrolmentAdmin::RevokeClient { name: "shop".into(), key }).await?;
        sleep(Duration::from_secs(5)).await;

        // One signer is left.
        (2..=plan.nodes).for_each(|node| _ = run.world.crash(node));
        until(async || dialer.renew(&enrolled[1], &token.signers).await.map_err(text)).await?;
        check(dialer.renew(&enrolled[0], &token.signers).await.is_err(), "a revoked key was renewed")?;
        run.world.heal().await?;
        run.finish().await
    })
}

/// Lets a machine join by an invitation, and starts its node.
pub(super) async fn join(run: &mut Run, machine: u32, invitee: Invitee) -> Result<(), String> {
    let token = invite(run, machine as u8, invitee, 1, HOUR).await?;
    let key = PrivateKey::generate(Some(machine.into())).map_err(text)?;
    let dialer = run.world.dialer(address(machine).ip());
    let own = Machine { host: None, port: address(machine).port(), aliases: Vec::new(), was: None };

    let closed = decided(&dialer, &token, &key, Some(own.clone())).await?;
    check(closed.is_err_and(|why| why.contains("Open UDP port")), "a node with a closed port has joined")?;

    let port = dialer.listen(address(machine), &key).map_err(text)?;
    let first = decided(&dialer, &token, &key, Some(own.clone())).await??;
    let again = decided(&dialer, &token, &key, Some(own)).await??;
    check(first.identity() == again.identity(), "a retry has got another id")?;
    drop(port);
    run.world.net.crash(address(machine).ip());
    run.world.add_with(machine, again).await
}

pub(super) async fn invite(
    run: &Run,
    number: u8,
    invitee: Invitee,
    uses: u32,
    lifetime: Duration,
) -> Result<Token, String> {
    let authority = run.world.authority.fingerprint();
    for (node, tls) in run.world.machines.values().filter_map(|machine| Some((machine.node.as_ref()?, &machine.tls)))
    {
        until(async || {
            node.router().keys().note_own_key(Presented::of(tls).key(), Some(authority)).await.map_err(text)
        })
        .await?;
    }

    let secret = Hidden([number; 16]);
    let lifetime_ms = lifetime.as_millis() as u64;
    let all = ask(
        &run.client,
        EnrolmentAdmin::Invite { invitation: Fingerprint::of(&secret.0), invitee, uses, lifetime_ms },
    )
    .await?;
    let signers = all.signers.into_iter().map(|signer| signer.address).collect();
    Ok(Token { purpose: Purpose::Client, signers, authority, secret })
}

/// Asks until there is a certificate or a refusal.
pub(super) async fn decided(
    dialer: &Dialer,
    token: &Token,
    key: &PrivateKey,
    machine: Option<Machine>,
) -> Result<Result<Tls, String>, String> {
    until(async || match dialer.join(token, key, machine.clone()).await {
        Ok((tls, _)) => Ok(Ok(tls)),
        Err(EnrolError::Refused(why)) => Ok(Err(why)),
        Err(error) => Err(error.to_string()),
    })
    .await
}

pub(super) async fn ask(client: &Client, request: EnrolmentAdmin) -> Result<Enrolments, String> {
    let admin = AdminHandle::new(client.routing());
    match until(async || admin.run(Admin::Enrolment(request.clone().into())).await.map_err(text)).await?.response {
        Response::Enrolments(all) => Ok(*all),
        other => Err(format!("the answer is {other:?}")),
    }
}
