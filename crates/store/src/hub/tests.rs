//! Tests of the hub: catching up, overflow, lagging, disconnecting and the cost of watchers.

use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake};
use std::time::Instant;

use futures::{FutureExt, StreamExt};

use super::subscription::BUFFERED_BATCHES;
use super::*;
use crate::suite::{command, put, put_indexed, scope};
use crate::{Entry, Incarnation, Op, WINDOW_EVENTS};

/// Writes a new value to a key and publishes it.
fn write(state: &mut State, hub: &WatchHub, key: &str) -> Revision {
    let index = state.applied().index + 1;
    let op = put_indexed(key, &index.to_string(), &[("kind", key)]);
    let applied = state.apply(Entry { index, term: 1 }, &command(u128::from(index), vec![], vec![op]));
    hub.publish(&applied.events);
    state.revision()
}

/// Returns the revisions that are ready without waiting, and the error that follows them.
fn drain(watch: &mut Watch) -> (Vec<u64>, Option<WatchError>) {
    let mut revisions = Vec::new();
    for _ in 0..WINDOW_EVENTS {
        match watch.next().now_or_never() {
            Some(Some(Ok(batch))) => revisions.push(batch[0].revision.0),
            Some(Some(Err(error))) => return (revisions, Some(error)),
            Some(None) | None => break,
        }
    }
    (revisions, None)
}

#[test]
fn continues_from_window_after_overflow() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut watch = hub.watch(scope(""), Revision(0)).unwrap();
    assert_eq!(drain(&mut watch), (vec![], None));

    let count = 3 * BUFFERED_BATCHES as u64 + 5;
    (0..count).for_each(|_| _ = write(&mut state, &hub, "/a"));
    assert_eq!(drain(&mut watch), ((1..=count).collect(), None));

    write(&mut state, &hub, "/a");
    assert_eq!(drain(&mut watch), (vec![count + 1], None));
}

#[test]
fn quiet_scope_does_not_lag_in_busy_store() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut quiet = hub.watch(scope("/quiet"), Revision(0)).unwrap();
    let mut stalled = hub.watch(scope("/busy"), Revision(0)).unwrap();
    assert_eq!((drain(&mut quiet).0, drain(&mut stalled).0), (vec![], vec![]));

    (0..=WINDOW_EVENTS).for_each(|_| _ = write(&mut state, &hub, "/busy"));
    let last = (0..=BUFFERED_BATCHES).map(|_| write(&mut state, &hub, "/quiet").0).last().unwrap();
    let first = last - BUFFERED_BATCHES as u64;
    assert_eq!(drain(&mut quiet), ((first..=last).collect(), None));
    assert_eq!(drain(&mut stalled), (vec![], Some(WatchError::Lagged)));

    let compacted = state.view().compacted();
    assert!(hub.as_of(&state.view(), compacted).is_some());
    assert_eq!(hub.as_of(&state.view(), Revision(compacted.0 - 1)), None);

    let early = hub.watch(scope(""), Revision(1)).err().unwrap();
    assert_eq!(early, WatchError::Compacted { requested: Revision(1), oldest: state.view().compacted() });
}

#[test]
fn pending_watch_has_missed_nothing() {
    let mut state = State::default();
    let hub = WatchHub::default();
    (0..2_000).for_each(|_| _ = write(&mut state, &hub, "/busy"));
    let last = write(&mut state, &hub, "/quiet");

    assert_eq!(drain(&mut hub.watch(scope("/quiet"), Revision(0)).unwrap()), (vec![last.0], None));
}

#[test]
fn waits_for_future_revision() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut watch = hub.watch(scope(""), Revision(2)).unwrap();
    (0..4).for_each(|_| _ = write(&mut state, &hub, "/a"));
    assert_eq!(drain(&mut watch), (vec![3, 4], None));

    let mut watch = hub.watch(scope(""), Revision(6)).unwrap();
    assert_eq!(drain(&mut watch), (vec![], None));
    (0..4).for_each(|_| _ = write(&mut state, &hub, "/a"));
    assert_eq!(drain(&mut watch), (vec![7, 8], None));
}

