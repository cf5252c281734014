use duet_proto::limits;

use super::*;

const FILE: &str = r#"
node_id = 2
cluster = "prod"
listen = "127.0.0.1:7400"
data_dir = "data"

[tls]
ca = "ca.pem"
cert = "/etc/duet/node.pem"
key = "node.key"

[[founders]]
id = 1
address = "a.example:7400"

[[founders]]
id = 2
address = "b.example:7400"

[limits]
value_bytes = 2_000_000
"#;

fn resolve(file: &str, args: &[&str]) -> Result<Resolved, ConfigError> {
    let matches = command("0".into()).get_matches_from(std::iter::once(&"duetd").chain(args));
    let path = Path::new("/etc/duet/duetd.toml");
    Resolved::from_layers(Layers::gather(Some((path, file)), Some(&matches)), Some(path))
}

fn message(file: &str, args: &[&str]) -> String {
    resolve(file, args).expect_err("it should be refused").to_string()
}

#[test]
fn flags_take_precedence_over_the_file_and_the_file_over_defaults() {
    let config = resolve(FILE, &["--tls-ca", "/other.pem", "--timing-tick-ms", "20"]).unwrap();
    assert_eq!(config.node, NodeId(2));
    assert_eq!(config.data_dir, Path::new("/etc/duet/data"), "relative to the file");
    assert_eq!(config.tls.ca, Path::new("/other.pem"));
    assert_eq!(config.tls.cert, Path::new("/etc/duet/node.pem"));
    assert_eq!(config.tls.revoked, None);
    let revoked = resolve(FILE, &["--tls-revoked", "revoked"]).unwrap().tls.revoked;
    assert_eq!(revoked.as_deref(), Some(Path::new("/etc/duet/revoked")));
    assert_eq!(config.limits.value_bytes, 2_000_000);
    assert_eq!(config.timing.tick, Duration::from_millis(20));
    assert_eq!(config.timing.election_ticks, 12);
    assert_eq!(config.advertise, "b.example:7400", "the founders' entry");
    assert_eq!(config.founders.len(), 2);
    assert_eq!(config.gossip, Some(Duration::from_millis(500)));
    assert_eq!(resolve(FILE, &["--gossip", "off"]).unwrap().gossip, None);
    let founders = resolve(FILE, &["--listen", "[::]:7", "--founders", "2=x:1,8=[::1]:2"]).unwrap().founders;
    assert_eq!(founders[&NodeId(8)], "[::1]:2");
}

#[test]
fn expected_modes_are_a_table_or_a_list() {
    let expect = |file: &str, args: &[&str]| -> Vec<String> {
        let config = resolve(file, args).unwrap();
        config.expect.iter().map(|(name, mode)| format!("{name}={mode}")).collect()
    };
    assert!(expect(FILE, &[]).is_empty());
    let file = format!("{FILE}[expect]\norders = \"strong\"\n\"a.b\" = \"eventual\"\n");
    assert_eq!(expect(&file, &[]), ["a.b=eventual", "orders=strong"]);
    assert_eq!(expect(&file, &["--expect", "carts=eventual, orders = strong"]), ["carts=eventual", "orders=strong"]);
    assert!(expect(&file, &["--expect", ""]).is_empty(), "a flag is above the file");
    assert!(message(FILE, &["--expect", "orders"]).ends_with("\"orders\" is not valid: expected NAME=MODE"));
    assert!(message(FILE, &["--expect", "a=strong,a=strong"]).ends_with("namespace a is listed twice"));
    assert!(message(FILE, &["--expect", "a=weak"]).starts_with("--expect: `expect`: namespace a: "));
    let dotted = format!("{FILE}[expect]\na.b = \"strong\"\n");
    assert!(
        message(&dotted, &[]).contains("/etc/duet/duetd.toml:23:1: `expect`: \"a\""),
        "{}",
        message(&dotted, &[])
    );
    assert!(message(&format!("expect = 1\n{FILE}"), &[]).ends_with("expected a table of names and modes"));
}

