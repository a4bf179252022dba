//! Checks the invariants that must hold for a run, whatever failed during it. Each function checks one invariant.
//!
//! Revisions give the order in which the store applied writes, so they are the witness that a linearization search
//! (Wing and Gong, 1993) would have to find. Each read must follow the write whose revision it returns, and the order
//! must agree with real time. Checking this costs one sort, for runs of any length.
//!
//! A history without such a witness is wrong. One with a witness is linearizable, because linearizability is local to
//! each object (Herlihy and Wing, 1990, theorem 1).

use std::collections::{BTreeMap, HashMap};

use super::history::{Action, Operation, Outcome, Token};
use super::watcher::{Event, WatchLog};

/// Everything recorded during a run.
#[derive(Clone, Debug, Default)]
pub struct Record {
    /// The clients' requests and outcomes.
    pub operations: Vec<Operation>,
    /// The events that each watcher received.
    pub watchers: Vec<WatchLog>,
    /// The final revision and token of each object, on each running node.
    pub finals: Vec<BTreeMap<String, (u64, Token)>>,
}

/// The number of violations reported per invariant.
const SHOWN: usize = 5;

/// Returns the first few violations of each invariant.
pub fn find_violations(record: &Record) -> Vec<String> {
    let invariants = [watches_are_complete, nothing_is_lost, nothing_is_applied_twice, reads_are_linearizable];
    invariants.iter().flat_map(|invariant| invariant(record).into_iter().take(SHOWN)).collect()
}

/// Every watcher received every change once and in order, and the changes lead to every node's final state.
fn watches_are_complete(record: &Record) -> Vec<String> {
    let mut violations: Vec<String> = record.watchers.iter().flat_map(|log| log.violations.iter().cloned()).collect();
    let all = changes(record);
    for (number, log) in record.watchers.iter().enumerate() {
        let index = all.iter().zip(&log.events).take_while(|(one, other)| one == other).count();
        if index < all.len() {
            violations.push(format!(
                "watcher {number} did not receive {:?}; it received {:?}",
                all[index],
                log.events.get(index)
            ));
        }
    }
    let mut last: BTreeMap<&str, (u64, Token)> = BTreeMap::new();
    for event in all {
        match event.token {
            0 => last.remove(event.key.as_str()),
            token => last.insert(&event.key, (event.revision, token)),
        };
    }
    for (number, shown) in record.finals.iter().enumerate() {
        let differs = |key: &&str| shown.get(*key) != last.get(*key);
        let names = shown.keys().map(String::as_str).chain(last.keys().copied());
        let found = names.filter(differs).map(|key| {
            format!("node {number} shows {key} as {:?}, but watchers received {:?}", shown.get(key), last.get(key))
        });
        violations.extend(found);
    }
    violations
}

/// Returns the longest event sequence, which the others are compared with.
fn changes(record: &Record) -> &[Event] {
    record.watchers.iter().map(|log| log.events.as_slice()).max_by_key(|events| events.len()).unwrap_or_default()
}

/// Every acknowledged write happened at the reported revision, and no rejected write happened.
fn nothing_is_lost(record: &Record) -> Vec<String> {
    let happened: HashMap<(&str, Token), u64> =
        changes(record).iter().map(|event| ((event.key.as_str(), event.token), event.revision)).collect();
    let violation = |operation: &Operation| {
        let found = happened.get(&(operation.key.as_str(), operation.token)).copied();
        match (operation.outcome, found) {
            (Outcome::Acknowledged(..), None) => Some(format!("acknowledged and lost: {operation:?}")),
            (Outcome::Acknowledged(_, Some(reported)), Some(found)) if reported != found => {
                Some(format!("acknowledged at {reported}, happened at {found}: {operation:?}"))
            }
            (Outcome::Denied(_), Some(found)) if operation.token != 0 => {
                Some(format!("denied, yet applied at {found}: {operation:?}"))
            }
            _ => None,
        }
    };
    record.operations.iter().filter(|operation| operation.writes()).filter_map(violation).collect()
}

