//! A gate with a catalog in memory.

#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod model;
mod sharing;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duet_gate::{Charge, ClientContext, Config, Gate, Permit, Policy};
use duet_proto::{
    Admin, Error, Grant, Grantee, Guest, KeyRange, LeaseId, LeaseInfo, Mutation, NamespaceId, NamespaceName,
    NamespacePolicy, NodeId, Op, PasswordHash, Proof, Requester, Right, RightsChange, RightsTable, Role,
    SettingsPatch, Who,
};
use futures::future::BoxFuture;
use tokio::time::Instant;

/// The namespaces. Their ids begin with that of the catalog's own.
const NAMES: [&str; 4] = ["_system", "a.one", "a.two", "b.one"];

#[derive(Clone)]
struct Catalog {
    revision: u64,
    names: [NamespaceName; 4],
    realms: BTreeMap<NamespaceId, RightsTable>,
    terms: NamespacePolicy,
}

impl Policy for Catalog {
    fn revision(&self) -> u64 {
        self.revision
    }

    fn id(&self, name: &NamespaceName) -> Option<NamespaceId> {
        self.names.iter().position(|known| known == name).map(|at| NamespaceId(NamespaceId::SYSTEM.0 + at as u64))
    }

    fn rights_table(&self, id: NamespaceId) -> Option<&RightsTable> {
        self.realms.get(&id)
    }

    fn rights_tables(&self) -> Vec<(&NamespaceName, &RightsTable)> {
        self.names.iter().filter_map(|name| Some((name, self.rights_table_of(name)?))).collect()
    }

    fn namespace_policy(&self, _: NamespaceId) -> NamespacePolicy {
        self.terms
    }
}

struct Node {
    gate: Arc<Gate>,
    catalog: Catalog,
}

impl Node {
    fn new() -> Node {
        Node::with(Config { fair: true, ..Config::default() })
    }

    fn with(config: Config) -> Node {
        let catalog = Catalog {
            revision: 0,
            names: NAMES.map(name),
            realms: BTreeMap::new(),
            terms: NamespacePolicy::default(),
        };

        Node {
            gate: Gate::new(
                NodeId(1),
                config,
                Arc::new(catalog.clone()),
                || 7,
                Box::new(|_| Box::pin(async { Ok(()) })),
            ),
            catalog,
        }
    }

    fn publish(&mut self) {
        self.catalog.revision += 1;
        self.gate.follow(Arc::new(self.catalog.clone()));
    }

    fn change(&mut self, namespace: Option<&str>, change: RightsChange) -> Result<(), Error> {
        let namespace = namespace.map(name);
        let id = namespace.as_ref().map_or(NamespaceId::SYSTEM, |name| self.catalog.id(name).unwrap());
        let realm = self.catalog.realms.entry(id).or_default();
        *realm = duet_gate::changed(realm, namespace.as_ref(), &change)?;
        self.publish();
        Ok(())
    }

    fn grant(&mut self, namespaces: &str, user: &str, right: Right, prefix: &'static str) {
        let grant = Grant::new(namespaces, [right]).unwrap().of(KeyRange::prefix(prefix));
        let change = RightsChange::Grant { to: Grantee::User(user.into()), grant, replaces: false };
        self.change(Some(namespaces).filter(|name| !name.contains('*')), change).unwrap();
    }

    fn client(&self, user: &str) -> Arc<ClientContext> {
        self.gate.context(Requester { who: Who::Client { name: user.into(), role: Role::Client }, address: None })
    }

    fn guest(&self, namespace: &str, user: Option<(&str, Proof)>) -> Arc<ClientContext> {
        let guest = Guest { namespace: name(namespace), user: user.map(|(user, proof)| (user.into(), proof)) };
        self.gate.context(Requester { who: Who::Guest(guest), address: None })
    }
}

fn name(text: &str) -> NamespaceName {
    text.parse().unwrap()
}

fn soon() -> Instant {
    Instant::now() + Duration::from_secs(5)
}

fn put(key: &'static str) -> Op {
    Op::Write { mutation: Mutation::put(key, "value") }
}

