//! Users, rights, quotas, other origins and limits.

use std::fs;

use anyhow::Result;
use duet_kit::{Cluster, Layout, until};
use serde_json::Value;

use super::{ANONYMOUS, Program, Served, TLS, curl};

#[test]
#[ignore = "make test-all: needs other programs"]
fn each_request_has_the_rights_and_the_quotas_of_its_user() -> Result<()> {
    let served = Served::start(Layout::local(1), TLS)?;
    served.script(&[], "GET ns -> 401 no_user");
    served.script(&["-uops:wrong"], "GET ns -> 401 wrong_password");
    // A client may wait for the offer of Basic. A browser gets none, because it would ask for a password.
    assert!(served.send(1, "GET ns", &[]).head.contains("www-authenticate: Basic realm="));
    assert!(!served.send(1, "GET ns", &["-HSec-Fetch-Site: same-origin"]).has("401").head.contains("Basic"));
    served.script(
        &["-uops:secret", "-HTransfer-Encoding: gzip, chunked"],
        "PUT ns/shop/keys/k v -> 400 only supported Transfer-Encoding",
    );
    served.script(
        &["-uops:secret"],
        r#"
        PUT ns/shop -> 201
        PUT ns/other -> 201
        PUT users/app {"password":"first"} -> 204
        PUT users/app -> 204
        PUT users/ops?in=shop {"password":"own"} -> 204
        PUT roles/web -> 204
        PUT users/app/roles/web -> 204
        POST grant {"role":"web","grant":{"namespaces":"shop","rights":["read","write"],"prefix":"web/"}} -> 204
        PATCH rights {"closed":true} -> 204
        PUT ns/shop/quota {"keys":1} -> 204
        GET rights -> 200 "app":{"has_password":true,"roles":["web"]}
        "#,
    );
    served.script(&["-ushop/ops:own"], "GET whoami -> 200 \"admin\":false\nGET ns/other/keys -> 403");
    let token = served.send(1, r#"POST login {"user":"app","password":"first"}"#, &[]).field("token");
    let app = [&*format!("-HAuthorization: Bearer {token}")];
    served.script(
        &app,
        r#"
        GET whoami -> 200 "prefix":"web/"
        PUT ns/shop/keys/web/1 one -> 204
        PUT ns/shop/keys/web/2 two -> 403 quota_exceeded
        GET ns/shop/quota -> 200 "keys":1
        GET ns/shop/keys -> 403 permission_denied
        GET ns/shop/history/secret -> 403
        GET ns/other/watch -> 403
        GET ns/_system/keys -> 403
        PUT ns/mine -> 403
        PUT ns/shop/quota -> 403
        PUT users/ops {"password":"taken"} -> 403
        POST ns/shop/switch {"to":"eventual"} -> 403
        "#,
    );
    served.send(1, "PUT ns/other/keys/k", &[app[0], "-HIdempotency-Key: 1"]).has("403");
    until("the audit log has a refusal", || Ok(served.duet("audit --user app")?.contains("lacks the permission")))?;
    served.script(&["-uops:secret"], r#"PUT ns/shop/quota {"requests":1} -> 204"#);
    until("the rate is limited", || Ok(served.send(1, "GET ns/shop/keys/web/1?timeout=100ms", &app).is("429")))?;
    served.script(
        &["-uops:secret"],
        r#"
        POST revoke {"role":"web","grant":{"namespaces":"shop","rights":["write"]}} -> 204
        GET rights -> 200 "rights":["read"]
        PUT users/app {"password":"second"} -> 204
        "#,
    );
    served.script(&app, "GET whoami -> 401 invalid_token");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_watch_ends_with_its_password() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.script(&[], "PUT ns/n -> 201");
    let url = format!("{}/v1/ns/n/watch", served.urls[0]);
    let mut watch =
        Program::start(std::process::Command::new("curl").args(["-sN", "--noproxy", "*", "-uops:secret", &url]))?;
    assert_eq!(watch.after("event: ")?, "progress");
    served.script(&[], "PUT users/ops {\"password\":\"other\"} -> 204\nPUT ns/n/keys/k 1 -> 204");
    assert!(watch.after("data: {\"")?.contains("wrong_password"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn a_required_certificate_of_the_cluster_gives_its_name_and_its_role() -> Result<()> {
    let served = Served::start(Layout::local(1), &format!("{TLS}\napi.clients = \"../ca.pem\""))?;
    let [cert, key] = ["ops.pem", "ops.key"].map(|name| served.cluster.path(name).display().to_string());
    served.script(&["--cert", &cert, "--key", &key], r#"GET whoami -> 200 "user":"ops","admin":true"#);
    assert!(!served.send(1, "GET whoami", &[]).is("200"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn other_origins_and_large_requests_are_refused() -> Result<()> {
    let served = Served::start(Layout::local(1), ANONYMOUS)?;
    served.script(&["-HContent-Type: text/html"], "PUT ns/n -> 201\nPUT ns/n/keys/page.html <script> -> 204");
    for header in ["Origin: http://127.0.0.1:1", "Origin: null", "Sec-Fetch-Site: same-site", "Host: shop.example"] {
        served.script(&["-H", header], "GET ns/n/keys/page.html -> 403 other_origin\nPOST ns/n/counters/c -> 403");
    }
    // A proxy passes its own name on.
    served.script(&["-HHost: shop.example", "-uops:secret"], "GET ns/n/counters/c -> 404");
    let page = served.send(1, "GET ns/n/keys/page.html", &[]).has("200");
    assert_eq!(
        [page.header("content-type"), page.header("x-content-type-options")],
        ["application/octet-stream", "nosniff"]
    );
    assert!(page.header("content-security-policy").contains("sandbox"));

    let large = served.cluster.path("large");
    fs::write(&large, vec![0; 2 << 20])?;
    served.script(&[], &format!("PUT ns/n/keys/k @{} -> 413 too_large", large.display()));
    served.script(&["-HContent-Length: 99000000000"], "PUT ns/n/keys/k x -> 413");
    served.script(&[&format!("-HFiller: {}", "x".repeat(100_000))], "GET ns -> 431");
    Ok(())
}

#[test]
fn without_tls_the_api_listens_only_on_loopback() -> Result<()> {
    let mut cluster = Cluster::prepare(Layout::local(1))?;
    cluster.spawn_with(1, &[], &[("DUETD_API_LISTEN", "0.0.0.0:7480")])?;
    assert!(!cluster.wait_end(1)?.success() && cluster.log(1).contains("set `api.cert` and `api.key`"));
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn duet_web_serves_the_api_to_the_holder_of_its_token() -> Result<()> {
    let served = Served::start(Layout::local(1), "")?;
    let mut web = Program::start(&mut served.cluster.duet(None, &["web", "--port", "0", "-o", "json"])?)?;
    let link: Value = serde_json::from_str(&web.after("")?)?;
    let (url, token) = link["url"].as_str().unwrap().split_once("/#token=").unwrap();
    let user = format!("-HAuthorization: Bearer {token}");
    curl(url, "PUT ns/n", &[]).has("401");
    curl(url, "PUT ns/n", &[&user]).has("201");
    for _ in 0..2 {
        curl(url, "POST ns/n/counters/c 7", &[&user, "-HIdempotency-Key: 1"]).has("200 7");
    }
    Ok(())
}
