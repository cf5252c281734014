//! Checks a model. Stateright looks for states that break a property, and this module for states
//! without a way to an end.
//!
//! Promises like "every switch can finish" are about paths, not states: from *every* reachable
//! state there must be *some* path to an end (`AG EF end` in CTL). Stateright has only
//! `eventually`, which is about every path without loops, and a switch that can be aborted and
//! repeated has loops. So this module numbers all reachable states, stores the steps between them,
//! and walks back from the ends. States that the walk does not reach are stuck.

use std::collections::{HashMap, VecDeque};
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};

use stateright::{Checker, HasDiscoveries, Model, Property};

/// A model that can describe its steps and name its ends.
pub trait Protocol: Model + Clone + Send + Sync + 'static
where
    Self::State: Clone + std::fmt::Debug + Hash + PartialEq + Send + Sync + 'static,
    Self::Action: Clone + std::fmt::Debug + PartialEq + Send + Sync + 'static,
{
    /// Describes a step.
    fn describe(&self, before: &Self::State, action: &Self::Action, after: &Self::State) -> String;

    /// Returns the ends that must stay reachable.
    fn endings(&self) -> Vec<Ending<Self>>;
}

/// An end that must stay reachable from every reachable state.
pub struct Ending<M: Model> {
    /// The promise as a sentence.
    pub name: &'static str,
    /// Returns whether a state is such an end.
    pub reached: fn(&M, &M::State) -> bool,
    /// Returns whether the path to the end may contain this step.
    pub by: fn(&M, &M::Action) -> bool,
}

/// The result of a search.
#[derive(Debug)]
pub enum Verdict {
    /// Every property holds in all states.
    Holds {
        /// The number of states.
        states: usize,
    },
    /// A property is broken.
    Broken {
        /// The property.
        property: &'static str,
        /// The events that lead there, one per line.
        timeline: Vec<String>,
    },
}

/// Explores a model completely.
pub fn check<M>(model: &M, threads: usize) -> Verdict
where
    M: Protocol,
    M::State: Clone + std::fmt::Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + std::fmt::Debug + PartialEq + Send + Sync + 'static,
{
    let checker =
        model.clone().checker().threads(threads).finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let found = checker.discoveries();
    for property in model.properties() {
        // A model without any events would keep every promise, so some examples must occur.
        if property.expectation.discovery_is_failure() == found.contains_key(property.name) {
            let timeline = shortest(model, &property).unwrap_or_else(|| vec!["it never happens".to_owned()]);
            return Verdict::Broken { property: property.name, timeline };
        }
    }
    let endings = model.endings();
    let (graph, _) = Graph::of(model, &endings, |_| false);
    for (number, ending) in endings.iter().enumerate() {
        if let Some(stuck) = graph.stuck(number) {
            return Verdict::Broken { property: ending.name, timeline: graph.stuck_way(model, stuck) };
        }
    }
    Verdict::Holds { states: graph.parents.len() }
}

/// Returns a shortest counterexample to a property, if there is one.
pub fn hunt<M>(model: &M, name: &str) -> Option<Vec<String>>
where
    M: Protocol,
    M::State: Clone + std::fmt::Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + std::fmt::Debug + PartialEq + Send + Sync + 'static,
{
    if let Some(property) = model.properties().into_iter().find(|property| property.name == name) {
        return shortest(model, &property);
    }
    let endings: Vec<_> = model.endings().into_iter().filter(|ending| ending.name == name).collect();
    let (graph, _) = Graph::of(model, &endings, |_| false);
    graph.stuck(0).map(|stuck| graph.stuck_way(model, stuck))
}

/// Returns a shortest counterexample. Stateright explores in blocks, so its first one may be
/// longer.
fn shortest<M>(model: &M, property: &Property<M>) -> Option<Vec<String>>
where
    M: Protocol,
    M::State: Clone + std::fmt::Debug + Hash + PartialEq + Send + Sync + 'static,
    M::Action: Clone + std::fmt::Debug + PartialEq + Send + Sync + 'static,
{
    if !property.expectation.discovery_is_failure() {
        return None;
    }
    let (graph, found) = Graph::of(model, &[], |state| !(property.condition)(model, state));
    found.map(|state| graph.way(model, state))
}

/// All reachable states, numbered in the order of discovery, and all steps.
struct Graph {
    /// For each state, the state from which it was reached first, and the index of the action.
    parents: Vec<(u32, u16)>,
    /// All steps, with one bit for each end whose path may contain the step.
    steps: Vec<(u32, u32, u8)>,
    /// For each state, one bit for each end that it is.
    ends: Vec<u8>,
}