/// Returns all faults of a configuration file.
fn faults(file: &str, args: &[&str]) -> Vec<String> {
    message(file, args).lines().map(|line| line.replace("/etc/duet/duetd.toml:", "")).collect()
}

#[test]
fn unknown_keys_are_reported_with_their_place_and_a_similar_key() {
    let typo = FILE.replace("data_dir", "datadir");
    assert_eq!(message(&typo, &[]), "/etc/duet/duetd.toml:5:1: unknown key `datadir`; did you mean `data_dir`?");
    let typo = FILE.replace("value_bytes", "value_byte");
    assert_eq!(faults(&typo, &[]), ["21:1: unknown key `limits.value_byte`; did you mean `limits.value_bytes`?"]);
    let table = FILE.replace("[limits]", "  [limit]");
    assert_eq!(faults(&table, &[]), ["20:4: unknown key `limit`; did you mean `limits`?"]);
    let moved = format!("tick_ms = 5\n{FILE}");
    assert_eq!(faults(&moved, &[]), ["1:1: unknown key `tick_ms`; did you mean `timing.tick_ms`?"]);
    assert_eq!(faults(&format!("{FILE}[nosuch]\na = 1\n"), &[]), ["22:2: unknown key `nosuch`"]);
    let founder = FILE.replace("address = \"b", "adress = \"b");
    assert_eq!(
        faults(&founder, &[]),
        ["18:1: `founders`: unknown key \"adress\" in [[founders]]: expected `id` and `address`"]
    );
}

#[test]
fn syntax_errors_are_reported_with_their_place() {
    let two = faults("node_id = x\ncluster = \"a\nlisten = \"é\" 1\n", &[]);
    let places: Vec<_> = two.iter().filter_map(|fault| fault.split(": ").next()).collect();
    assert_eq!(places, ["1:11", "2:13", "3:14"], "{two:#?}");
    let twice = format!("{FILE}value_bytes = 7\n");
    assert!(faults(&twice, &[])[0].starts_with("22:1: duplicate key"), "{:?}", faults(&twice, &[]));
}

#[test]
fn wrong_values_are_reported_with_key_origin_and_bounds() {
    let zero = FILE.replace("node_id = 2", "node_id = 0");
    assert_eq!(faults(&zero, &[]), ["2:11: `node_id`: 0 is out of range: expected 1 to 4294967295"]);
    let text = FILE.replace("node_id = 2", "node_id = \"2\"");
    assert!(message(&text, &[]).ends_with("`node_id`: expected a decimal whole number"));
    assert!(message(FILE, &["--http", "0.0.0.0:80"]).starts_with("--http: `http`: 0.0.0.0:80 is not a loopback"));
    assert!(
        message(FILE, &["--http", "127.0.0.1:0"])
            .ends_with("port 0 is not allowed, because the port would change at every start")
    );
    assert!(message(FILE, &["--cluster", "No"]).starts_with("--cluster: `cluster`: cluster name \"No\""));
    assert!(message(FILE, &["--log-format", "xml"]).ends_with("\"xml\" is not valid: expected text or json"));
    assert!(message(FILE, &["--log-level", "duet=loud"]).starts_with("--log-level: `log.level`: "));
    for level in ["warning", "loud", "info,duet_node", "duet_node"] {
        assert!(
            message(FILE, &["--log-level", level]).contains("is not valid: expected off, error, warn, info"),
            "{level}"
        );
    }
    for level in ["Warn", "off", "3", "info,duet_node=debug", "duet_node=debug", "warn,quinn=off"] {
        assert!(resolve(FILE, &["--log-level", level]).is_ok(), "{level}");
    }
    assert!(message(FILE, &["--founders", "1=nowhere"]).contains("\"nowhere\" has no port: expected HOST:PORT"));
    assert!(message(FILE, &["--founders", "1=a:1,1=b:1"]).ends_with("founder 1 is listed twice"));
    assert!(
        message(FILE, &["--founders", "1=[::1]:5,2=[0:0::1]:5"])
            .ends_with("founders 1 and 2 have the same address [0:0::1]:5")
    );
    assert!(message(FILE, &["--founders", "1=0.0.0.0:5"]).contains("other nodes cannot reach 0.0.0.0:5"));
    assert!(message(FILE, &["--founders", ""]).ends_with("the list of founders is empty"));
    let many: Vec<String> = (1..=10).map(|node| format!("{node}=a{node}:1")).collect();
    assert!(
        message(FILE, &["--founders", &many.join(",")])
            .ends_with("10 founders are listed, but at most 9 are allowed")
    );
    let founder = FILE.replace("id = 2\naddress", "id = \"2\"\naddress");
    assert_eq!(faults(&founder, &[]), ["17:6: `founders`: `id`: expected a whole number"]);
    let same = FILE.replace("b.example", "A.example");
    assert_eq!(faults(&same, &[]), ["18:11: `founders`: founders 1 and 2 have the same address A.example:7400"]);
    let without = FILE.replace("address = \"b.example:7400\"", "");
    assert_eq!(faults(&without, &[]), ["16:1: `founders`: this founder has no `address`"]);
    let unset = FILE.replace("cluster = \"prod\"\n", "");
    assert!(message(&unset, &[]).contains("by --cluster or by DUETD_CLUSTER"));
}

