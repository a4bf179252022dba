//! Tests that the checker accepts a correct history and detects each kind of violation.

use super::*;
use crate::workload::checker::find_violations;

fn operation(
    key: &str,
    action: Action,
    token: Token,
    called: u64,
    acknowledged: Option<(u64, Option<u64>)>,
) -> Operation {
    let ending = acknowledged.map_or(Outcome::Unknown, |(at, revision)| Outcome::Acknowledged(at, revision));
    Operation { key: key.into(), action, token, called, outcome: ending }
}

fn event(revision: u64, key: &str, token: Token) -> Event {
    Event { revision, key: key.into(), token }
}

/// A correct run: one object is created, patched, read and updated; another is created and deleted; one write gets no
/// response.
fn good() -> Record {
    let operations = vec![
        operation("r", Action::Create, 1, 10, Some((20, Some(5)))),
        operation("r", Action::Patch, 2, 30, Some((40, Some(6)))),
        operation("r", Action::Read, 2, 50, Some((60, Some(6)))),
        operation("r", Action::Update(6), 3, 70, Some((80, Some(8)))),
        operation("own", Action::Create, 4, 72, Some((78, Some(7)))),
        operation("own", Action::Delete, 0, 82, Some((90, None))),
        operation("own", Action::Read, 0, 95, Some((96, None))),
        operation("r", Action::Patch, 9, 100, None),
    ];
    let events = vec![event(5, "r", 1), event(6, "r", 2), event(7, "own", 4), event(8, "r", 3), event(9, "own", 0)];
    let log = WatchLog { events, violations: Vec::new(), streams: 1 };
    let shown = BTreeMap::from([("r".to_owned(), (8, 3))]);
    Record { operations, watchers: vec![log.clone(), log], finals: vec![shown.clone(), shown] }
}

/// Injects an error and expects a violation that contains this text.
fn check(name: &str, seed: impl FnOnce(&mut Record), expected: &str) {
    let mut record = good();
    seed(&mut record);
    let wrong = find_violations(&record);
    assert!(wrong.iter().any(|one| one.contains(expected)), "{name}: {wrong:#?}");
}

#[test]
fn accepts_correct_history() {
    assert_eq!(find_violations(&good()), Vec::<String>::new());
}

#[test]
fn unacknowledged_write_may_apply_late() {
    let mut record = good();
    for log in &mut record.watchers {
        log.events.push(event(10, "r", 9));
    }
    for shown in &mut record.finals {
        shown.insert("r".into(), (10, 9));
    }
    assert_eq!(find_violations(&record), Vec::<String>::new());
}

#[test]
fn detects_every_kind_of_violation() {
    check("a lost write", |run| forget(run, 6), "acknowledged and lost");
    check(
        "a write under another revision",
        |run| run.operations[1].outcome = Outcome::Acknowledged(40, Some(4)),
        "happened at 6",
    );
    check(
        "a denied write that happened",
        |run| run.operations[1].outcome = Outcome::Denied(503),
        "denied, yet applied",
    );
    check("a write applied twice", |run| deliver(run, event(11, "r", 2)), "applied twice");
    check("a write that was never requested", |run| deliver(run, event(11, "r", 77)), "unrequested change");
    check("a stale read", |run| reads(run, 2, (1, Some(5))), "no version explains");
    check("a read that misses an existing object", |run| reads(run, 2, (0, None)), "no version explains");
    check("a read of a deleted object", |run| reads(run, 6, (4, Some(7))), "no version explains");
    check("a read of a value that was never written", |run| reads(run, 2, (88, Some(6))), "no version explains");
    check(
        "an update that overwrites another write",
        |run| run.operations[3].action = Action::Update(5),
        "replaced another",
    );
    check("a create that overwrites an object", |run| run.operations[3].action = Action::Create, "create replaced");
    check("a write ordered before an acknowledged one", swap, "no version explains");
    check("a gap in one watch", |run| drop(run.watchers[1].events.remove(2)), "watcher 1 did not receive");
    check("a change delivered twice", |run| run.watchers[0].violations.push("arrived after".into()), "arrived after");
    check("a node with a different final state", |run| shows(run, 1, "r", (6, 2)), "node 1 shows r");
    check("a node that shows a deleted object", |run| shows(run, 0, "own", (7, 4)), "shows own");
}

fn shows(run: &mut Record, node: usize, key: &str, what: (u64, Token)) {
    run.finals[node].insert(key.into(), what);
}

fn deliver(run: &mut Record, event: Event) {
    for log in &mut run.watchers {
        log.events.push(event.clone());
    }
}

fn forget(run: &mut Record, revision: u64) {
    for log in &mut run.watchers {
        log.events.retain(|event| event.revision != revision);
    }
}

fn reads(run: &mut Record, index: usize, (token, revision): (Token, Option<u64>)) {
    run.operations[index].token = token;
    let at = run.operations[index].acknowledged_at().unwrap_or_default();
    run.operations[index].outcome = Outcome::Acknowledged(at, revision);
}

/// Makes the patch start after the update was acknowledged, although it has the older revision.
fn swap(run: &mut Record) {
    run.operations[1].called = 81;
    run.operations[1].outcome = Outcome::Acknowledged(85, Some(6));
}
