//! Checks that replicas stay recoverable through cut streams, crashes, lost state and invalid requests.

use std::fs;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::group::{Faults, Group, NO_FAULTS, Pods, RUNNING, Stopped, Work, run_paused};
use super::{BLOCK, databases, open, write_page};
use crate::Pause;
use crate::entry::{Entry, Kind, write_frame};
use crate::replica::protocol::{Change, Content, Request, Slot, VERSION};
use crate::replica::{ReceiverError, receive};
use crate::testing::{change, describe, entry, noise};

fn change_volumes(group: &Group, rng: &mut StdRng) {
    for _ in 0..rng.random_range(0..6) {
        let root = group.root(rng.random_range(0..2));
        let file = open(&root.join("db"));
        let offset = rng.random_range(0..20 * BLOCK);
        let length = rng.random_range(1..40_000);

        match rng.random_range(0..7) {
            0 => file.set_len(offset).unwrap(),
            1 => file.write_all_at(&vec![0; length], offset).unwrap(),
            2 => file.write_all_at(&noise(offset, length), offset).unwrap(),
            _ => change(&root, rng),
        }
    }
}

/// Deletes, truncates or overwrites files of the sender's state, or swaps them with earlier versions.
fn damage_state(state: &Path, earlier: &Path, rng: &mut StdRng) {
    // The names are random, so all files get the same damage to keep the seed repeatable.
    let kind = rng.random_range(0..4);
    let prefix = ["index", "tables", ""][rng.random_range(0..3)];
    let offset = rng.random_range(0..200);

    for file in fs::read_dir(state).unwrap().map(Result::unwrap) {
        if !file.file_name().to_str().unwrap().starts_with(prefix) {
            continue;
        }

        match kind {
            0 => fs::remove_file(file.path()).unwrap(),
            1 => open(&file.path()).set_len(offset).unwrap(),
            2 => open(&file.path()).write_all_at(&[1], offset).unwrap(),
            _ => {
                let stale = fs::read(earlier).unwrap_or_default();
                fs::copy(file.path(), earlier).unwrap();
                fs::write(file.path(), stale).unwrap();
            }
        }
    }
}

fn random_faults(rng: &mut StdRng) -> Faults {
    match rng.random_range(0..6) {
        0 => Faults { requests: rng.random_range(0..20_000), ..NO_FAULTS },
        1 => Faults { replies: rng.random_range(0..60), ..NO_FAULTS },
        2 | 3 => Faults { steps: rng.random_range(0..35), ..NO_FAULTS },
        _ => NO_FAULTS,
    }
}

#[test]
fn error_says_whether_the_receiver_is_at_fault() {
    // The file is larger than the buffers, so the receiver stops before, while and after it is sent.
    for requests in [0, 100_000, 1 << 20] {
        let group = Group::new(1);
        fs::write(group.root(0).join("large"), noise(1, 1 << 20)).unwrap();

        let error = group.round(1, &RUNNING, Faults { requests, ..NO_FAULTS }).unwrap_err();
        assert!(ReceiverError::is_cause_of(&error), "after {requests} bytes: {error}");
    }

    let group = Group::new(1);
    fs::remove_dir(group.root(0)).unwrap();
    assert!(!ReceiverError::is_cause_of(&group.round(1, &RUNNING, NO_FAULTS).unwrap_err()));
}

#[test]
fn replicas_are_one_capture_after_random_changes_and_faults() {
    for seed in 0..6 {
        let mut rng = StdRng::seed_from_u64(seed);
        let writer_rng = Mutex::new(StdRng::seed_from_u64(!seed));
        let group = databases(2);
        // The trees of each round, by its number.
        let mut history = vec![Vec::new(), group.originals()];
        let mut confirmed = 1;

        for number in 2..16 {
            change_volumes(&group, &mut rng);
            if rng.random_bool(0.25) {
                damage_state(&group.state(0), &group.dir.path().join("earlier"), &mut rng);
            }

            let captured = Mutex::new(None);
            let misses_deadline = AtomicBool::new(rng.random());
            let write_around_pause = |work: &mut Work<'_>| {
                change_volumes(&group, &mut writer_rng.lock());
                if misses_deadline.swap(false, Ordering::Relaxed) {
                    work(Some(Instant::now() + Duration::from_micros(number * 40)))?;
                    return Err(io::ErrorKind::Interrupted.into());
                }

                run_paused(work)?;
                *captured.lock() = Some(group.originals());
                change_volumes(&group, &mut writer_rng.lock());
                Ok(())
            };

            let pause: &dyn Pause = if rng.random_bool(0.7) { &Pods(&write_around_pause) } else { &Stopped };
            let faults = random_faults(&mut rng);
            let result = group.round(number, pause, faults);
            history.push(captured.into_inner().unwrap_or_else(|| group.originals()));
            let case = format!("seed {seed}, round {number}, {faults:?}, {result:?}");
            assert!(result.is_ok() || faults != NO_FAULTS, "{case}");

            // The next round must also cope with an interrupted one by itself.
            if rng.random() && result.is_err() {
                continue;
            }

            let recovered = group.recover().expect(&case);
            assert!(recovered >= confirmed, "{case}");
            assert_eq!(group.copies(), history[recovered as usize], "{case}");
            if let Ok(sent) = result {
                assert_eq!(sent.has_changed, recovered == number, "{case}");
                assert_eq!(history[recovered as usize], history[number as usize], "{case}");
            }
            confirmed = recovered;
        }
    }
}