impl Graph {
    /// Explores until it finds a state that is `sought`.
    fn of<M>(model: &M, endings: &[Ending<M>], sought: impl Fn(&M::State) -> bool) -> (Graph, Option<u32>)
    where
        M: Model,
        M::State: Hash,
    {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        let mut graph = Graph { parents: Vec::new(), steps: Vec::new(), ends: Vec::new() };
        let mut numbers: HashMap<u64, u32> = HashMap::new();
        let mut queue = VecDeque::new();
        let bits = |test: &dyn Fn(&Ending<M>) -> bool| {
            endings.iter().enumerate().fold(0u8, |bits, (number, ending)| bits | (u8::from(test(ending)) << number))
        };
        for state in model.init_states() {
            numbers.insert(hasher.hash_one(&state), graph.add(u32::MAX, 0));
            graph.ends.push(bits(&|ending| (ending.reached)(model, &state)));
            queue.push_back(state);
        }
        let mut actions = Vec::new();
        let mut from = 0;
        while let Some(state) = queue.pop_front() {
            if sought(&state) {
                return (graph, Some(from));
            }
            model.actions(&state, &mut actions);
            for (index, action) in actions.drain(..).enumerate() {
                let by = bits(&|ending| (ending.by)(model, &action));
                let Some(next) = model.next_state(&state, action) else { continue };
                let to = *numbers.entry(hasher.hash_one(&next)).or_insert_with(|| {
                    graph.ends.push(bits(&|ending| (ending.reached)(model, &next)));
                    queue.push_back(next);
                    graph.add(from, index)
                });
                graph.steps.push((from, to, by));
            }
            from += 1;
        }
        (graph, None)
    }

    fn add(&mut self, parent: u32, action: usize) -> u32 {
        let number = u32::try_from(self.parents.len()).expect("fewer than 2^32 states");
        self.parents.push((parent, u16::try_from(action).expect("fewer than 2^16 actions in a state")));
        number
    }

    /// Returns the first state from which an end is unreachable.
    fn stuck(&self, ending: usize) -> Option<u32> {
        // Sort the steps by their target, so that they can be followed backwards.
        let mut starts = vec![0u32; self.parents.len() + 1];
        let counted = || self.steps.iter().filter(|step| step.2 & (1 << ending) != 0);
        for (_, to, _) in counted() {
            starts[*to as usize + 1] += 1;
        }
        for state in 1..starts.len() {
            starts[state] += starts[state - 1];
        }
        let mut sources = vec![0u32; starts[self.parents.len()] as usize];
        let mut filled = starts.clone();
        for (from, to, _) in counted() {
            sources[filled[*to as usize] as usize] = *from;
            filled[*to as usize] += 1;
        }
        let mut free: Vec<bool> = self.ends.iter().map(|ends| ends & (1 << ending) != 0).collect();
        let mut walk: Vec<u32> = (0..).zip(&free).filter(|(_, free)| **free).map(|(state, _)| state).collect();
        while let Some(state) = walk.pop() {
            for source in &sources[starts[state as usize] as usize..starts[state as usize + 1] as usize] {
                if !std::mem::replace(&mut free[*source as usize], true) {
                    walk.push(*source);
                }
            }
        }
        (0..).zip(&free).find(|(_, free)| !**free).map(|(state, _)| state)
    }

    /// Describes how a stuck state was reached.
    fn stuck_way<M>(&self, model: &M, state: u32) -> Vec<String>
    where
        M: Protocol,
        M::State: Clone + std::fmt::Debug + Hash + PartialEq + Send + Sync + 'static,
        M::Action: Clone + std::fmt::Debug + PartialEq + Send + Sync + 'static,
    {
        let mut told = self.way(model, state);
        told.push("and there is no way on".to_owned());
        told
    }

    /// Describes how a state was reached.
    fn way<M>(&self, model: &M, state: u32) -> Vec<String>
    where
        M: Protocol,
        M::State: Clone + std::fmt::Debug + Hash + PartialEq + Send + Sync + 'static,
        M::Action: Clone + std::fmt::Debug + PartialEq + Send + Sync + 'static,
    {
        let mut indices = Vec::new();
        let mut at = state;
        while self.parents[at as usize].0 != u32::MAX {
            indices.push(self.parents[at as usize].1);
            at = self.parents[at as usize].0;
        }
        let mut told = Vec::new();
        let mut before = model.init_states().swap_remove(at as usize);
        for index in indices.into_iter().rev() {
            let mut actions = Vec::new();
            model.actions(&before, &mut actions);
            let action = actions.swap_remove(usize::from(index));
            let Some(after) = model.next_state(&before, action.clone()) else { break };
            told.push(model.describe(&before, &action, &after));
            before = after;
        }
        told
    }
}
