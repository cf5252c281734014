//! The archive, the image and the manifests, made by the scripts of `packaging` from the programs under test.

use std::{env, fs, process::Command};

use anyhow::{Context, Result, ensure};
use duet_kit::{Link, binary, root, tools};
use serde_json::{Value, json};

/// Python with the libraries of `tools/test-tools.txt`.
const PYTHON: &str = "debian-python3 -B";
const EMPTY_PAGES: &str =
    "for page in man1/duet.1 bash/duet zsh/_duet fish/duet.fish; do install -D /dev/null pages/$page; done";

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_archive_installs_and_uninstalls_itself() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let sh = |script: &str| sh(&format!("cd '{}' && {script}", folder.path().display()));
    sh(EMPTY_PAGES)?;
    sh("\"$ROOT/packaging/dist/archive\" \"$PROGRAMS\" pages . && sha256sum -c ./*.sha256 && tar xf ./*.tar.gz")?;

    sh("mv duet-*-linux archive && archive/install.sh --prefix 'my tools'")?;
    ensure!(sh("'my tools/bin/duetd' -V")?.starts_with("duetd "));
    sh("DESTDIR=$PWD/system archive/install.sh --prefix /opt/duet --systemd")?;
    ensure!(sh("cat system/etc/systemd/system/duetd.service")?.contains("ExecStart=/opt/duet/bin/duetd"));
    sh("archive/install.sh --prefix 'my tools' --uninstall")?;
    sh("DESTDIR=$PWD/system archive/install.sh --prefix /opt/duet --systemd --uninstall")?;
    assert_eq!(sh("find 'my tools' system -type f")?, "");

    let damaged = sh("echo >>archive/bin/duet && archive/install.sh --prefix other").err().context("no error")?;
    ensure!(damaged.to_string().contains("the archive is damaged") && !folder.path().join("other").exists());
    Ok(())
}

#[test]
#[ignore = "make test-all: needs root"]
fn the_archive_runs_under_a_real_systemd() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let sh = |script: &str| sh(&format!("cd '{}' && {script}", folder.path().display()));
    sh(EMPTY_PAGES)?;
    sh("\"$ROOT/tests/containers/relink\" \"$PROGRAMS\" . && \"$ROOT/packaging/dist/archive\" bin pages .")?;
    sh("\"$ROOT/tests/containers/boot\" \"$ROOT/tests/containers/archive.sh\" ./*.tar.gz opt").map(drop)
}

#[test]
#[ignore = "make test-all: needs root"]
fn the_pods_of_the_manifests_survive_new_addresses() -> Result<()> {
    let link = Link::make(7)?;
    let hosts = link.layout().hosts.into_iter();
    let places = hosts.map(|host| format!(" {}={}", host.namespace.unwrap_or_default(), host.address));
    sh(&format!("{PYTHON} tests/containers/move.py \"$PROGRAMS\"{}", places.collect::<String>())).map(drop)
}