#[test]
fn disconnect_ends_watches_after_buffered_events() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut watch = hub.watch(scope(""), Revision(0)).unwrap();
    assert_eq!(drain(&mut watch), (vec![], None));

    write(&mut state, &hub, "/a");
    hub.disconnect_all();
    write(&mut state, &hub, "/a");
    assert_eq!(drain(&mut watch), (vec![1], Some(WatchError::Disconnected)));
    assert_eq!((watch.next().now_or_never().unwrap().is_none(), hub.watchers()), (true, 0));

    assert_eq!(drain(&mut hub.watch(scope(""), Revision(1)).unwrap()), (vec![2], None));
}

#[test]
fn restored_window_continues_watches_it_covers() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut near = hub.watch(scope(""), Revision(0)).unwrap();
    let other = WatchHub::default();
    write(&mut state, &hub, "/a");
    assert_eq!(drain(&mut near), (vec![1], None));

    write(&mut state, &other, "/a");
    hub.reset(&state);
    assert_eq!(drain(&mut near), (vec![2], None));

    state.jump(10, Incarnation(1));
    hub.reset(&state);
    assert_eq!(drain(&mut near), (vec![], Some(WatchError::Lagged)));
}

#[test]
fn dropped_watches_leave_no_state() {
    let hub = WatchHub::default();
    let index = Some((Arc::from("node"), Arc::from("n1")));
    let watches = [scope(""), scope("/a/"), Scope { prefix: "/a/".into(), index }];
    let watches = watches.map(|scope| hub.watch(scope, Revision(0)).unwrap());
    assert_eq!(hub.watchers(), 3);

    drop(watches);
    assert_eq!(format!("{:?}", hub.0.lock().topics), "Topics({})");
}

#[test]
fn unrelated_watchers_do_not_slow_writes() {
    let time = |watchers: usize| {
        let mut state = State::default();
        let hub = WatchHub::default();
        let scopes = (0..watchers).map(|n| scope(&format!("/other/{n}")));
        let mut watches: Vec<_> = scopes.map(|scope| hub.watch(scope, Revision(0)).unwrap()).collect();
        watches.iter_mut().for_each(|watch| assert_eq!(drain(watch), (vec![], None)));

        let start = Instant::now();
        (0..2_000).for_each(|_| _ = write(&mut state, &hub, "/a"));
        start.elapsed()
    };
    let few = time(10);
    let many = time(10_000);

    // Visiting all watchers would be a thousand times slower. A loaded machine accounts for only a few times.
    assert!(many < few * 50, "{few:?} became {many:?}");
}

#[test]
fn shares_batch_among_watchers_of_scope() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut watches = [(); 2].map(|()| hub.watch(scope("/a"), Revision(0)).unwrap());
    watches.iter_mut().for_each(|watch| assert_eq!(drain(watch), (vec![], None)));

    let ops = vec![put("/a", "1"), put("/b", "1")];
    hub.publish(&state.apply(Entry { index: 1, term: 1 }, &command(1, vec![], ops)).events);
    let [one, two] = watches.each_mut().map(|watch| watch.next().now_or_never().unwrap().unwrap().unwrap());
    assert!(Arc::ptr_eq(&one, &two) && one.len() == 1);
}