/// The keys of each lease.
const LEASES: [&[&str]; 3] = [&[], &["a"], &["ab", "b"]];

async fn enter(context: &ClientContext, namespace: &str, op: &Op) -> Result<Permit, Error> {
    let keys = |id: Option<LeaseId>| -> BoxFuture<'_, _> {
        let lease = |id: LeaseId| LeaseInfo {
            id,
            ttl_ms: 1000,
            renewed_ms: 0,
            keys: LEASES[id.0 as usize].iter().copied().map(Bytes::from).collect(),
        };
        Box::pin(async move { Ok(Vec::from_iter(id.map(lease))) })
    };
    context.enter(&name(namespace), op, Charge::Request, &keys, soon()).await
}

async fn outcome(context: &ClientContext, namespace: &str, op: &Op) -> &'static str {
    enter(context, namespace, op).await.map_or_else(|error| error.code(), |_| "ok")
}

fn hash(salt: char) -> PasswordHash {
    PasswordHash(format!("$2b$04${}", salt.to_string().repeat(53)))
}

#[tokio::test]
async fn without_grants_only_the_role_of_the_certificate_counts() {
    let node = Node::new();
    let compact = Op::Compact { revision: 1 };
    let admin =
        node.gate.context(Requester { who: Who::Client { name: "ops".into(), role: Role::Admin }, address: None });
    let all = [node.gate.context(Requester::node(NodeId(2))), admin, node.client("app"), node.guest("a.one", None)];
    for (namespace, op, expected) in [
        ("a.one", put("k"), ["ok", "ok", "ok", "ok"]),
        ("b.one", put("k"), ["ok", "ok", "ok", "permission_denied"]),
        ("a.one", compact, ["ok", "ok", "unauthorized", "ok"]),
        ("_system", Op::Get { key: "k".into() }, ["ok", "ok", "unauthorized", "unauthorized"]),
        ("unknown", put("k"), ["ok", "namespace_not_found", "namespace_not_found", "permission_denied"]),
    ] {
        for (context, expected) in all.iter().zip(expected) {
            assert_eq!(
                outcome(context, namespace, &op).await,
                expected,
                "{}: {op:?} in {namespace}",
                context.requester()
            );
        }
    }
    for admin in [
        Admin::ListNamespaces,
        Admin::ShowNamespace { name: name("a.one") },
        Admin::AbortSwitch { name: name("a.one") },
    ] {
        assert_eq!(all[2].permit(&admin, soon()).await.unwrap_err().code(), "unauthorized");
    }
}

#[tokio::test]
async fn a_client_that_may_read_a_namespace_sees_its_switches() {
    let mut node = Node::new();
    node.grant("a.one", "reader", Right::Read, "x/");
    node.change(Some("a.one"), RightsChange::SetClosed(true)).unwrap();
    for (client, namespace, expected) in [
        (node.client("app"), "b.one", "ok"),
        (node.client("app"), "a.one", "permission_denied"),
        (node.client("app"), "_system", "unauthorized"),
        (node.client("reader"), "a.one", "ok"),
        (node.guest("a.two", None), "a.two", "ok"),
        (node.guest("a.two", None), "b.one", "permission_denied"),
    ] {
        let decided = client.permit(&Admin::ShowSwitch { name: name(namespace) }, soon()).await;
        assert_eq!(
            decided.map_or_else(|error| error.code(), |()| "ok"),
            expected,
            "{} in {namespace}",
            client.requester()
        );
    }
}

