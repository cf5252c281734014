//! Health checks, metrics, and errors that say what to do.

use anyhow::{Context, Result, ensure};
use duet_etcd::wire::{
    SmallCodec,
    health::{
        HealthCheckRequest, HealthListRequest, health_check_response::ServingStatus, health_client::HealthClient,
    },
};
use serde_json::{Value, json};
use tonic::{Code, client::Grpc};

use super::{connect, http, post, until, with_members};

#[test]
fn probes_answer_as_in_etcd() -> Result<()> {
    with_members(async |members| {
        let endpoint = members.endpoints()[0].clone();
        let get = |path: &str| http(&endpoint, "GET", path, "");
        let good = (200, r#"{"health":"true","reason":""}"#.to_owned());
        ensure!(get("/health")? == good && get("/health?serializable=true")? == good);
        for path in ["/livez", "/readyz", "/readyz/linearizable_read", "/livez?exclude=serializable_read"] {
            ensure!(get(path)? == (200, "ok\n".into()), "{path}");
        }
        ensure!(get("/livez?verbose")?.1 == "[+]serializable_read ok\nok\n");
        let (_, verbose) = get("/readyz?verbose&exclude=non_learner")?;
        let mut lines: Vec<&str> = verbose.lines().collect();
        lines.sort_unstable();
        let expected = ["[+]data_corruption ok", "[+]linearizable_read ok", "[+]serializable_read ok", "ok"];
        ensure!(lines == expected, "{verbose}");
        ensure!(get("/readyz/other")?.0 == 404 && http(&endpoint, "POST", "/health", "")?.0 == 405);
        let mut health = HealthClient::new(connect(members, 0).await?);
        let check = |service: &str| HealthCheckRequest { service: service.into() };
        ensure!(health.check(check("")).await?.into_inner().status() == ServingStatus::Serving);
        ensure!(health.check(check("x")).await.err().context("an unknown service")?.code() == Code::NotFound);
        ensure!(health.list(HealthListRequest {}).await?.into_inner().statuses.len() == 1);
        let mut watch = health.watch(check("x")).await?.into_inner();
        ensure!(watch.message().await?.context("no state")?.status() == ServingStatus::ServiceUnknown);
        let (_, metrics) = get("/metrics")?;
        for name in [
            "etcd_server_has_leader 1",
            "etcd_server_health_success 2",
            "etcd_server_version{server_version=",
            "etcd_cluster_version{cluster_version=",
            "etcd_mvcc_db_total_size_in_bytes ",
            "etcd_server_leader_changes_seen_total ",
            "grpc_server_handled_total{grpc_code=\"NotFound\",grpc_method=\"Check\",\
             grpc_service=\"grpc.health.v1.Health\",grpc_type=\"unary\"} 1",
        ] {
            ensure!(metrics.lines().any(|line| line.starts_with(name)), "{name} is missing:\n{metrics}");
        }
        Ok(())
    })
}

#[test]
fn a_member_without_a_majority_says_so() -> Result<()> {
    with_members(async |members| {
        let endpoint = members.endpoints()[0].clone();
        let lease = post(&endpoint, "lease/grant", &json!({ "TTL": 600 }))?.1["ID"].take();
        members.kill(1)?;
        members.kill(2)?;
        until("the member does not notice", async || Ok(http(&endpoint, "GET", "/health", "")?.0 == 503)).await?;
        let get = |path: &str| http(&endpoint, "GET", path, "");
        ensure!(get("/health?serializable=true")?.0 == 200 && get("/livez")?.0 == 200);
        let (status, why) = get("/readyz")?;
        ensure!(status == 503 && why.contains("[-]linearizable_read failed: etcdserver: "), "{why}");
        ensure!(why.contains("[+]serializable_read ok"), "{why}");
        ensure!(get("/metrics")?.1.lines().any(|line| line == "etcd_server_has_leader 0"));
        // Patroni takes any other answer for the end of its lease.
        let (status, answer) = post(&endpoint, "lease/keepalive", &json!({ "ID": lease }))?;
        ensure!(status == 503 && answer["error"].is_object(), "{status}: {answer}");
        Ok(())
    })
}

#[test]
fn refused_calls_say_what_to_use() -> Result<()> {
    with_members(async |members| {
        if !members.are_duet() {
            return Ok(());
        }
        let endpoint = members.endpoints()[0].clone();
        let (status, answer) = post(&endpoint, "cluster/member/add", &Value::Object(Default::default()))?;
        let why = answer["message"].as_str().unwrap_or_default();
        ensure!(status == 501 && why.contains("duet node add"), "{answer}");
        for (path, why) in [("Cluster/MemberRemove", "duet node"), ("Cluster/MemberAdd", "duet node add")] {
            let mut client = Grpc::new(connect(members, 0).await?);
            client.ready().await?;
            let uri = format!("/etcdserverpb.{path}").parse()?;
            let refused = client.unary(tonic::Request::new(()), uri, SmallCodec::<(), ()>::default()).await;
            let refused = refused.err().context("the call succeeds")?;
            let told = refused.message();
            ensure!(refused.code() == Code::Unimplemented, "{refused}");
            ensure!(told.contains(why), "{path}: {told}");
        }
        Ok(())
    })
}
