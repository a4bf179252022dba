//! Tests backups and restores with a repository in a local directory.

mod capture;
mod damage;
mod repair;
mod traffic;

use std::fs::{self, File};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::*;
use crate::key::RecoveryKey;
use crate::store::Directory;
use crate::testing::{awkward_tree, describe, noise, wait_until_settled};
use crate::{Pause, Source};

/// Pauses writers that hold this lock while they write.
#[derive(Default)]
struct Lock {
    held: Mutex<()>,
    pauses: AtomicI64,
}

impl Pause for Lock {
    fn while_paused(&self, work: &mut dyn FnMut(Option<Instant>) -> io::Result<()>) -> io::Result<Duration> {
        let _guard = self.held.lock();
        let started = Instant::now();
        self.pauses.fetch_add(1, Ordering::Relaxed);
        work(None).map(|()| started.elapsed())
    }
}

/// A store that calls a hook before each request, with whether the request changes anything.
struct Hooked<F>(Directory, F);

impl<F: Fn(bool) -> io::Result<()> + Send + Sync + 'static> Store for Hooked<F> {
    fn list(&self, directory: &str) -> io::Result<Vec<(String, u64)>> {
        self.1(false).and_then(|()| self.0.list(directory))
    }

    fn read(&self, path: &str, range: Option<Range<u64>>) -> io::Result<Bytes> {
        self.1(false).and_then(|()| self.0.read(path, range))
    }

    fn write(&self, path: &str, content: Bytes) -> io::Result<()> {
        self.1(true).and_then(|()| self.0.write(path, content))
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.1(true).and_then(|()| self.0.remove(path))
    }
}

impl Repository {
    /// Removes backups, as their expiry does.
    fn forget(&self, ids: &[String]) -> io::Result<()> {
        ids.iter().try_for_each(|id| self.backend.withdraw(&id.parse().unwrap()))
    }
}

struct Fixture {
    dir: tempfile::TempDir,
    volume: PathBuf,
    staging: PathBuf,
    key: RecoveryKey,
    lock: Lock,
}