#[tokio::test]
async fn a_refusal_names_the_right_and_tells_no_secret() {
    let mut node = Node::new();
    node.grant("a.*", "app", Right::Write, "a");
    node.change(None, RightsChange::SetClosed(true)).unwrap();
    let app = node.client("app");
    let why = async |namespace, op| enter(&app, namespace, &op).await.unwrap_err().to_string();
    let denied = |right: &str, namespace: &str| {
        format!(
            "permission denied: user \"app\" lacks the permission to {right} in namespace {namespace}; \
             an administrator can allow it with: duet grant {namespace} --to app --write"
        )
    };
    assert_eq!(why("a.one", put("b")).await, denied("write the key \"b\"", "a.one"));
    assert_eq!(why("b.one", put("a")).await, denied("write the key \"a\"", "b.one"));
    assert_eq!(why("b.two", put("a")).await, denied("write the key \"a\"", "b.two"), "whether it exists");
    let revoke = Op::Lease { id: LeaseId(2), change: duet_proto::LeaseChange::Revoke };
    assert_eq!(why("a.one", revoke).await, denied("write all keys of lease 0000000000000002", "a.one"));
    assert_eq!(NAMES.map(|text| app.sees(&name(text))), [false, true, true, false]);
    let recorded = node.gate.refusals().await;
    let first =
        (recorded[0].user.as_deref(), &*recorded[0].action, recorded[0].key.as_deref(), &*recorded[0].outcome);
    assert_eq!((recorded.len(), first), (4, (Some("app"), "put", Some("b"), "permission_denied")));
}

#[tokio::test]
async fn a_user_of_a_namespace_with_a_password_is_a_user_of_its_own() {
    let mut node = Node::new();
    node.change(None, RightsChange::SetClosed(true)).unwrap();
    node.change(None, RightsChange::AddUser("ada".into(), Some(hash('c')))).unwrap();
    node.change(Some("a.one"), RightsChange::AddUser("ada".into(), Some(hash('n')))).unwrap();
    node.grant("a.*", "ada", Right::Write, "shared");
    node.grant("a.one", "ada", Right::Write, "own");
    node.grant("a.two", "ada", Right::Write, "own");
    let password = |salt| Proof::Password(hash(salt).fingerprint());
    for (namespace, proof, expected) in [
        ("a.one", Proof::Certificate, [true, false]),
        ("a.one", password('c'), [true, false]),
        ("a.one", password('n'), [false, true]),
        ("a.two", Proof::Certificate, [true, true]),
        ("a.two", password('c'), [true, true]),
        ("a.two", password('n'), [false, false]),
        ("b.one", Proof::File, [true, true]),
    ] {
        let ada = node.guest(namespace, Some(("ada", proof)));
        for (key, expected) in ["shared", "own"].into_iter().zip(expected) {
            assert_eq!(
                enter(&ada, namespace, &put(key)).await.is_ok(),
                expected,
                "{key} in {namespace} with {proof:?}"
            );
        }
    }
}

#[tokio::test]
async fn a_patch_needs_the_permission_for_each_of_its_settings() {
    let mut node = Node::new();
    node.grant("a.one", "owner", Right::Admin, "");
    let owner = node.client("owner");
    assert!(owner.permit(&pin_with(SettingsPatch::default()), soon()).await.is_ok());

    let with_quota = pin_with(SettingsPatch::quota(Default::default()));
    let refusal = owner.permit(&with_quota, soon()).await.err();
    assert_eq!(refusal.map(|error| error.code()), Some("unauthorized"));
}

#[tokio::test]
async fn an_administrator_of_some_keys_grants_and_sees_only_those() {
    let mut node = Node::new();
    node.grant("a.one", "lead", Right::Admin, "x/");
    node.grant("a.one", "other", Right::Read, "y/");
    node.grant("a.one", "helper", Right::Read, "x/1");
    node.grant("b.*", "stranger", Right::Read, "");
    node.change(Some("a.one"), RightsChange::SetPassword("helper".into(), Some(hash('h')))).unwrap();
    let lead = node.client("lead");
    let change =
        |namespace: Option<&str>, change| Admin::ChangeRights { name: namespace.map(name), change: Box::new(change) };
    let grant = |prefix| {
        let grant = Grant::new("a.one", [Right::Write]).unwrap().of(KeyRange::prefix(prefix));
        RightsChange::Grant { to: Grantee::User("lead".into()), grant, replaces: false }
    };
    for (admin, expected) in [
        (change(Some("a.one"), grant("x/2")), None),
        (change(Some("a.one"), grant("x")), Some("permission_denied")),
        (
            change(Some("a.one"), RightsChange::GiveRole { user: "lead".into(), role: "root".into() }),
            Some("permission_denied"),
        ),
        (change(None, grant("x/2")), Some("unauthorized")),
        (change(Some("_system"), grant("x/2")), Some("unauthorized")),
        (pin_with(SettingsPatch::default()), Some("permission_denied")),
    ] {
        assert_eq!(lead.permit(&admin, soon()).await.err().map(|error| error.code()), expected, "{admin:?}");
    }
    let shown = duet_gate::shown(&node.catalog, lead.requester(), None);
    let users = Vec::from_iter(
        shown.iter().flat_map(|part| &part.realm.users).map(|(name, user)| (&**name, user.password.clone())),
    );
    assert_eq!(users, [("helper", Some(PasswordHash::default())), ("lead", None)]);
    let foreign = RightsChange::Grant {
        to: Grantee::User("lead".into()),
        grant: Grant::new("*", Right::ALL).unwrap(),
        replaces: false,
    };
    assert_eq!(node.change(Some("a.one"), foreign).unwrap_err().code(), "invalid_request");
}