#[test]
#[ignore = "make test-all: needs root"]
fn the_pods_keep_their_majority_with_the_controllers_of_kubernetes() -> Result<()> {
    let isolated = "unshare --net --pid --fork --kill-child";
    sh(&format!("PATH=\"$PROGRAMS:$PATH\" {isolated} {PYTHON} tests/containers/controllers.py")).map(drop)
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_plain_manifests_are_those_of_the_chart() -> Result<()> {
    sh("\"$HELM\" lint --strict --kube-version 1.31.0 packaging/kubernetes/chart")?;
    let plain = fs::read_to_string(root().join("packaging/kubernetes/duet.yaml"))?;
    ensure!(sh("packaging/kubernetes/plain")? == plain, "run make manifests");
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_manifests_fit_the_schemas_of_kubernetes() -> Result<()> {
    let go = "tools/cached go -C tests/etcd/kubernetes";
    sh(&format!("{go} mod download k8s.io/kubernetes"))?;
    let sources = sh(&format!("{go} list -m -f '{{{{.Dir}}}}' k8s.io/kubernetes"))?;
    let schemas = format!("{PYTHON} tests/containers/schemas.py '{}/api/openapi-spec/swagger.json'", sources.trim());
    let check = |manifests: &str| sh(&format!("({manifests}) | {schemas}"));
    check("cat packaging/kubernetes/duet.yaml")?;
    check(
        "cd \"$(mktemp -d)\" && PATH=$PROGRAMS:$PATH \"$ROOT/packaging/kubernetes/certificates\" && rm -r \"$PWD\"",
    )?;
    ensure!(check("sed s/minReadySeconds/minReadySecond/ packaging/kubernetes/duet.yaml").is_err());
    check("packaging/kubernetes/plain --values tests/containers/values.yaml")?;
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_chart_takes_missing_values_for_the_api_and_refuses_contradictions() -> Result<()> {
    let render = |values: &str| sh(&format!("helm template packaging/kubernetes/chart --set {values}"));

    // `--reuse-values` brings no defaults for the values that an earlier chart lacked.
    assert!(!render("api=null")?.contains("DUETD_API"));
    let bare = render("api.enabled=true,api.address=null,api.port=null,api.service=null,api.ingress=null")?;
    assert!(bare.contains("[::]:7480"));

    for (values, advice) in [
        ("api.ingress.host=duet.example", "needs api.enabled"),
        ("api.enabled=true,api.ingress.host=duet.example,api.clientsSecret=users", "an Ingress ends TLS"),
        ("api.enabled=true,settings.DUETD_API_CERT=api.pem", "remove it from settings"),
    ] {
        let error = render(values).err().context(values)?;
        assert!(error.to_string().contains(advice), "{error}");
    }
    Ok(())
}

#[test]
#[ignore = "make test-all: needs other programs"]
fn the_module_for_nixos_configures_the_api_and_its_firewall() -> Result<()> {
    let evaluate = |options: &str| -> Result<Value> {
        let expression = format!("import ./tests/containers/module.nix {{ {options} }}");
        Ok(serde_json::from_str(&sh(&format!("nix-instantiate --eval --strict --json --expr '{expression}'"))?)?)
    };
    assert_eq!(evaluate("")?, json!({ "api": null, "ports": [], "errors": [] }));

    // By default, the API has the node's certificate.
    let public = evaluate(r#"api.enable = true; api.admins = [ "ada" "ops" ];"#)?;
    let api = json!({ "listen": "[::]:7480", "cert": "node.pem", "key": "node.key", "admins": "ada,ops" });
    assert_eq!(public, json!({ "api": api, "ports": [7480], "errors": [] }));
    assert_eq!(evaluate("api.enable = true; openFirewall = false;")?["ports"], Value::Null);

    let other = evaluate(r#"api.enable = true; api.port = 8443; settings.api = { cert = "c"; key = "k"; };"#)?;
    assert_eq!(other["api"], json!({ "listen": "[::]:8443", "cert": "c", "key": "k" }));

    // Behind a proxy on the same machine, the port stays closed.
    let local = evaluate(r#"api = { enable = true; tls = false; address = "127.0.0.1"; };"#)?;
    assert_eq!(local, json!({ "api": { "listen": "127.0.0.1:7480" }, "ports": [], "errors": [] }));

    for (options, advice) in [
        ("api.tls = false;", "must be on loopback"),
        (r#"api.tls = false; settings.api.clients = "c";"#, "need api.tls"),
        (r#"settings.api.cert = "c";"#, "set both"),
    ] {
        let errors = evaluate(&format!("api.enable = true; {options}"))?["errors"].to_string();
        assert!(errors.contains(advice), "{options}: {errors}");
    }
    Ok(())
}

/// Runs a script in the root of the repository, and returns its output.
fn sh(script: &str) -> Result<String> {
    let programs = binary("duetd")?.with_file_name("");
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(root()).env("ROOT", root()).env("PROGRAMS", programs);
    // The scripts must not ask the Kubernetes of the developer.
    command.env("KUBECONFIG", "/dev/null");
    command.env("PATH", format!("{}:{}", tools()?.join("bin").display(), env::var("PATH")?));
    let output = command.env("HELM", "helm").output()?;
    let [text, messages] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    ensure!(output.status.success(), "{text}{messages}");
    Ok(text)
}
