//! Compares each decision with a naive model, which asks for every single key whether some grant has it.

use duet_proto::{
    Action, Change, Compare, Condition, Element, Expect, ItemScan, LeaseChange, Lifetime, ScanLimit, Test,
    TypedAction, Watch, WatchStart,
};
use proptest::{prelude::*, sample::select};

use super::*;

const KEYS: [&str; 7] = ["\0", "a", "a\0", "aa", "ab", "b", "compact_rev_key"];
/// Every beginning and end of a range. No decision differs between two of them.
const BOUNDS: [&str; 19] = [
    "\0",
    "\0\0",
    "\x01",
    "a",
    "a\0",
    "a\0\0",
    "a\x01",
    "aa",
    "aa\0",
    "ab",
    "ab\0",
    "ac",
    "b",
    "b\0",
    "c",
    "compact_rev_key",
    "compact_rev_key\0",
    "compact_rev_kez",
    "z",
];
const USERS: [&str; 2] = ["ada", "bo"];

/// The table as flat lists. Each row has its rights table.
#[derive(Debug, Default)]
struct Naive {
    closed: Vec<Option<&'static str>>,
    roles: Vec<(Option<&'static str>, String, String)>,
    grants: Vec<(Option<&'static str>, String, Grant)>,
}

impl Naive {
    /// Follows a change that the table has accepted.
    fn follow(&mut self, realm: Option<&'static str>, change: RightsChange) {
        match change {
            RightsChange::SetClosed(true) => self.closed.push(realm),
            RightsChange::SetClosed(false) => self.closed.retain(|closed| *closed != realm),
            RightsChange::DeleteUser(user) => {
                self.roles.retain(|row| (row.0, &row.1) != (realm, &user));
                self.follow(realm, RightsChange::DeleteRole(Grantee::User(user).role()));
            }
            RightsChange::DeleteRole(role) => {
                self.roles.retain(|row| (row.0, &row.2) != (realm, &role));
                self.grants.retain(|row| (row.0, &row.1) != (realm, &role));
            }
            RightsChange::GiveRole { user, role } => self.roles.push((realm, user, role)),
            RightsChange::TakeRole { user, role } => {
                self.roles.retain(|row| *row != (realm, user.clone(), role.clone()))
            }
            RightsChange::Grant { to, grant, .. } => {
                if let Grantee::User(user) = &to {
                    self.roles.push((realm, user.clone(), to.role()));
                }
                self.grants.push((realm, to.role(), grant));
            }
            RightsChange::Revoke { from, grant, .. } => {
                for (_, _, other) in self.grants.iter_mut().filter(|row| (row.0, &row.1) == (realm, &from.role())) {
                    if other.namespaces == grant.namespaces && keys(&other.range).all(|key| grant.range.contains(key))
                    {
                        other.rights.retain(|right| !grant.rights.contains(right));
                    }
                }
            }
            _ => {}
        }
    }

    fn has(&self, user: &str, namespace: &str, right: Right, key: &[u8]) -> bool {
        let roles =
            self.roles.iter().filter(|(realm, of, _)| of == user && realm.is_none_or(|realm| realm == namespace));
        roles.into_iter().any(|(realm, _, role)| {
            let mut grants = self.grants.iter().filter(|row| (&row.0, &row.1) == (realm, role)).map(|row| &row.2);
            role == "root" && realm.is_some()
                || grants.any(|grant| {
                    let pattern = grant.namespaces.to_string();
                    pattern.strip_suffix('*').map_or(pattern == namespace, |prefix| namespace.starts_with(prefix))
                        && grant.range.contains(key)
                        && (grant.rights.contains(&right) || grant.rights.contains(&Right::Admin))
                })
        })
    }

    fn permits(&self, user: &str, namespace: &str, needs: &Needs) -> bool {
        let has_some =
            keys(&KeyRange::all()).any(|key| Right::ALL.iter().any(|right| self.has(user, namespace, *right, key)));
        self.closed.iter().all(|realm| realm.is_some_and(|realm| realm != namespace))
            || has_some
                && needs.iter().all(|(right, range)| keys(range).all(|key| self.has(user, namespace, *right, key)))
    }
}

fn keys(range: &KeyRange) -> impl Iterator<Item = &'static [u8]> {
    BOUNDS.into_iter().map(str::as_bytes).filter(|key| range.contains(key))
}

type Needs = Vec<(Right, KeyRange)>;

fn key() -> impl Strategy<Value = Bytes> {
    select(&KEYS[..]).prop_map(Bytes::from)
}

fn range() -> impl Strategy<Value = KeyRange> {
    let between = (key(), prop::option::of(key())).prop_map(|(start, end)| KeyRange { start, end });
    prop_oneof![1 => Just(KeyRange::all()), 2 => key().prop_map(KeyRange::key), 3 => key().prop_map(KeyRange::prefix), 2 => between]
}

fn change() -> impl Strategy<Value = (Option<&'static str>, RightsChange)> {
    let user = || select(&USERS[..]).prop_map(String::from);
    let role = || select(&["r", "root"][..]).prop_map(String::from);
    let grantee = move || prop_oneof![2 => user().prop_map(Grantee::User), 1 => role().prop_map(Grantee::Role)];
    select(&[None, Some("a.one"), Some("a.two")][..]).prop_flat_map(move |realm| {
        let namespaces = move || select(realm.map_or(vec!["*", "a.*", "a.one", "b*"], |name| vec![name]));
        let rights = || prop::sample::subsequence(&Right::ALL[..], 1..3);
        let grant = move || {
            (namespaces(), rights(), range())
                .prop_map(|(name, rights, range)| Grant::new(name, rights).unwrap().of(range))
        };
        let change = prop_oneof![
            8 => (grantee(), grant()).prop_map(|(to, grant)| RightsChange::Grant { to, grant, replaces: false }),
            4 => (grantee(), grant()).prop_map(|(from, grant)| RightsChange::Revoke { from, grant, within: true }),
            2 => prop::bool::weighted(0.9).prop_map(RightsChange::SetClosed),
            2 => role().prop_map(RightsChange::AddRole),
            1 => role().prop_map(RightsChange::DeleteRole),
            1 => user().prop_map(RightsChange::DeleteUser),
            2 => (user(), role()).prop_map(|(user, role)| RightsChange::GiveRole { user, role }),
            1 => (user(), role()).prop_map(|(user, role)| RightsChange::TakeRole { user, role }),
        ];
        (Just(realm), change)
    })
}

fn leased(right: Right, lease: u64) -> Needs {
    LEASES[lease as usize].iter().map(|key| (right, KeyRange::key(*key))).collect()
}

fn action() -> impl Strategy<Value = (Action, Needs)> {
    use Right::{Read, Write};
    (0..8, key(), range(), 0..3u64).prop_map(|(kind, key, range, lease)| {
        let one = KeyRange::key(key.clone());
        let element = Element::field(key.clone(), "b");
        match kind {
            0 => (Action::Read { range: range.clone(), limit: 1, keys_only: true }, vec![(Read, range)]),
            1 => (Action::Delete { range: range.clone(), limit: 1 }, vec![(Write, range)]),
            2 => (
                Action::Put { key, value: Bytes::new(), lifetime: Lifetime::Lease(LeaseId(lease)) },
                [vec![(Write, one)], leased(Write, lease)].concat(),
            ),
            3 => (Action::Update { key, value: None, lifetime: None }, vec![(Write, one)]),
            4 => {
                let conditions = vec![Condition { range: range.clone(), test: Test::State(Expect::Present) }];
                (Action::If { conditions, at_start: true, then: 0, otherwise: 0 }, vec![(Read, range)])
            }
            5 => (Action::Typed(TypedAction::Add(element, 1)), vec![(Read, one.clone()), (Write, one)]),
            6 => (Action::Typed(TypedAction::List { from: element, limit: 1 }), vec![(Read, one)]),
            _ => (Action::Typed(TypedAction::Clear { key }), vec![(Write, one)]),
        }
    })
}

fn op() -> impl Strategy<Value = (Op, Needs)> {
    use Right::{Read, Write};
    let batch = prop::collection::vec(action(), 0..3).prop_map(|all| {
        let (actions, needs): (Vec<_>, Vec<_>) = all.into_iter().unzip();
        (Op::Batch { actions }, needs.concat())
    });
    let other = (0..12, [key(), key(), key(), key()], range(), 0..3u64).prop_map(|(kind, keys, range, lease)| {
        let [one, two, three, four] = keys.clone().map(KeyRange::key);
        let [key, second, third, fourth] = keys;
        let limit = ScanLimit::default();
        let id = LeaseId(lease);
        let mutation = Mutation { key: key.clone(), change: Change::Delete };
        let watch =
            Box::new(Watch { range: range.clone(), start: WatchStart::Now, previous: true, bytes: 1, hold_ms: 0 });
        match kind {
            0 => (Op::Get { key }, vec![(Read, one)]),
            1 => (Op::Scan { range: range.clone(), limit, cursor: None }, vec![(Read, range)]),
            2 => (Op::Past { range: range.clone(), limit, revision: 1, count: true }, vec![(Read, range)]),
            3 => (Op::Items(Box::new(ItemScan::new(range.clone()))), vec![(Read, range)]),
            4 => (Op::Watch(watch), vec![(Read, range)]),
            5 => (Op::WatchAll(watch), vec![(Read, range)]),
            6 => (Op::Write { mutation }, vec![(Write, one)]),
            7 => (Op::CompareAndSet { expect: Expect::Absent, mutation }, vec![(Read, one.clone()), (Write, one)]),
            8 => {
                let compares = vec![Compare { key: second, expect: Expect::Absent }];
                let otherwise = vec![Mutation::put(third, "")];
                let needs = vec![(Write, one), (Read, two), (Write, three), (Read, four)];
                (Op::Transaction { compares, then: vec![mutation], otherwise, reads: vec![fourth] }, needs)
            }
            9 => (Op::Lease { id, change: LeaseChange::Renew }, leased(Write, lease)),
            10 => (Op::Leases { id: Some(id) }, leased(Read, lease)),
            _ => (Op::Leases { id: None }, vec![(Read, KeyRange::all())]),
        }
    });
    prop_oneof![batch, other]
}

proptest! {
    #[test]
    fn each_decision_is_that_of_the_naive_model(
        steps in prop::collection::vec((change(), prop::collection::vec((0..2usize, select(&NAMES[1..]), op()), 0..8)), 1..40),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        let mut node = Node::new();
        let mut naive = Naive::default();
        // The same connections see all changes.
        let clients = USERS.map(|user| node.client(user));
        for ((realm, change), requests) in steps {
            if node.change(realm, change.clone()).is_ok() {
                naive.follow(realm, change);
            }
            for (user, namespace, (op, needs)) in requests {
                let expected = if naive.permits(USERS[user], namespace, &needs) { "ok" } else { "permission_denied" };
                for context in [&clients[user], &node.guest(namespace, Some((USERS[user], Proof::Certificate)))] {
                    prop_assert_eq!(runtime.block_on(outcome(context, namespace, &op)), expected, "{:?} with {:?}", op, naive);
                }
                prop_assert_eq!(clients[user].sees(&name(namespace)), naive.permits(USERS[user], namespace, &Vec::new()));
            }
        }
    }
}
