//! Tests that a backup holds one instant of all its volumes, and how it pauses their writers.

use std::io::{Read, Write};
use std::process::Stdio;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::testing::change;

type Work<'a> = &'a mut dyn FnMut(Option<Instant>) -> io::Result<()>;

/// A pause that a closure carries out.
struct Scripted<F> {
    script: F,
    limit: Option<Duration>,
    pauses: AtomicI64,
}

fn scripted<F: Fn(Work<'_>) -> io::Result<()> + Sync>(script: F) -> Scripted<F> {
    Scripted { script, limit: None, pauses: AtomicI64::new(0) }
}

impl<F: Fn(Work<'_>) -> io::Result<()> + Sync> Pause for Scripted<F> {
    fn while_paused(&self, work: Work<'_>) -> io::Result<Duration> {
        self.pauses.fetch_add(1, Ordering::Relaxed);
        (self.script)(work).map(|()| Duration::ZERO)
    }

    fn limit(&self) -> io::Result<Option<Duration>> {
        Ok(self.limit)
    }
}

/// Calls `write` over and over, except during a pause of `lock`, until `work` returns.
fn under_writes<T: Send>(lock: &Lock, mut write: impl FnMut(), work: impl FnOnce() -> T + Send) -> T {
    write();
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        while !worker.is_finished() {
            let guard = lock.held.lock();
            write();
            parking_lot::MutexGuard::unlock_fair(guard);
            std::thread::yield_now();
        }

        worker.join().unwrap()
    })
}

/// Backs up a volume whose root keeps changing, so that it needs a pause however slow the host is.
fn back_up_busy(fixture: &Fixture, repository: &Repository, pause: &dyn Pause) -> io::Result<Saved> {
    let root = File::open(&fixture.volume)?;
    // The root counts as changed only if both of its times are recent.
    let future = std::time::UNIX_EPOCH + Duration::from_secs(i32::MAX as u64);
    let touch = || root.set_modified(future).unwrap();
    under_writes(&fixture.lock, touch, || back_up(&[fixture.part(repository)], false, pause))
}

#[test]
fn two_volumes_under_random_writes_restore_to_the_instant_of_one_pause() {
    let seeds = std::env::var("SEEDS").map_or(4, |seeds| seeds.parse().unwrap());
    let mut cases = Vec::new();
    for seed in 0..seeds {
        let mut rng = StdRng::seed_from_u64(seed);
        let fixtures = [Fixture::new(), Fixture::new()];
        for step in 0..40 {
            change(&fixtures[step % 2].volume, &mut rng);
            fixtures[step % 2].write(&format!("cold-{}", step / 2), noise(step as u64, 100));
        }
        cases.push((seed, rng, fixtures));
    }
    wait_until_settled(&std::env::temp_dir());

    for (seed, mut rng, fixtures) in cases {
        for _ in 0..2 {
            check_one_instant(seed, &mut rng, &fixtures);
        }
    }
}

fn check_one_instant(seed: u64, rng: &mut StdRng, fixtures: &[Fixture; 2]) {
    let repositories = fixtures.each_ref().map(Fixture::open);
    let parts = [0, 1].map(|index| fixtures[index].part(&repositories[index]));
    let lock = Lock::default();
    let states = Mutex::new(Vec::new());

    let pause = scripted(|work| {
        let _guard = lock.held.lock();
        states.lock().extend(fixtures.iter().map(|fixture| describe(&fixture.volume)));
        work(None)
    });
    let write = || {
        let fixture = &fixtures[rng.random_range(0..2)];
        change(&fixture.volume, rng);
        fixture.write("hot", noise(rng.random(), 8));
        if rng.random_ratio(1, 20) {
            fixture.write(&format!("cold-{}", rng.random_range(0..15)), noise(rng.random(), 100));
        }
    };
    let saved = under_writes(&lock, write, || back_up(&parts, false, &pause)).unwrap();

    let restored = [0, 1].map(|index| describe(fixtures[index].restore(&saved.snapshots[index].id).unwrap().path()));
    assert_eq!(*states.lock(), restored, "seed {seed}");
}

