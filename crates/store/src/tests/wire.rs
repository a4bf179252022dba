//! Tests that the stored samples are still read and written identically, and that garbage is rejected.

use std::path::PathBuf;
use std::{env, fs};

use proptest::prelude::*;

use crate::suite::{command, put, put_indexed};
use crate::wire::{
    CHUNK_LIMIT_BYTES, Chunk, RecordRef, WindowEvent, decode_chunk, decode_command, decode_outcome, encode_chunk,
    encode_command, encode_outcome,
};
use crate::{Command, CommandRejection, Entry, Guard, Op, Outcome, Restore, RestoreError, Revision, State};

/// Set this variable to regenerate the samples, which only a new version should need.
const WRITE_SAMPLES: &str = "MESH_WRITE_SAMPLES";

fn every_command() -> Command {
    let a = "/a";
    let one = "one";
    let guards = vec![
        Guard::Unchanged(a.into(), Revision(300)),
        Guard::Absent(a.into()),
        Guard::Present(a.into()),
        Guard::NoneUnder(a.into()),
        Guard::Flag(a.into(), one.into()),
        Guard::Term(7),
    ];
    let ops = vec![
        put_indexed(a, "text", &[("node", "n1")]),
        Op::Delete(a.into()),
        Op::Claim { name: a.into(), owner: one.into() },
        Op::Release { name: a.into(), owner: one.into() },
        Op::Count { name: a.into(), delta: -2, ceiling: Some(9) },
        Op::SetFlag(a.into(), one.into()),
    ];
    command(u128::MAX - 1, guards, ops)
}

fn outcomes() -> [Outcome; 4] {
    [
        Outcome::Applied { revision: Revision(300) },
        Outcome::Refused(CommandRejection::Guard(2)),
        Outcome::Refused(CommandRejection::Claimed { name: "ip".into(), holder: "one".into() }),
        Outcome::Refused(CommandRejection::Ceiling { name: "n".into(), value: 3 }),
    ]
}

fn small_state() -> State {
    let mut state = State::default();
    let claim = |owner: &str| Op::Claim { name: "ip".into(), owner: owner.into() };
    let count = Op::Count { name: "n".into(), delta: 2, ceiling: None };
    let commands = [
        vec![put_indexed("/a", "1", &[("node", "n1")]), put("/b", "1")],
        vec![put("/a", "2"), claim("one"), count, Op::SetFlag("f".into(), "1".into())],
        vec![put("/a", "3"), Op::Delete("/b".into())],
        vec![claim("two")],
    ];

    for (n, ops) in (1..).zip(commands) {
        state.apply(Entry { index: n, term: 2 }, &command(u128::from(n), vec![], ops));
    }
    state
}

/// Checks that `written` equals the stored sample, and returns the sample.
fn check_sample(name: &str, written: &[u8]) -> Vec<u8> {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/samples").join(name);
    if env::var_os(WRITE_SAMPLES).is_some() {
        fs::write(&path, written).unwrap();
    }
    let stored = fs::read(&path).unwrap();
    assert_eq!(written, stored, "{name} no longer encodes as stored: the format needs a new version");
    stored
}

#[test]
fn reads_the_stored_samples() {
    let stored = check_sample("command-v1.bin", &encode_command(&every_command()).unwrap());
    assert_eq!(decode_command(&stored).unwrap(), every_command());

    for (index, outcome) in outcomes().into_iter().enumerate() {
        let stored = check_sample(&format!("outcome-v1-{index}.bin"), &encode_outcome(&outcome).unwrap());
        assert_eq!(decode_outcome(&stored).unwrap(), outcome);
    }
}

#[test]
fn restores_the_stored_snapshot() {
    let mut restore = Restore::default();
    for (index, chunk) in small_state().snapshot().chunks().enumerate() {
        restore.push(&check_sample(&format!("snapshot-v1-{index}.bin"), &chunk.unwrap())).unwrap();
    }
    assert_eq!(restore.finish().unwrap(), small_state());
}