/// Every change was requested and appears once.
fn nothing_is_applied_twice(record: &Record) -> Vec<String> {
    let mut requested: HashMap<(&str, Token), usize> = HashMap::new();
    for operation in record.operations.iter().filter(|operation| operation.writes()) {
        *requested.entry((operation.key.as_str(), operation.token)).or_default() += 1;
    }
    let mut violations = Vec::new();
    for event in changes(record) {
        match requested.get_mut(&(event.key.as_str(), event.token)) {
            None => violations.push(format!("unrequested change: {event:?}")),
            Some(0) => violations.push(format!("applied twice: {event:?}")),
            Some(left) => *left -= 1,
        }
    }
    violations
}

/// Revisions agree with real time, reads match their revisions, and updates replace the revision they name.
fn reads_are_linearizable(record: &Record) -> Vec<String> {
    let mut objects: BTreeMap<&str, (Vec<&Operation>, Versions)> = BTreeMap::new();
    for event in changes(record) {
        objects.entry(&event.key).or_default().1.push((event.revision, event.token));
    }
    for operation in &record.operations {
        objects.entry(&operation.key).or_default().0.push(operation);
    }
    objects.into_values().flat_map(|(operations, versions)| one_object(operations, &versions)).collect()
}

/// An object's revisions and values, in order. It does not exist before the first.
type Versions = Vec<(u64, Token)>;

fn one_object(mut operations: Vec<&Operation>, versions: &Versions) -> Vec<String> {
    operations.sort_by_key(|operation| operation.called);
    let mut violations = Vec::new();
    // The revisions that responses revealed, with the time of each response.
    let mut acknowledged: Vec<(u64, u64)> = Vec::new();
    let mut known = Floor::default();
    for operation in operations {
        let Some(at) = operation.acknowledged_at() else { continue };
        let floor = known.before(operation.called, &mut acknowledged);
        match linearization_point(operation, versions, floor) {
            Ok(revision) => acknowledged.push((at, revision)),
            Err(why) => violations.push(format!("{why}; revision {floor} was already known: {operation:?}")),
        }
    }
    violations
}

/// The newest revision known at a point in time. Times must be queried in increasing order.
#[derive(Default)]
struct Floor(u64);

impl Floor {
    fn before(&mut self, moment: u64, acknowledged: &mut Vec<(u64, u64)>) -> u64 {
        acknowledged.retain(|(at, revision)| {
            let passed = *at < moment;
            if passed {
                self.0 = self.0.max(*revision);
            }
            !passed
        });
        self.0
    }
}

/// Returns the earliest revision at which an acknowledged operation can have taken effect.
fn linearization_point(operation: &Operation, versions: &Versions, floor: u64) -> Result<u64, &'static str> {
    let fits = |revision: u64| if operation.writes() { revision > floor } else { revision >= floor };
    let reported = match operation.outcome {
        Outcome::Acknowledged(_, reported) => reported,
        Outcome::Denied(_) | Outcome::Unknown => None,
    };
    let found = match reported {
        Some(revision) => versions.binary_search_by_key(&revision, |(one, _)| *one).ok().map(|index| versions[index]),
        None => {
            let absent = std::iter::once((0, 0)).filter(|_| !operation.writes());
            absent
                .chain(versions.iter().copied())
                .find(|(revision, token)| *token == operation.token && fits(*revision))
        }
    };
    let explains = |(revision, token): &(u64, Token)| *token == operation.token && fits(*revision);
    let (revision, _) = found.filter(explains).ok_or("no version explains the response")?;
    let index = versions.partition_point(|(one, _)| *one < revision);
    replaced(operation.action, index.checked_sub(1).map(|index| versions[index])).map(|()| revision)
}

/// Checks that a write could have replaced this version.
fn replaced(action: Action, before: Option<(u64, Token)>) -> Result<(), &'static str> {
    match (action, before) {
        (Action::Update(base), before) if before.map(|(revision, _)| revision) != Some(base) => {
            Err("the update replaced another revision")
        }
        (Action::Create, Some((_, token))) if token != 0 => Err("the create replaced an existing object"),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