#[test]
fn impossible_combinations_are_refused_with_their_place() {
    let timing = format!("{FILE}[timing]\nheartbeat_ticks = 10\n");
    assert_eq!(
        faults(&timing, &[]),
        ["23:19: `timing.heartbeat_ticks`: the time until an election must be at least 4 times that between \
           heartbeats, but it is 12 ticks, and a heartbeat comes every 10 ticks"]
    );
    let both = faults(&timing, &["--timing-election-ticks", "20"]);
    assert!(
        both[0].starts_with(
            "--timing-election-ticks: `timing.election_ticks`: the time until an election must be at least 4 times"
        ),
        "{both:?}"
    );
    assert!(both[0].ends_with("it is 20 ticks, and a heartbeat comes every 10 ticks (set at 23:19)"), "{both:?}");
    let one = |args: &[&str], wanted: &str| {
        let found = faults(FILE, args);
        assert!(found.len() == 1 && found[0].contains(wanted), "{args:?}: {found:#?}");
    };
    one(&["--timing-tick-ms", "200"], "--timing-tick-ms: `timing.tick_ms`: requests are refused after 1500 ms");
    one(&["--timing-no-quorum-ms", "600"], "longer than the time until an election, which is 600 ms");
    one(
        &["--timing-request-ms", "1000"],
        "may wait 2000 ms for its session, but this must not exceed the limit of 1000 ms",
    );
    one(&["--node-id", "3", "--listen", "0.0.0.0:7"], "--listen: `listen`: other nodes cannot reach 0.0.0.0:7");
    one(&["--advertise", "[::]:7"], "other nodes cannot reach [::]:7");
    one(&["--advertise", "A.example:7400"], "A.example:7400 is already the address of founder 1 (set at 12:3");
    one(&["--tls-revoked", "ca.pem"], "\"ca.pem\" is also the file of `tls.ca`");
    let founders = ["--founders", "1=10.0.0.1:7400,2=10.0.0.2:7400"];
    one(&founders, "`listen`: 127.0.0.1 can only be reached from this machine, but founder 1 is at 10.0.0.1:7400");
    one(
        &["--founders", "1=[2001:db8::1]:7400"],
        "a socket on 127.0.0.1 cannot reach founder 1 at [2001:db8::1]:7400",
    );
    let listen = |address| resolve(FILE, &[&founders[..], &["--listen", address]].concat());
    assert!(listen("0.0.0.0:7400").is_ok() && listen("[::]:7400").is_ok() && listen("10.0.0.2:7400").is_ok());
    assert!(listen("[::1]:7400").is_err());
}

