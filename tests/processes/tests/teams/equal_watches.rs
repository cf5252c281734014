//! Equal watches of etcd's clients share their work, but only if they have the same user.

use duet_etcd::wire::etcdserverpb::{
    AuthenticateRequest, WatchCreateRequest, WatchRequest, WatchResponse, auth_client::AuthClient,
    watch_client::WatchClient, watch_request::RequestUnion,
};
use futures::stream;
use tokio::{runtime::Runtime, time::timeout};
use tonic::{Streaming, transport::Endpoint};

use super::{resources::one_node, *};

const ANSWERED: &str = r#"duet_requests_total{kind="watch",outcome="ok"}"#;

#[test]
fn equal_watches_share_a_request_and_keep_their_own_permissions() -> Result<()> {
    let site = one_node("", None)?;
    site.all("ops", &["ns set-history team-a.shop 10m", "grant --closed --yes"])?;
    for user in ["stays", "leaves"] {
        site.succeed("ops", &format!("user add {user} --password"))?;
        site.succeed("ops", &format!("grant team-a.shop --to {user} --read"))?;
    }
    let runtime = Runtime::new()?;
    let open = |user| runtime.block_on(watch(&site, user));
    let mut staying = [open("stays")?, open("stays")?, open("stays")?];
    let mut leaving = open("leaves")?;
    site.cluster.wait_metric(1, "duet_watches", |watches| watches == 4.0)?;

    site.succeed("ops", "revoke team-a.shop --from leaves")?;
    ensure!(runtime.block_on(next(&mut leaving))?.canceled);

    let before = site.cluster.metric(1, ANSWERED).unwrap_or(0.0);
    for value in 0..5 {
        site.succeed("ops", &format!("put team-a.shop k {value}"))?;
        for watch in &mut staying {
            ensure!(runtime.block_on(next(watch))?.events.len() == 1);
        }
    }
    let requests = site.cluster.metric(1, ANSWERED).context("no watch was answered")? - before;
    ensure!(requests < 15.0, "{requests} requests for 15 events");
    Ok(())
}

async fn watch(site: &Site, user: &str) -> Result<Streaming<WatchResponse>> {
    let channel = Endpoint::new(site.url(1, 0))?.connect().await?;
    let login = AuthenticateRequest { name: user.into(), password: "secret".into() };
    let token = AuthClient::new(channel.clone()).authenticate(login).await?.into_inner().token;

    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "k".into(), ..WatchCreateRequest::default() });
    let mut request = tonic::Request::new(stream::iter([WatchRequest { request_union: Some(create) }]));
    request.metadata_mut().insert("token", token.parse()?);
    let mut answers = WatchClient::new(channel).watch(request).await?.into_inner();

    let first = next(&mut answers).await?;
    ensure!(!first.canceled, "{first:?}");
    Ok(answers)
}

async fn next(watch: &mut Streaming<WatchResponse>) -> Result<WatchResponse> {
    timeout(PATIENCE, watch.message()).await??.context("the stream has ended")
}
