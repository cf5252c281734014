//! The rule for lifetimes in `docs/types.md`, as a model without rows. Replicas must agree with it after every step.

use std::collections::BTreeSet;

use duet_proto::{Element, ItemScan, KeyRange, TypedAction};
use duet_typed::{Editor, Planted};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{Replica, expire, put};

const MEMBERS: [&str; 3] = ["a", "b", "c"];

/// A setting of the lifetime.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Setting {
    time: u64,
    /// Whether elements were removed afterwards, and when.
    removal: Option<u64>,
    deadline: Option<u64>,
    /// The last end that its member knew.
    ended: u64,
}

/// All that one member has heard of a set.
#[derive(Clone, Debug, Default)]
struct Model {
    additions: BTreeSet<(&'static str, u64)>,
    removed: BTreeSet<(&'static str, u64)>,
    /// The later setting wins, whatever it says.
    setting: Setting,
}

impl Model {
    fn reach(&mut self, now: u64) {
        if let Some(end) = self.setting.deadline.take_if(|end| *end <= now) {
            self.setting.ended = end;
        }
    }

    fn members(&self) -> BTreeSet<&'static str> {
        let left = self.additions.difference(&self.removed).filter(|(_, time)| *time >= self.setting.ended);
        left.map(|(member, _)| *member).collect()
    }

    fn set(&mut self, time: u64, deadline: Option<u64>) {
        self.setting = Setting { time, removal: None, deadline, ended: self.setting.ended };
    }

    fn add(&mut self, member: &'static str, now: u64) {
        let is_unended = self.setting.deadline.is_some() || self.setting.ended == 0;
        if self.setting.removal.is_some() && is_unended && self.members().is_empty() {
            self.set(now, None);
        }
        self.additions.insert((member, now));
    }

    /// Removes one member, or deletes the value.
    fn remove(&mut self, member: Option<&str>, now: u64) {
        let before = self.members();
        self.removed.extend(self.additions.iter().filter(|(other, _)| member.is_none_or(|member| member == *other)));
        let has_lifetime = self.setting.deadline.is_some();
        let is_noted = match member {
            Some(member) => has_lifetime && before.contains(member),
            None => has_lifetime || self.setting.ended == 0 && !before.is_empty(),
        };
        self.setting.removal = self.setting.removal.max(is_noted.then_some(now));
    }

    fn merge(&mut self, other: &Model) {
        self.additions.extend(&other.additions);
        self.removed.extend(&other.removed);
        self.setting = self.setting.max(other.setting);
    }
}

/// Runs random steps on three members, and returns the first difference.
fn run(seed: u64, planted: Option<Planted>) -> Result<(), String> {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut all = [1, 2, 3].map(|node| (Replica::new(node), Model::default()));
    all.iter_mut().for_each(|(replica, _)| replica.cx.planted = planted);
    let mut story = Vec::new();
    for now in (10..400).step_by(10) {
        for (replica, model) in &mut all {
            replica.reach(now);
            model.reach(now);
        }
        let at = rng.random_range(0..3);
        let from = rng.random_range(0..3);
        let other = all[from].clone();
        let member = MEMBERS[rng.random_range(0..MEMBERS.len())];
        let (replica, model) = &mut all[at];
        let element = Element::member("tags", member);
        let action = match rng.random_range(0..12) {
            0..3 => {
                model.add(member, now);
                Some(put(&element, ""))
            }
            3..5 => {
                model.remove(Some(member), now);
                Some(TypedAction::Remove(element))
            }
            5 => {
                model.remove(None, now);
                Some(TypedAction::Clear { key: "tags".into() })
            }
            6..8 => {
                let after_ms = rng.random_ratio(4, 5).then(|| rng.random_range(0..15) * 10 + 5);
                model.set(now, after_ms.map(|after_ms| now + after_ms));
                Some(expire("tags", after_ms))
            }
            _ => {
                replica.merge(&other.0);
                model.merge(&other.1);
                None
            }
        };
        story.push(format!(
            "{now} on {at}: {}",
            action.as_ref().map_or(format!("merge {from}"), |it| format!("{it:?}"))
        ));
        action.map(|action| replica.at(now, action));
        let items = duet_typed::page(replica, &ItemScan::new(KeyRange::all())).unwrap().items;
        let found = Vec::from_iter(items.iter().map(|item| (&item.element.name[..], item.deadline_ms)));
        let right = Vec::from_iter(model.members().into_iter().map(|it| (it.as_bytes(), model.setting.deadline)));
        if found != right {
            return Err(format!("seed {seed}: {found:?} instead of {right:?} after\n{}", story.join("\n")));
        }
    }
    Ok(())
}

#[test]
fn replicas_follow_the_rule() {
    (0..3000).try_for_each(|seed| run(seed, None)).unwrap_or_else(|difference| panic!("{difference}"));
}

#[cfg(debug_assertions)]
#[test]
fn a_delete_that_removes_the_lifetime_breaks_the_rule() {
    assert!((0..3000).any(|seed| run(seed, Some(Planted::RemovesLifetime)).is_err()));
}

/// Returns two members with a cart that ends at 100, which the first one has deleted at 20.
fn deleted_cart() -> (Replica, Replica) {
    let mut a = Replica::new(1);
    let mut b = Replica::new(2);
    a.at(1, put(&Element::member("cart", "apples"), ""));
    a.at(2, expire("cart", Some(98)));
    b.merge(&a);
    a.at(20, TypedAction::Clear { key: "cart".into() });
    (a, b)
}

fn deadline(replica: &Replica, element: &Element) -> Option<u64> {
    duet_typed::get(replica, element).unwrap().unwrap().deadline_ms
}

#[test]
fn an_addition_that_a_delete_has_not_seen_keeps_the_lifetime() {
    for time in [10, 30] {
        let (mut a, mut b) = deleted_cart();
        let pears = Element::member("cart", "pears");
        b.at(time, put(&pears, ""));
        a.merge(&b);
        assert_eq!(deadline(&a, &pears), Some(100));
    }
}

#[test]
fn the_value_after_a_delete_wins_against_an_earlier_setting_that_it_has_not_seen() {
    let (mut a, mut b) = deleted_cart();
    let pears = Element::member("cart", "pears");
    b.at(10, expire("cart", Some(500)));
    a.at(30, put(&pears, ""));
    a.merge(&b);
    assert_eq!(deadline(&a, &pears), None);
}

#[test]
fn the_sweep_removes_the_lifetime_of_a_deleted_value_unless_an_element_is_left() {
    for is_left in [false, true] {
        let ((mut a, mut b), row) = (deleted_cart(), duet_proto::row::life_key(b"cart"));
        is_left.then(|| b.at(10, put(&Element::member("cart", "pears"), "")));
        a.merge(&b);
        let mut editor = Editor::new(&a, a.cx);
        editor.finish(&row, a.rows[&row].litter(&row).unwrap(), &mut 1).unwrap();
        assert_eq!(editor.into_changes().is_empty(), is_left);
    }
}