#[test]
fn a_realm_refuses_what_would_harm_the_nodes() {
    let mut node = Node::new();
    let costly = PasswordHash(hash('x').0.replace("$04$", "$31$"));
    for user in [
        ("", None),
        ("a\nb", None),
        (&"x".repeat(257), None),
        ("ada", Some(costly)),
        ("ada", Some(PasswordHash("secret".into()))),
    ] {
        assert_eq!(
            node.change(None, RightsChange::AddUser(user.0.into(), user.1)).unwrap_err().code(),
            "invalid_request"
        );
    }
    let large = |number: u8| {
        let grant = Grant::new("*", [Right::Read]).unwrap().of(KeyRange::prefix(vec![number; 30_000]));
        RightsChange::Grant { to: Grantee::User("ada".into()), grant, replaces: false }
    };
    let refused = (1..100).find_map(|number| node.change(None, large(number)).err()).unwrap();
    assert!(refused.to_string().contains("more than 1 MiB"), "{refused}");
}

#[tokio::test]
async fn closing_would_cost_the_clients_that_have_used_more_than_their_grants() {
    let mut node = Node::new();
    let contexts = ["granted", "beyond", "later", "idle", "gone"].map(|user| node.client(user));
    node.grant("a.*", "granted", Right::Write, "x");
    node.grant("a.*", "beyond", Right::Write, "x");
    for (context, key) in [(0, "x"), (1, "y"), (1, "x"), (2, "x"), (4, "x")] {
        enter(&contexts[context], "a.one", &put(key)).await.unwrap();
    }
    node.grant("a.one", "later", Right::Write, "x");
    let [_granted, _beyond, _later, _idle, gone] = contexts;
    drop(gone);
    let losing = |only: Option<&str>| {
        Vec::from_iter(node.gate.ungranted(only.map(name).as_ref()).into_iter().filter_map(|client| client.user))
    };
    assert_eq!(
        [losing(None), losing(Some("a.one")), losing(Some("a.two"))],
        [&["beyond", "idle"][..], &["beyond"], &[]]
    );
}

#[tokio::test(start_paused = true)]
async fn a_watch_ends_with_its_right() {
    let mut node = Node::new();
    node.grant("a.one", "app", Right::Read, "x");
    let app = node.client("app");
    let namespace = name("a.one");
    let range = KeyRange::prefix("x");
    let mut watch = std::pin::pin!(app.while_readable(&namespace, &range, std::future::pending::<()>()));
    node.change(None, RightsChange::SetClosed(true)).unwrap();
    assert!(futures::poll!(&mut watch).is_pending());
    node.change(Some("a.one"), RightsChange::DeleteUser("app".into())).unwrap();
    assert_eq!(tokio::time::timeout_at(soon(), watch).await.unwrap().unwrap_err().code(), "permission_denied");
}

fn pin_with(others: SettingsPatch) -> Admin {
    Admin::ChangeSettings { name: name("a.one"), patch: SettingsPatch { pinned: Some(true), ..others }.into() }
}
