//! The rights of one client in one namespace.

use bytes::Bytes;
use duet_proto::{Guest, KeyRange, Missing, NamespaceName, Op, Proof, Right, RightsTable, User, Who};

use crate::{
    Policy,
    needs::{self, Keys},
};

/// For each right, the ranges that have it: sorted, and with a gap between any two.
#[derive(Clone, Debug, Default)]
pub(crate) struct Privileges([Vec<KeyRange>; 3]);

/// Returns the entries that are the client's user: in the rights table of the cluster, and in that of a namespace.
///
/// A namespace's user with a password is a user of its own. One without a password is the cluster's user of that name.
pub(crate) fn users<'a>(
    who: &Who,
    cluster: Option<&'a RightsTable>,
    own: Option<&'a RightsTable>,
) -> [Option<&'a User>; 2] {
    let (name, proof) = match who {
        Who::Client { name, .. } => (name, Proof::Certificate),
        Who::Guest(Guest { user: Some((name, proof)), .. }) => (name, *proof),
        Who::Guest(_) | Who::Node(_) => return [None; 2],
    };
    let [shared, local] = [cluster, own].map(|table| table?.users.get(name));
    let is_proved =
        |user: &User| user.password.as_ref().is_some_and(|hash| proof == Proof::Password(hash.fingerprint()));
    match proof {
        Proof::Password(_) if local.is_some_and(is_proved) => [None, local],
        Proof::Password(_) if !shared.is_some_and(is_proved) => [None; 2],
        _ => [shared, local.filter(|user| user.password.is_none())],
    }
}

/// Returns a range that begins with the first possible key as one without a beginning. No key is empty.
pub(crate) fn normal(range: &KeyRange) -> KeyRange {
    KeyRange {
        start: if range.start[..] == [0] { Bytes::new() } else { range.start.clone() },
        end: range.end.clone(),
    }
}

/// Returns whether no possible key is in a range.
pub(crate) fn has_no_key(range: &KeyRange) -> bool {
    range.end.as_ref().is_some_and(|end| *end <= range.start || end[..] == [0])
}

impl Privileges {
    /// Returns the rights that were granted to a client. In an open namespace, it has more.
    pub(crate) fn granted(policy: &dyn Policy, who: &Who, name: &NamespaceName) -> Privileges {
        let mut privileges = Privileges::default();
        match who {
            Who::Guest(guest) if guest.namespace != *name || name.is_system() => return privileges,
            Who::Guest(Guest { user: Some((_, Proof::File)), .. }) => {
                privileges.add([Right::Read, Right::Write], &needs::ALL)
            }
            _ => {}
        }
        let tables = [policy.cluster(), policy.rights_table_of(name)];
        let [shared, local] = users(who, tables[0], tables[1]);
        if local.is_some_and(|user| user.roles.contains(RightsTable::ROOT)) {
            privileges.add([Right::Admin], &needs::ALL);
        }
        for (table, user) in tables.into_iter().zip([shared, local]).filter_map(|(table, user)| table.zip(user)) {
            let grants = user.roles.iter().filter_map(|role| table.roles.get(role)).flatten();
            for grant in grants.filter(|grant| grant.namespaces.matches(name)) {
                privileges.add(grant.rights.iter().copied(), &grant.range);
            }
        }
        privileges.0.iter_mut().for_each(merge);
        privileges
    }

    fn add(&mut self, rights: impl IntoIterator<Item = Right>, range: &KeyRange) {
        for right in rights {
            let implied = if right == Right::Admin { &Right::ALL[..] } else { &[right] };
            implied.iter().for_each(|right| self.0[*right as usize].push(normal(range)));
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.iter().all(Vec::is_empty)
    }

    pub(crate) fn ranges(&self, right: Right) -> &[KeyRange] {
        &self.0[right as usize]
    }

    /// Returns whether the client has a right to some key.
    pub(crate) fn has_any(&self, right: Right) -> bool {
        !self.0[right as usize].is_empty()
    }

    /// Returns the only range with a right that can have a key.
    fn around(&self, right: Right, key: &[u8]) -> Option<&KeyRange> {
        let ranges = &self.0[right as usize];
        ranges[..ranges.partition_point(|range| range.start[..] <= *key)].last()
    }

    pub(crate) fn covers_key(&self, right: Right, key: &[u8]) -> bool {
        self.around(right, key).is_some_and(|range| range.contains(key))
    }

    /// Returns whether the client has a right to all possible keys of a range.
    pub(crate) fn covers(&self, right: Right, range: &KeyRange) -> bool {
        has_no_key(range) || self.around(right, &range.start).is_some_and(|around| around.includes(range))
    }

    /// Returns a right that an operation lacks. The keys of leases are not known here: `leased` gets those that the
    /// caller must still check.
    pub(crate) fn missing(&self, op: &Op, mut leased: impl FnMut(Right, duet_proto::LeaseId)) -> Option<Missing> {
        let mut missing = None;
        needs::of_op(op, &mut |right, keys| match keys {
            // A condition comes before its write. The refusal names the write, which is the purpose of the request.
            _ if matches!(missing, Some(Missing::Keys(first, _)) if first == Right::Write || right != Right::Write) =>
                {}
            Keys::One(key) if !self.covers_key(right, key) => {
                missing = Some(Missing::Keys(right, KeyRange::key(key.clone())))
            }
            Keys::Range(range) if !self.covers(right, range) => missing = Some(Missing::Keys(right, range.clone())),
            Keys::Leased(lease) if !self.covers(right, &needs::ALL) => leased(right, lease),
            _ => {}
        });
        missing.or_else(|| self.is_empty().then_some(Missing::Any))
    }
}

/// Sorts ranges, and joins those that touch each other.
fn merge(ranges: &mut Vec<KeyRange>) {
    ranges.sort_by(|one, other| one.start.cmp(&other.start));
    ranges.dedup_by(|next, last| {
        let touches = last.end.as_ref().is_none_or(|end| next.start <= *end);
        if touches {
            last.end = last.end.take().zip(next.end.take()).map(|(one, other)| one.max(other));
        }
        touches
    });
}