#[test]
fn busy_collection_expires_only_its_own_watches() {
    let mut state = State::default();
    let hub = WatchHub::default();
    let mut slow = hub.watch(scope("core/quiet/ns/"), Revision(0)).unwrap();
    let early: Vec<u64> = (0..600).map(|_| write(&mut state, &hub, "core/quiet/ns/a").0).collect();
    write(&mut state, &hub, "core/quiet/other/a");

    for _ in 0..(crate::WINDOW_BYTES + overflow::OVERFLOW_BYTES) / 500_000 + 3 {
        let index = state.applied().index + 1;
        let op = put("core/busy/ns/a", &index.to_string().repeat(200_000));
        hub.publish(&state.apply(Entry { index, term: 1 }, &command(index.into(), vec![], vec![op])).events);
    }

    let all = [early, vec![write(&mut state, &hub, "core/quiet/ns/a").0]].concat();
    assert!(state.view().compacted() > Revision(601));

    let from = |hub: &WatchHub, prefix: &str, after| {
        hub.watch(scope(prefix), Revision(after)).map(|mut watch| drain(&mut watch))
    };
    assert_eq!(drain(&mut slow), (all.clone(), None));
    assert_eq!(from(&hub, "core/quiet/ns/", 7), Ok((all[7..].to_vec(), None)));
    assert_eq!(from(&hub, "core/unused/", 0), Ok((vec![], None)));
    assert!(from(&hub, "core/busy/", 0).is_err() && from(&hub, "core/", 0).is_err());

    // A snapshot does not record what was evicted before it.
    assert!(from(&WatchHub::new(&state), "core/quiet/ns/", 7).is_err());
}

#[test]
fn each_change_wakes_a_waiting_watcher() {
    struct Woken(AtomicBool);

    impl Wake for Woken {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }

    type Action = fn(&mut State, &WatchHub);
    let cases: [(&str, Action, bool); 4] = [
        ("write in scope", |state, hub| _ = write(state, hub, "/a"), true),
        ("write elsewhere", |state, hub| _ = write(state, hub, "/b"), false),
        ("reset", |state, hub| hub.reset(state), true),
        ("disconnect", |_, hub| hub.disconnect_all(), true),
    ];

    for (name, action, expected) in cases {
        let hub = WatchHub::default();
        let mut watch = hub.watch(scope("/a"), Revision(0)).unwrap();
        let woken = Arc::new(Woken(AtomicBool::new(false)));
        let waker = Waker::from(woken.clone());
        assert!(watch.poll_next_unpin(&mut Context::from_waker(&waker)).is_pending());

        action(&mut State::default(), &hub);

        assert_eq!(woken.0.load(Ordering::Relaxed), expected, "{name}");
    }
}

#[test]
fn live_and_catching_up_watchers_select_the_same_events() {
    let on = |key: &str, text: &str, node: &str| put_indexed(key, text, &[("node", node)]);
    let transactions = [
        vec![on("/a/x", "1", "n1"), on("/a/xy", "1", "n2")],
        vec![on("/a/x", "2", "n1"), on("/ab", "1", "n1")],
        vec![on("/a/x", "3", "n2")],
        vec![on("/a/x", "4", "n2")],
        vec![Op::Delete("/ab".into())],
    ];

    // Each expected event is its revision followed by its key.
    let cases = [
        ("", None, "1/a/x 1/a/xy 2/a/x 2/ab 3/a/x 4/a/x 5/ab"),
        ("/a/", None, "1/a/x 1/a/xy 2/a/x 3/a/x 4/a/x"),
        ("/a/x", None, "1/a/x 2/a/x 3/a/x 4/a/x"),
        ("/a", None, ""),
        ("/a/", Some("n1"), "1/a/x 2/a/x 3/a/x"),
        ("/", Some("n1"), "1/a/x 2/a/x 2/ab 3/a/x 5/ab"),
    ];

    for (prefix, node, expected) in cases {
        let mut state = State::default();
        let hub = WatchHub::default();
        let scope = Scope { prefix: prefix.into(), index: node.map(|node| ("node".into(), node.into())) };
        let catching_up = hub.watch(scope.clone(), Revision(0)).unwrap();
        let mut live = hub.watch(scope, Revision(0)).unwrap();
        assert_eq!(drain(&mut live), (vec![], None));

        for (index, ops) in (1_u64..).zip(transactions.clone()) {
            hub.publish(&state.apply(Entry { index, term: 1 }, &command(index.into(), vec![], ops)).events);
        }

        for mut watch in [live, catching_up] {
            let mut events = Vec::new();
            while let Some(Some(Ok(batch))) = watch.next().now_or_never() {
                events.extend(batch.iter().map(|event| format!("{}{}", event.revision.0, event.subject().key)));
            }
            assert_eq!(events.join(" "), expected, "{prefix:?} on {node:?}");
        }
    }
}