impl Fixture {
    fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let volume = dir.path().join("volume");
        fs::create_dir(&volume).unwrap();
        let staging = dir.path().join("staging");
        Self { dir, volume, staging, key: RecoveryKey::random("test"), lock: Lock::default() }
    }

    fn store(&self) -> Directory {
        Directory(self.dir.path().join("repository"))
    }

    fn open_in(&self, store: impl Store) -> io::Result<Repository> {
        Repository::open_or_create(
            Arc::new(store),
            &self.key.for_repository("volume")?,
            Chunking::Fixed,
            &Job::default(),
        )
    }

    fn open(&self) -> Repository {
        self.open_in(self.store()).unwrap()
    }

    fn part<'a>(&'a self, repository: &'a Repository) -> Part<'a> {
        let source = Source { root: &self.volume, path: Path::new(""), staging: &self.staging, needs_content: false };
        Part { repository, source, label: Label::default() }
    }

    fn back_up(&self, repository: &Repository) -> io::Result<Snapshot> {
        // A job would lower its priority, and the tests beside this one would then starve it.
        let mut saved = back_up(&[self.part(repository)], false, &self.lock)?;
        Ok(saved.snapshots.remove(0))
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.volume.join(name), content).unwrap();
    }

    #[track_caller]
    fn assert_restores(&self, id: &str) {
        assert_eq!(describe(self.restore(id).unwrap().path()), describe(&self.volume));
    }

    fn restore(&self, id: &str) -> io::Result<tempfile::TempDir> {
        let into = tempfile::tempdir()?;
        self.open().restore(id, into.path())?;
        Ok(into)
    }

    fn restic(&self, arguments: &[&str]) {
        let mut command = Command::new("restic");
        command
            .arg("--no-cache")
            .arg("--repo")
            .arg(self.store().0)
            .args(arguments)
            .env("RESTIC_PASSWORD", self.key.expose());
        let output = command.output().expect("restic is installed");
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn mesh_and_stock_restic_restore_every_kind_of_file_as_root() {
    let fixture = Fixture::new();
    awkward_tree(&fixture.volume);
    fixture.back_up(&fixture.open()).unwrap();
    assert_eq!(describe(fixture.restore("").unwrap().path()), describe(&fixture.volume));
    let target = fixture.dir.path().join("restic");
    fixture.restic(&["check", "--read-data"]);
    fixture.restic(&["restore", "latest", "--target", target.to_str().unwrap()]);
    assert_eq!(describe(&target.join("data")), describe(&fixture.volume));
}

#[test]
fn quiet_volume_is_not_paused_and_swapped_directories_are_noticed() {
    let fixture = Fixture::new();
    let repository = fixture.open();
    let at = |path: &str| fixture.volume.join(path);
    // Files that are written within one tick of the kernel's clock differ only in their inodes.
    ["a", "b"].iter().for_each(|dir| fs::create_dir(at(dir)).unwrap());
    (0..40)
        .for_each(|index| fs::write(at(&format!("{}/{}", ["a", "b"][index % 2], index / 2)), [index as u8]).unwrap());
    fs::write(at("large"), noise(0, 3 << 20)).unwrap();
    wait_until_settled(fixture.dir.path());
    fixture.back_up(&repository).unwrap();
    assert_eq!(fixture.lock.pauses.load(Ordering::Relaxed), 0);
    [("a", "c"), ("b", "a"), ("c", "b")].iter().for_each(|(from, to)| fs::rename(at(from), at(to)).unwrap());
    fixture.back_up(&repository).unwrap();
    assert_eq!(describe(fixture.restore("").unwrap().path()), describe(&fixture.volume));
    let stored: u64 = fixture.store().list("data").unwrap().iter().map(|(_, size)| size).sum();
    assert!(stored < 4 << 20, "the unchanged file was stored twice: {stored}");
}

#[test]
fn file_of_a_quiet_volume_that_changes_before_it_is_read_causes_a_capture() {
    let fixture = Fixture::new();
    // The last file is read only after several packs are written.
    fs::write(fixture.volume.join("a"), "old").unwrap();
    (0..16).for_each(|seed| fs::write(fixture.volume.join(format!("m{seed}")), noise(seed, 8 << 20)).unwrap());
    (0..200).for_each(|index| fs::write(fixture.volume.join(format!("n{index}")), "").unwrap());
    fs::write(fixture.volume.join("z"), "old").unwrap();
    fixture.open();
    wait_until_settled(fixture.dir.path());
    let volume = fixture.volume.clone();
    let is_first = AtomicBool::new(true);
    let hook = move |is_change| match is_change && is_first.swap(false, Ordering::Relaxed) {
        true => ["a", "z"].iter().try_for_each(|name| fs::write(volume.join(name), "new")),
        false => Ok(()),
    };
    fixture.back_up(&fixture.open_in(Hooked(fixture.store(), hook)).unwrap()).unwrap();
    assert_eq!(fixture.open().snapshots().unwrap().len(), 1, "the first attempt was published");
    assert_eq!(describe(fixture.restore("").unwrap().path()), describe(&fixture.volume));
}

#[test]
fn recent_file_is_read_again_even_if_its_size_and_mtime_are_unchanged() {
    let fixture = Fixture::new();
    let repository = fixture.open();
    let file = File::create(fixture.volume.join("file")).unwrap();
    // A write to a dirty page of an `mmap` looks the same to a backup.
    for content in [b"old", b"new"] {
        file.write_all_at(content, 0).unwrap();
        file.set_modified(std::time::UNIX_EPOCH).unwrap();
        fixture.back_up(&repository).unwrap();
    }
    assert_eq!(fs::read(fixture.restore("").unwrap().path().join("file")).unwrap(), b"new");
}

#[test]
fn store_that_fails_at_any_request_never_loses_a_backup() {
    for requests in 0.. {
        let fixture = Fixture::new();
        let write = |name: &str, seed| fs::write(fixture.volume.join(name), noise(seed, 50_000)).unwrap();
        write("kept", 1);
        write("replaced", 2);
        damage::add_twins(&fixture);
        let old = fixture.back_up(&fixture.open()).unwrap().id;
        let before = describe(&fixture.volume);
        write("replaced", 3);
        let left = AtomicI64::new(requests);
        let hook =
            move |_| if left.fetch_sub(1, Ordering::Relaxed) > 0 { Ok(()) } else { Err(io::Error::other("unplugged")) };
        let result = fixture.open_in(Hooked(fixture.store(), hook)).and_then(|repository| {
            fixture.back_up(&repository)?;
            repository.forget(std::slice::from_ref(&old))?;
            (0..2).try_for_each(|_| repository.prune_after(Span::new(), true))?;
            repository.verify(Coverage::All)
        });
        let snapshots = fixture.open().snapshots().unwrap();
        assert!(!snapshots.is_empty());
        for snapshot in snapshots {
            let expected = if snapshot.id == old { before.clone() } else { describe(&fixture.volume) };
            assert_eq!(describe(fixture.restore(&snapshot.id).unwrap().path()), expected, "after {requests} requests");
        }
        match result {
            Ok(()) => return fixture.restic(&["check", "--read-data"]),
            Err(error) => assert_eq!(error.to_string(), "unplugged", "after {requests} requests"),
        }
        fixture.back_up(&fixture.open()).unwrap();
        fixture.open().prune_after(Span::new(), true).unwrap();
        fixture.open().verify(Coverage::All).unwrap();
    }
}

#[test]
fn wrong_key_and_damage_are_reported() {
    let fixture = Fixture::new();
    fs::write(fixture.volume.join("file"), noise(0, 100_000)).unwrap();
    fixture.back_up(&fixture.open()).unwrap();
    for key in [RecoveryKey::random("test").for_repository("volume"), fixture.key.for_repository("another")] {
        let error =
            Repository::open_or_create(Arc::new(fixture.store()), &key.unwrap(), Chunking::Fixed, &Job::default())
                .err()
                .unwrap();
        assert!(error.to_string().contains("the recovery key is wrong"), "{error}");
    }
    let pack = fixture.store().list("data").unwrap().into_iter().max_by_key(|(_, size)| *size).unwrap().0;
    let pack = fixture.store().0.join(pack);
    type Damage<'a> = &'a dyn Fn(&File) -> io::Result<()>;
    let damages: [Damage<'_>; 3] =
        [&|file| file.write_all_at(b"rot", 500), &|file| file.set_len(500), &|_| fs::remove_file(&pack)];
    for damage in damages {
        damage(&File::options().write(true).open(&pack).unwrap()).unwrap();
        for error in [fixture.open().verify(Coverage::Sample).unwrap_err(), fixture.restore("").unwrap_err()] {
            assert!(
                error.kind() == io::ErrorKind::InvalidData
                    && error.to_string().starts_with("the repository is damaged"),
                "{error}"
            );
        }
    }
}

#[test]
fn stream_is_stored_only_if_complete() {
    let fixture = Fixture::new();
    let mut read = Vec::new();
    let repository = fixture.open();
    repository.back_up_stream("state", 5, &b"whole"[..], &Label { pin: Some("p".into()), ..Label::default() }).unwrap();
    assert!(repository.back_up_stream("state", 5, &b"who"[..], &Label::default()).is_err());
    assert_eq!(repository.read_stream("", "state", &mut read).unwrap().pin.as_deref(), Some("p"));
    assert_eq!(read, b"whole");
}

#[test]
fn label_is_stored_as_given_and_selects_the_parent() {
    let fixture = Fixture::new();
    let repository = fixture.open();
    let save = |label| back_up(&[Part { label, ..fixture.part(&repository) }], false, &fixture.lock).unwrap();
    save(Label { time: 4_000_000_000, ..Label::default() });
    save(Label { time: 100, tags: vec!["sequence=2".into()], pin: Some("p".into()), ..Label::default() });

    let [earlier, later] = &repository.snapshots().unwrap()[..] else { panic!("expected two snapshots") };
    assert_eq!(earlier.time, 100);
    assert_eq!(earlier.tags, ["sequence=2"]);

    for (parent, expected) in [(None, later), (Some(earlier.id.clone()), earlier), (Some("gone".into()), later)] {
        let found = repository.find_parent(&Label { parent, ..Label::default() }).unwrap().unwrap();
        assert_eq!(Snapshot::of(&found), *expected);
    }
}
