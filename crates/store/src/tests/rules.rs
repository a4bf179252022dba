//! Table-driven tests of every precondition, operation and rejection.

use std::sync::Arc;

use crate::suite::{command, put, put_indexed};
use crate::{
    Applied, Command, CommandRejection, Entry, Growth, Guard, Incarnation, Op, Outcome, RECOVERY_JUMP, Revision, State,
};

const TERM: u64 = 7;

fn apply(state: &mut State, command: &Command) -> Applied {
    state.apply(Entry { index: state.applied().index + 1, term: TERM }, command)
}

fn claim(name: &str, owner: &str) -> Op {
    Op::Claim { name: name.into(), owner: owner.into() }
}

fn count(delta: i64, ceiling: Option<i64>) -> Op {
    Op::Count { name: "n".into(), delta, ceiling }
}

fn flag(value: &str) -> Op {
    Op::SetFlag("feature_level".into(), value.into())
}

/// Builds a state at revision 2: `/a/x` created at 1, `/a/y` created at 2 with an index, claim `ip` held by `one`,
/// counter 3 and flag 5.
fn before() -> State {
    let mut state = State::default();
    apply(&mut state, &command(1, vec![], vec![put("/a/x", "1")]));
    let y = put_indexed("/a/y", "1", &[("node", "n1")]);
    apply(&mut state, &command(2, vec![], vec![y, claim("ip", "one"), count(3, None), flag("5")]));
    state
}

#[test]
fn each_precondition_passes_or_rejects() {
    let key = Arc::from;
    let rows = [
        (Guard::Unchanged(key("/a/x"), Revision(1)), true),
        (Guard::Unchanged(key("/a/x"), Revision(2)), false),
        (Guard::Unchanged(key("/a/z"), Revision(0)), false),
        (Guard::Absent(key("/a/z")), true),
        (Guard::Absent(key("/a/x")), false),
        (Guard::Present(key("/a/x")), true),
        (Guard::Present(key("/a/")), false),
        (Guard::NoneUnder(key("/b/")), true),
        (Guard::NoneUnder(key("/a/")), false),
        (Guard::NoneUnder(key("/a/z")), true),
        (Guard::Flag(key("feature_level"), key("5")), true),
        (Guard::Flag(key("feature_level"), key("")), false),
        (Guard::Flag(key("unset"), key("")), true),
        (Guard::Term(TERM), true),
        (Guard::Term(TERM - 1), false),
    ];

    for (guard, holds) in rows {
        let guards = vec![Guard::Term(TERM), guard.clone()];
        let outcome = apply(&mut before(), &command(9, guards, vec![])).outcome;
        let refused = Outcome::Refused(CommandRejection::Guard(1));
        let expected = if holds { Outcome::Applied { revision: Revision(2) } } else { refused };
        assert_eq!(outcome, expected, "{guard:?}");
    }
}

#[test]
fn only_changes_create_a_revision() {
    let release = |owner: &str| Op::Release { name: "ip".into(), owner: owner.into() };
    let rows = [
        (vec![], 2, 0),
        (vec![put("/a/x", "1")], 2, 0),
        (vec![put("/a/x", "2")], 3, 1),
        (vec![put_indexed("/a/x", "1", &[("node", "n1")])], 3, 1),
        (vec![put("/a/x", "2"), put("/a/x", "3")], 3, 1),
        (vec![put("/a/x", "2"), put("/a/x", "1")], 2, 0),
        (vec![put("/a/z", "2"), Op::Delete("/a/z".into())], 2, 0),
        (vec![Op::Delete("/a/x".into()), Op::Delete("/a/y".into())], 3, 2),
        (vec![Op::Delete("/a/z".into())], 2, 0),
        (vec![claim("ip", "one")], 2, 0),
        (vec![claim("ip2", "one")], 3, 0),
        (vec![release("two")], 2, 0),
        (vec![release("one"), claim("ip", "two")], 3, 0),
        (vec![count(0, Some(1))], 2, 0),
        (vec![count(-1, Some(1))], 3, 0),
        (vec![count(1, Some(4))], 3, 0),
        (vec![flag("5")], 2, 0),
        (vec![flag("")], 3, 0),
    ];

    for (ops, revision, events) in rows {
        let applied = apply(&mut before(), &command(9, vec![], ops.clone()));
        assert_eq!(applied.outcome, Outcome::Applied { revision: Revision(revision) }, "{ops:?}");
        assert_eq!(applied.events.len(), events, "{ops:?}");
    }
}