#[test]
fn combinations_work_up_to_their_bounds() {
    let works = |args: &[&str]| {
        let found = resolve(FILE, args);
        assert!(found.is_ok(), "{args:?}: {found:?}");
    };
    let fails = |args: &[&str], wanted: &str| {
        let found = faults(FILE, args);
        assert!(found.len() == 1 && found[0].ends_with(wanted), "{args:?}: {found:#?}");
    };
    works(&["--timing-heartbeat-ticks", "3"]);
    works(&["--timing-request-ms", "2000"]);
    fails(&["--timing-election-ticks", "7"], "it is 7 ticks, and a heartbeat comes every 2 ticks (the default)");
    // A value that is wrong by itself is not reported as part of a combination.
    fails(&["--timing-election-ticks", "0", "--timing-heartbeat-ticks", "10"], "expected 4 to 1000");
    fails(
        &["--tls-revoked", "/etc/duet/node.pem"],
        "is also the file of `tls.cert`; use a separate file (set at 9:8)",
    );
    fails(&["--tls-revoked", "node.key"], "is also the file of `tls.key`; use a separate file (set at 10:7)");
    works(&["--node-id", "3", "--listen", "0.0.0.0:7400", "--advertise", "c.example:7400"]);
    works(&["--founders", "1=127.0.0.1:7401,2=127.0.0.1:7400"]);
    let six = ["--listen", "[2001:db8::2]:7400", "--founders", "1=10.0.0.1:7400,2=[2001:db8::2]:7400"];
    fails(&six, "founder 1 at 10.0.0.1:7400, because one is IPv4 and the other IPv6 (set at --founders)");
}

#[test]
fn all_faults_are_reported_together_in_the_order_of_the_file() {
    let file = FILE
        .replace("node_id = 2", "nodeid = 2")
        .replace("127.0.0.1:7400", "nowhere")
        .replace("id = 1\n", "id = 0\n")
        .replace("b.example:7400", "b.example")
        .replace("2_000_000", "0");
    assert_eq!(
        faults(&file, &["--gossip", "perhaps", "--timing-heartbeat-ticks", "4"]),
        [
            "2:1: unknown key `nodeid`; did you mean `node_id`?",
            "4:10: `listen`: \"nowhere\" is not valid: expected IP:PORT, as in 0.0.0.0:7400",
            "14:11: `founders`: a node id must be 1 or higher",
            "18:11: `founders`: the address \"b.example\" has no port: expected HOST:PORT, as in db1.example:7400 or \
             [fd00::7]:7400",
            "21:15: `limits.value_bytes`: 0 is out of range: expected 1 to 16777216",
            "--gossip: `gossip`: \"perhaps\" is not valid: expected on or off",
            "`node_id` is required: set it in the configuration file, by --node-id or by DUETD_NODE_ID",
            "--timing-heartbeat-ticks: `timing.heartbeat_ticks`: the time until an election must be at least 4 times \
             that between heartbeats, but it is 12 ticks, and a heartbeat comes every 4 ticks",
        ]
    );
}

#[test]
fn the_packaged_file_is_the_example() {
    let packaged = include_str!("../../../packaging/duetd.toml");
    assert!(packaged == example(), "write packaging/duetd.toml again: duetd --print-config > packaging/duetd.toml");
    let config = resolve(packaged, &[]).unwrap();
    assert_eq!(config.founders.len(), 3);
    assert_eq!(config.tls.key, Path::new("/etc/duet/node.key"));
}