#[test]
fn rejects_snapshot_with_missing_chunk() {
    let chunks: Vec<_> = small_state().snapshot().chunks().map(Result::unwrap).collect();
    for missing in 0..chunks.len() {
        let mut restore = Restore::default();
        let remaining = chunks.iter().enumerate().filter(|(index, _)| *index != missing);
        let pushed = remaining.map(|(_, chunk)| chunk).try_for_each(|chunk| restore.push(chunk));
        let restored = pushed.and_then(|()| restore.finish());
        assert!(matches!(restored, Err(RestoreError::Damaged(_) | RestoreError::Truncated(_))), "without {missing}");
    }
}

fn restore_chunks(chunks: &[Chunk]) -> Result<State, RestoreError> {
    let mut restore = Restore::default();
    for chunk in chunks {
        restore.push(&encode_chunk(chunk).unwrap())?;
    }
    restore.finish()
}

#[test]
fn rejects_inconsistent_snapshot() {
    /// Returns the window's events. The first two create `/a` and `/b` at revision 1, and the last has revision 3.
    fn events(chunks: &mut [Chunk]) -> &mut [WindowEvent] {
        let [.., Chunk::Window(events), Chunk::End(_)] = chunks else { panic!("expected a window") };
        events
    }

    type Damage = fn(&mut Vec<Chunk>);
    let cases: [(Damage, &str); 8] = [
        (|chunks| chunks.push(Chunk::Flags(Vec::new())), "chunks after the end"),
        (|chunks| chunks.swap(0, 1), "the start chunk is not first"),
        (|chunks| chunks.insert(1, chunks[0].clone()), "the start chunk is not first"),
        (|chunks| events(chunks)[0].new = RecordRef::Nothing, "an event without a record"),
        (|chunks| events(chunks)[0].old = RecordRef::Known, "an event of an unknown record"),
        (|chunks| events(chunks)[0].key = "/other".into(), "an event whose record has another key"),
        (|chunks| events(chunks)[0].revision = Revision(2), "an event out of order"),
        (|chunks| events(chunks).last_mut().unwrap().revision = Revision(4), "an event out of order"),
    ];

    for (damage, expected) in cases {
        let mut chunks: Vec<_> =
            small_state().snapshot().chunks().map(|bytes| decode_chunk(&bytes.unwrap()).unwrap()).collect();
        damage(&mut chunks);

        let error = restore_chunks(&chunks).unwrap_err();
        assert!(matches!(error, RestoreError::Damaged(reason) if reason == expected), "{error}, expected {expected}");
    }
}

#[test]
fn snapshot_without_window_is_compacted_up_to_its_revision() {
    let snapshot = small_state().snapshot().without_window();
    let chunks: Vec<_> = snapshot.chunks().map(|bytes| decode_chunk(&bytes.unwrap()).unwrap()).collect();

    let state = restore_chunks(&chunks).unwrap();

    assert_eq!((state.view().compacted(), state.window().events(), state.view().len()), (Revision(3), 0, 1));
}

#[test]
fn chunks_of_large_state_are_bounded() {
    let mut state = State::default();
    let text = "x".repeat(10_000);
    for n in 1..=300 {
        let key = format!("/{}", n % 150);
        let op = put(&key, &format!("{text}{n}"));
        state.apply(Entry { index: n, term: 1 }, &command(u128::from(n), vec![], vec![op]));
    }

    let sizes: Vec<_> = state.snapshot().chunks().map(|chunk| chunk.unwrap().len()).collect();
    assert!(sizes.len() > 10 && sizes.iter().all(|size| *size < CHUNK_LIMIT_BYTES / 40), "{sizes:?}");
    // Twice the records' size would mean that the window duplicates the state.
    assert!(sizes.iter().sum::<usize>() < 310 * text.len());
}

proptest! {
    #[test]
    fn rejects_garbage_without_panic(mut bytes: Vec<u8>, index: usize, value: u8) {
        let _ = (decode_command(&bytes), decode_outcome(&bytes), Restore::default().push(&bytes).is_ok());
        bytes.insert(0, 1);
        let _ = (decode_command(&bytes), decode_outcome(&bytes), Restore::default().push(&bytes).is_ok());

        let good = encode_command(&every_command()).unwrap();
        prop_assert!(decode_command(&[&good[..], &[0]].concat()).is_err());
        prop_assert!(decode_command(&good[..index % good.len()]).is_err());

        let mut flipped = good.clone();
        flipped[index % good.len()] = value;
        let _ = decode_command(&flipped);
    }
}