#[test]
fn changes_to_cold_files_around_the_pause_need_no_second_pause() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.volume.join("old")).unwrap();
    for name in ["old/file", "before", "after"] {
        fixture.write(name, name);
    }
    wait_until_settled(fixture.dir.path());

    let states = Mutex::new(Vec::new());
    let pause = scripted(|work| {
        let _guard = fixture.lock.held.lock();
        fixture.write("before", "BEFORE");
        fs::rename(fixture.volume.join("old"), fixture.volume.join("new"))?;
        states.lock().push(describe(&fixture.volume));
        work(None)?;

        for name in ["new/file", "before", "after"] {
            fixture.write(name, "too late");
        }
        Ok(())
    });
    back_up_busy(&fixture, &fixture.open(), &pause).unwrap();

    assert_eq!(*states.lock(), [describe(fixture.restore("").unwrap().path())]);
}

#[test]
fn writes_through_mmap_are_captured() {
    let script = "import mmap, os, sys\n\
                  memory = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)\n\
                  while byte := os.read(0, 1): memory[:1] = byte; os.write(1, byte)";
    let fixture = Fixture::new();
    fixture.write("mapped", [0]);

    let mut command = Command::new("python3");
    command.args(["-c", script]).arg(fixture.volume.join("mapped")).stdin(Stdio::piped()).stdout(Stdio::piped());
    let writer = Mutex::new(command.spawn().expect("Python is installed"));
    let write = |byte: u8| {
        let mut writer = writer.lock();
        writer.stdin.as_mut().unwrap().write_all(&[byte]).unwrap();
        writer.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
    };

    // The page is dirty when it is copied ahead, so the last write leaves the file's timestamps as they are.
    let pause = scripted(|work| {
        let _guard = fixture.lock.held.lock();
        write(2);
        work(None)
    });
    under_writes(&fixture.lock, || write(1), || back_up(&[fixture.part(&fixture.open())], false, &pause)).unwrap();
    writer.lock().wait().unwrap();

    assert_eq!(fs::read(fixture.restore("").unwrap().path().join("mapped")).unwrap(), [2]);
}

#[test]
fn missed_deadlines_save_nothing_and_a_hopeless_pause_is_not_tried() {
    for (limit, expected_pauses) in [(None, 3), (Some(Duration::ZERO), 0)] {
        let fixture = Fixture::new();
        let pause = Scripted { limit, ..scripted(|work| work(Some(Instant::now()))) };
        let error = back_up_busy(&fixture, &fixture.open(), &pause).unwrap_err();

        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        assert_eq!(pause.pauses.into_inner(), expected_pauses);
        assert_eq!(fixture.open().snapshots().unwrap(), []);
        assert!(!fixture.staging.exists());
    }
}

#[test]
fn empty_dump_fails_all_parts() {
    let data = Fixture::new();
    let dump = Fixture::new();
    dump.write("dump.sql", "");
    let repositories = [data.open(), dump.open()];
    let mut parts = [data.part(&repositories[0]), dump.part(&repositories[1])];
    parts[1].source.needs_content = true;

    let error = back_up(&parts, false, &data.lock).unwrap_err();
    assert!(error.to_string().contains("is empty"), "{error}");
    assert!(repositories.iter().all(|repository| repository.snapshots().unwrap().is_empty()));

    dump.write("dump.sql", "rows");
    wait_until_settled(dump.dir.path());
    assert_eq!(back_up(&parts, false, &data.lock).unwrap().snapshots[1].bytes, 4);
    assert_eq!(data.lock.pauses.load(Ordering::Relaxed), 0);
}

#[test]
fn failed_write_to_one_repository_leaves_no_snapshot_in_the_other() {
    for writes in 0.. {
        let healthy = Fixture::new();
        let failing = Fixture::new();
        failing.write("file", "content");
        failing.open();

        let left = AtomicI64::new(writes);
        let hook = move |is_change| match is_change && left.fetch_sub(1, Ordering::Relaxed) <= 0 {
            true => Err(io::Error::other("unplugged")),
            false => Ok(()),
        };
        let repositories = [healthy.open(), failing.open_in(Hooked(failing.store(), hook)).unwrap()];
        let result = back_up(&[healthy.part(&repositories[0]), failing.part(&repositories[1])], false, &healthy.lock);

        for fixture in [healthy, failing] {
            assert_eq!(fixture.open().snapshots().unwrap().len(), usize::from(result.is_ok()), "{writes} writes");
        }
        if result.is_ok() {
            return;
        }
    }
}