/// Repeats one round with a fault at each position, until the fault comes too late.
fn interrupt_everywhere(faults: fn(u64) -> Faults) {
    for position in 0.. {
        let group = Group::new(2);
        for root in [group.root(0), group.root(1)] {
            fs::write(root.join("a"), "first").unwrap();
            fs::write(root.join("b"), "second").unwrap();
        }
        group.refresh(1);
        let before = group.originals();

        for root in [group.root(0), group.root(1)] {
            fs::write(root.join("a"), "one").unwrap();
            fs::rename(root.join("a"), root.join("b")).unwrap();
            fs::write(root.join("a"), "new").unwrap();
        }
        if group.round(2, &RUNNING, faults(position)).is_ok() {
            assert!(position > 10);
            return;
        }

        let expected = if group.recover().unwrap() == 1 { before } else { group.originals() };
        assert_eq!(group.copies(), expected, "position {position}");

        let files = describe(&group.replica(0).0);
        assert!(!files.keys().any(|path| path.ends_with("journal")));
        assert_eq!(files.keys().filter_map(|path| path.parent()).filter(|dir| dir.ends_with("files")).count(), 2);

        // These replies leave no room for an inventory.
        group.round(3, &RUNNING, Faults { replies: 50, ..NO_FAULTS }).unwrap();
        assert_eq!(group.copies(), group.originals(), "position {position}");
    }
}

#[test]
fn requests_can_end_in_any_frame() {
    // No frame is shorter than five bytes.
    interrupt_everywhere(|position| Faults { requests: position * 5, ..NO_FAULTS });
}

#[test]
fn replies_can_end_at_any_byte() {
    interrupt_everywhere(|replies| Faults { replies, ..NO_FAULTS });
}

#[test]
fn receiver_can_crash_at_any_step() {
    interrupt_everywhere(|steps| Faults { steps, ..NO_FAULTS });
}

#[test]
fn modification_during_a_round_is_not_committed() {
    let group = databases(1);
    write_page(&group, 0, 2);
    let modify = |work: &mut Work<'_>| {
        fs::write(group.replica(0).tree().join("db"), "other")?;
        run_paused(work)
    };

    group.round(2, &Pods(&modify), NO_FAULTS).unwrap_err();
    group.recover().unwrap_err();
    group.refresh(3);
}

#[test]
fn invalid_requests_leave_the_capture_intact() {
    let listed = |path, kind| Change::Entry { entry: entry(path, kind), slot: Some(Slot(1)) };
    let root = || listed("", Kind::Directory);
    let file = || Change::Open { slot: Slot(1), size: 1, path: Vec::new() };
    let unsupported = Entry { attributes: vec![("unknown.name".into(), Vec::new())], ..entry("", Kind::Directory) };
    let cases = [
        vec![file()],
        vec![root(), file()],
        vec![file(), Change::Write { offset: 1, content: Content::Hole(1) }, root()],
        vec![file(), root(), listed("wrong size", Kind::File)],
        vec![root(), listed("no content", Kind::File)],
        vec![root(), listed("../a", Kind::Fifo)],
        vec![root(), listed("a", Kind::Fifo), listed("a", Kind::Fifo)],
        vec![root(), listed("a", Kind::Symlink(b"..".to_vec())), listed("a/b", Kind::Fifo)],
        vec![root(), listed("a", Kind::Symlink(Vec::new()))],
        vec![Change::Entry { entry: unsupported, slot: None }],
    ];

    let group = databases(1);
    for changes in cases {
        let case = format!("{changes:?}");
        let mut stream = vec![VERSION];
        write_frame(&mut stream, &Request::Start { volumes: 1 }).unwrap();
        for change in changes {
            write_frame(&mut stream, &Request::Change { volume: 0, change }).unwrap();
        }
        write_frame(&mut stream, &Request::Commit { instant: 7 }).unwrap();

        receive(Ok(group.replicas()), 2, &stream[..], io::sink()).expect_err(&case);
        assert_eq!(group.recover().expect(&case), 1);
        assert_eq!(group.copies(), group.originals(), "{case}");
    }
}