#[test]
fn the_example_file_has_the_real_defaults() {
    let bare = resolve(&example(), &[]).unwrap();
    let set: String = example()
        .lines()
        .map(|line| line.strip_prefix('#').filter(|rest| !rest.starts_with(' ')).unwrap_or(line).to_owned() + "\n")
        .collect();
    assert_eq!(set.matches(" = ").count(), KEYS.len() + 5, "every key is there once, founders six times");
    // These keys have no default, and contradict `renew` and the founders.
    let set = set.replace("\nca_key = ", "\n#ca_key = ").replace("\naddresses = ", "\n#addresses = ");
    let whole = resolve(&set, &[]).unwrap();
    let disk = Disk { cache_bytes: None, ..whole.disk };
    let tls = bare.tls.clone();
    let audit = whole.audit.clone().map(|files| duet_gate::Files { folder: bare.data_dir.join("audit"), ..files });
    let limits = Limits { memory_bytes: None, ..whole.limits };
    let shown = Resolved {
        limits,
        expect: BTreeMap::new(),
        tls,
        threads: None,
        disk,
        etcd: None,
        web: None,
        tunnel: None,
        api: None,
        api_users: crate::ApiUsers::default(),
        site: duet_proto::Site { zone: None, ..whole.site },
        audit,
        ..whole.clone()
    };
    assert_eq!(format!("{shown:?}"), format!("{bare:?}"));
    assert_eq!(whole.expect.len(), 1);
    assert_eq!(whole.etcd.unwrap().access.hosts.len(), 1);
    assert_eq!(whole.tls.revoked.as_deref(), Some(Path::new("/etc/duet/revoked")));
    for key in documented() {
        assert!(set.contains(&format!("{}; {})", key.allowed, key.unset)), "{key:?}");
    }
}

#[test]
fn settings_for_etcd_clients_are_checked_together() {
    let etcd = |args: &[&str]| resolve(FILE, args).unwrap().etcd;
    assert!(etcd(&[]).is_none());
    let listeners = "127.0.0.1:2379=orders, [::1]:2380=";
    let settings = etcd(&["--etcd-listeners", listeners, "--etcd-hosts", "Kube.example=kube"]).unwrap();
    let shown: Vec<String> = (settings.listeners.iter())
        .map(|listener| {
            format!("{}={}", listener.address, listener.namespace.as_ref().map_or("", |name| name.as_str()))
        })
        .collect();
    assert_eq!(shown, ["127.0.0.1:2379=orders", "[::1]:2380="]);
    assert_eq!(settings.access.hosts.keys().collect::<Vec<_>>(), ["kube.example"]);
    assert_eq!(settings.host, "b.example");
    let file =
        format!("{FILE}[etcd]\ncert = \"web.pem\"\nkey = \"web.key\"\nlisteners = {{ \"0.0.0.0:1\" = \"a\" }}\n");
    let tls = resolve(&file, &[]).unwrap().etcd.unwrap().tls.unwrap();
    assert_eq!((&*tls.cert, tls.clients.required), (Path::new("/etc/duet/web.pem"), None));
    for (args, why) in [
        (&["--etcd-listeners", "127.0.0.1:0=a"][..], "port 0 is not allowed"),
        (&["--etcd-listeners", "127.0.0.1:1=a,127.0.0.1:1=b"], "is listed twice"),
        (&["--etcd-listeners", "127.0.0.1:1"], "expected IP:PORT=NAMESPACE"),
        (&["--etcd-hosts", "a=b"], "set `etcd.listeners`, too"),
        (&["--etcd-listeners", "127.0.0.1:1=a", "--etcd-cert", "x"], "set `etcd.key`, too"),
        (&["--etcd-listeners", "127.0.0.1:1=a", "--etcd-users", "a=b"], "set `etcd.passwords`, too"),
    ] {
        assert!(message(FILE, args).contains(why), "{args:?}: {}", message(FILE, args));
    }
}

#[test]
fn http_can_be_off() {
    assert!(resolve(FILE, &["--http", "off"]).unwrap().http.is_none());
}

#[test]
fn every_default_is_within_its_bounds() {
    let config = Resolved::in_memory(
        NodeId(1),
        ClusterName::new("c").unwrap(),
        ([127, 0, 0, 1], 1).into(),
        BTreeMap::from([(NodeId(1), "a:1".into())]),
    );
    assert_eq!(config.limits.in_flight, limits::IN_FLIGHT);
    command("0".into()).debug_assert();
}

#[test]
fn with_long_ticks_a_leader_does_not_doubt_its_quorum_between_heartbeats() {
    let flags = ["--timing-tick-ms", "500", "--timing-heartbeat-ticks", "3", "--timing-no-quorum-ms", "15000"];
    let strong = crate::settings::strong(&resolve(FILE, &flags).unwrap(), duet_proto::Boot(1), 0);
    assert_eq!(strong.doubt_after, Duration::from_millis(4500));
}