#[test]
fn rejection_names_reason_and_changes_nothing() {
    let held = CommandRejection::Claimed { name: "ip".into(), holder: "one".into() };
    let bounds = CommandRejection::Ceiling { name: "n".into(), value: 3 };
    let rows = [
        (claim("ip", "two"), held),
        (count(1, Some(3)), bounds.clone()),
        (count(-4, None), bounds.clone()),
        (count(i64::MAX, None), bounds),
    ];

    for (op, rejection) in rows {
        let mut state = before();
        let view = state.view();
        let applied = apply(&mut state, &command(9, vec![], vec![put("/a/x", "2"), op]));
        assert_eq!((applied.outcome, applied.events.len()), (Outcome::Refused(rejection), 0));
        assert_eq!(state.view(), view);
    }
}

#[test]
fn recreated_record_is_new_and_yields_one_event() {
    let mut state = before();
    let ops = vec![Op::Delete("/a/x".into()), put("/a/x", "2")];
    let applied = apply(&mut state, &command(9, vec![], ops));
    let new = applied.events[0].new.as_ref().unwrap();
    assert_eq!((applied.events.len(), new.created, new.modified), (1, Revision(3), Revision(3)));
}

#[test]
fn jump_compacts_earlier_history() {
    let mut state = before();
    state.jump(RECOVERY_JUMP, Incarnation(4));
    let revision = Revision(RECOVERY_JUMP + 2);
    let view = state.view();
    assert_eq!((view.revision(), view.compacted(), view.incarnation()), (revision, revision, Incarnation(4)));
    assert_eq!((view.len(), state.window().events()), (2, 0));
}

#[test]
fn views_page_through_ranges_and_indexes() {
    let mut state = State::default();
    let names = ["/a", "/a/1", "/a/2", "/a/3", "/b/1"];
    let ops = names.iter().map(|name| put_indexed(name, "", &[("node", "n1"), ("owner", name)])).collect();
    apply(&mut state, &command(1, vec![], ops));
    let view = state.view();

    let keys = |prefix, after| view.range(prefix, after).map(|record| &*record.key).collect::<Vec<_>>();
    assert_eq!(keys("", None), names);
    assert_eq!(keys("/a/", None), names[1..4]);
    assert_eq!(keys("/a/", Some("/a/1")), names[2..4]);
    assert_eq!(keys("/a/", Some("/")), names[1..4]);
    assert_eq!((view.count("/a/", None), view.count("/c", None)), (3, 0));

    let found = |prefix, after| view.by_index_under("node", "n1", prefix, after).map(|r| &*r.key).collect::<Vec<_>>();
    assert_eq!(found("/a/", Some("/a/1")), names[2..4]);
    assert_eq!((found("", None), view.by_index("owner", "/a/2").count()), (names.to_vec(), 1));
    assert_eq!((view.by_index("node", "n").count(), view.by_index("nod", "n1").count()), (0, 0));
}

