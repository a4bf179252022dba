//! Tests transfers between two directories over a socket pair.

use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::testing::{awkward_tree, change, describe, noise, wait_until_settled};

struct Pair {
    dir: tempfile::TempDir,
    source: PathBuf,
    target: PathBuf,
}

impl Pair {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let source = dir.path().join("source");
        let target = dir.path().join("target");
        [&source, &target].iter().for_each(|path| fs::create_dir(path).unwrap());
        Self { dir, source, target }
    }

    /// Runs a pass whose connection breaks after `limit` bytes.
    fn pass(&self, is_last: bool, limit: u64) -> io::Result<u64> {
        let (near, far) = UnixStream::pair().unwrap();
        std::thread::scope(|scope| {
            scope.spawn(move || receive(Ok(self.target.clone()), (&far).take(limit), &far, || Ok(())));
            let pass = Pass { root: &self.source, manifest: &self.dir.path().join("manifest"), is_last };
            let sent = send(pass, &near, &near, &Job::default());
            drop(near);
            sent
        })
    }

    fn finish(&self) -> u64 {
        let sent = self.pass(true, u64::MAX).unwrap();
        assert_eq!(describe(&self.target), describe(&self.source));
        sent
    }
}

#[test]
fn last_pass_sends_only_changed_blocks_as_root() {
    let pair = Pair::new();
    awkward_tree(&pair.source);
    wait_until_settled(pair.dir.path());
    assert!(pair.pass(false, u64::MAX).unwrap() > 5 * BLOCK);
    assert!(fs::metadata(pair.target.join("sparse")).unwrap().blocks() < 1000, "holes stay holes");
    assert_eq!(pair.pass(false, u64::MAX).unwrap(), 0);
    File::options()
        .write(true)
        .open(pair.source.join("a/large"))
        .unwrap()
        .write_all_at(&[0; BLOCK as usize], BLOCK)
        .unwrap();
    assert_eq!(pair.finish(), BLOCK);
}

#[test]
fn copy_is_exact_after_random_changes_and_broken_connections() {
    let mut runs: Vec<(Pair, StdRng)> = (0..40).map(|seed| (Pair::new(), StdRng::seed_from_u64(seed))).collect();
    runs.iter_mut().for_each(|(pair, rng)| (0..25).for_each(|_| change(&pair.source, rng)));
    wait_until_settled(runs[0].0.dir.path());
    for (pair, rng) in &mut runs {
        for _ in 0..3 {
            let limit = if rng.random_bool(0.3) { rng.random_range(0..600) } else { u64::MAX };
            assert!(pair.pass(false, limit).is_ok() || limit != u64::MAX);
            (0..3).for_each(|_| change(&pair.source, rng));
        }
        pair.finish();
    }
}

#[test]
fn interrupted_copy_of_a_large_file_resumes() {
    let pair = Pair::new();
    fs::write(pair.source.join("large"), noise(0, 8 << 20)).unwrap();
    let error = pair.pass(false, 5 * BLOCK + 1000).unwrap_err().to_string();
    assert!(error.starts_with("the receiving node failed"), "{error}");
    assert_eq!(pair.finish(), 3 * BLOCK);
}

#[test]
fn file_that_the_receiver_lost_is_sent_again() {
    let pair = Pair::new();
    fs::write(pair.source.join("file"), "data").unwrap();
    wait_until_settled(pair.dir.path());
    pair.pass(false, u64::MAX).unwrap();
    fs::remove_file(pair.target.join("file")).unwrap();
    assert!(pair.pass(true, u64::MAX).unwrap_err().to_string().contains("was copied earlier, but is gone"));
    pair.finish();
}

/// A stream of version 1 that creates `f` with the content `hi`.
const STORED: &str = "0112000000010001fbed010000010000000000000000001400000003016600fbed010000010000020000000000000005000000040002686901000000050100000005";

#[test]
fn reads_version_1_and_survives_any_damage_to_it_as_root() {
    let pair = Pair::new();
    let mut stored = vec![0; STORED.len() / 2];
    hex::decode_to_slice(STORED, &mut stored).unwrap();
    receive(Ok(pair.target.clone()), &stored[..], io::sink(), || Ok(())).unwrap();
    assert_eq!(fs::read(pair.target.join("f")).unwrap(), b"hi");
    let mut rng = StdRng::seed_from_u64(0);
    for _ in 0..500 {
        let mut damaged = stored.clone();
        damaged[rng.random_range(0..stored.len())] = rng.random();
        // It must not panic.
        let _ = receive(Ok(pair.target.clone()), &damaged[..], io::sink(), || Ok(()));
    }
}