#[test]
fn label_index_finds_what_a_scan_finds() {
    const LABELS: [(&str, &str); 4] = [("a", "1"), ("ab", ""), ("b", "1"), ("c", "2")];
    let subset =
        |bits: usize| LABELS.into_iter().enumerate().filter(move |(at, _)| bits >> at & 1 == 1).map(|(_, one)| one);
    let key = |number: usize| format!("/{}/{:02}", ["a", "b", "c"][number % 3], number % 40);

    let mut state = State::default();
    for step in 1..=200_usize {
        let mut op = put(&key(step * 7), "");
        if let Op::Put { labels, .. } = &mut op {
            labels.extend(subset(step * step / 3).map(|(name, value)| (name.into(), value.into())));
        }
        apply(&mut state, &command(step as u128, vec![], vec![op, Op::Delete(key(step * 11 + 1).into())]));

        let view = state.view();
        let wanted: Vec<_> = subset(step).collect();
        let has = |record: &&Arc<crate::Record>| {
            wanted.iter().all(|label| record.labels.iter().any(|(name, value)| (&**name, &**value) == *label))
        };
        for (prefix, after) in [("", None), ("/b/", None), ("/b/", Some("/a")), ("/b/", Some("/b/19")), ("/d/", None)] {
            let found: Vec<_> = view.by_labels(wanted.clone(), prefix, after).collect();
            assert_eq!(found, view.range(prefix, after).filter(has).collect::<Vec<_>>(), "{wanted:?} in {prefix}");
        }
    }
}

#[test]
fn growth_predicts_size_change() {
    let view = before().view();
    let removed = -(view.get("/a/x").unwrap().weight() as i64);
    let rows = [
        (put("/a/x", "123"), (2, false)),
        (put("/a/x", ""), (-1, false)),
        (Op::Delete("/a/x".into()), (removed, false)),
        (Op::Delete("/a/none".into()), (0, false)),
        (put("/a/z", "1"), (-removed, true)),
        (claim("/a/none", "one"), (0, false)),
    ];

    for (op, (bytes, creates)) in rows {
        let command = command(9, vec![], vec![op]);
        let mut after = before();
        apply(&mut after, &command);
        assert_eq!(view.growth(&command), Growth { bytes, creates }, "{command:?}");
        assert_eq!(after.view().bytes() as i64 - view.bytes() as i64, bytes, "{command:?}");
    }
}

#[test]
fn change_of_any_pairs_is_an_update_that_keeps_the_creation() {
    for changed in 0..3 {
        let mut op = put("/a/x", "1");
        let Op::Put { labels, fields, indexes, .. } = &mut op else { panic!("expected a put") };
        let pairs = [labels, fields, indexes];
        pairs[changed].push(("name".into(), "value".into()));

        let applied = apply(&mut before(), &command(9, vec![], vec![op]));

        let record = applied.events[0].subject();
        assert_eq!((record.created, record.modified), (Revision(1), Revision(3)), "{changed}");
    }
}

#[test]
fn rewritten_record_keeps_its_revision_beside_a_real_change() {
    let mut state = before();
    let original = state.view().get("/a/x").cloned();

    let ops = vec![put("/a/x", "2"), put("/a/x", "1"), put("/a/z", "1")];
    let applied = apply(&mut state, &command(9, vec![], ops));

    assert_eq!((applied.events.len(), state.view().get("/a/x").cloned()), (1, original));
}

#[test]
fn repeated_request_advances_the_entry_and_the_term() {
    let mut state = before();
    let entry = Entry { index: 3, term: TERM + 1 };

    let applied = state.apply(entry, &command(1, vec![], vec![put("/a/x", "2")]));

    assert_eq!(applied.outcome, Outcome::Applied { revision: Revision(1) });
    assert_eq!((state.applied(), state.view().term()), (entry, TERM + 1));
}

#[test]
fn jump_forgets_the_requests_of_the_old_history() {
    let mut state = before();
    state.jump(10, Incarnation(1));

    let applied = apply(&mut state, &command(1, vec![], vec![put("/a/x", "2")]));

    assert_eq!(applied.outcome, Outcome::Applied { revision: Revision(13) });
}

#[test]
fn changes_lists_updates_deletions_and_creations() {
    let mut state = before();
    let earlier = state.view();
    apply(&mut state, &command(9, vec![], vec![put("/a/x", "2"), Op::Delete("/a/y".into()), put("/a/z", "1")]));

    let view = state.view();
    let revisions =
        view.changes(&earlier).map(|(old, new)| [old, new].map(|record| record.map(|record| record.modified.0)));

    assert_eq!(revisions.collect::<Vec<_>>(), [[Some(1), Some(3)], [Some(2), None], [None, Some(3)]]);
}
