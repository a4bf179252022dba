//! A group of volumes with their replicas, and rounds between them that can be disturbed.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::STEPS_UNTIL_CRASH;
use crate::Pause;
use crate::job::Job;
use crate::replica::{Original, Replica, Sent, receive, recover, send};
use crate::testing::describe;

pub(super) type Tree = BTreeMap<PathBuf, String>;
pub(super) type Work<'a> = dyn FnMut(Option<Instant>) -> io::Result<()> + 'a;

const LIMIT: Duration = Duration::from_secs(600);

/// Running pods whose pause is a function.
pub(super) struct Pods<'a>(pub(super) &'a (dyn Fn(&mut Work<'_>) -> io::Result<()> + Sync));

pub(super) const RUNNING: Pods<'_> = Pods(&run_paused);

pub(super) fn run_paused(work: &mut Work<'_>) -> io::Result<()> {
    work(Some(Instant::now() + LIMIT))
}

impl Pause for Pods<'_> {
    fn while_paused(&self, work: &mut Work<'_>) -> io::Result<Duration> {
        self.0(work).map(|()| Duration::ZERO)
    }

    fn limit(&self) -> io::Result<Option<Duration>> {
        Ok(Some(LIMIT))
    }
}

pub(super) struct Stopped;

impl Pause for Stopped {
    fn while_paused(&self, work: &mut Work<'_>) -> io::Result<Duration> {
        work(None).map(|()| Duration::ZERO)
    }
}

/// The number of bytes after which each stream ends, and of steps after which the receiver crashes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Faults {
    pub(super) requests: u64,
    pub(super) replies: u64,
    pub(super) steps: u64,
}

pub(super) const NO_FAULTS: Faults = Faults { requests: u64::MAX, replies: u64::MAX, steps: u64::MAX };

pub(super) struct Group {
    pub(super) dir: TempDir,
    pub(super) members: Vec<usize>,
}

impl Group {
    /// Creates the volumes in memory, because each round syncs their whole file system several times.
    pub(super) fn new(volumes: usize) -> Self {
        Self::new_in(Path::new("/dev/shm"), volumes)
    }

    pub(super) fn new_in(parent: &Path, volumes: usize) -> Self {
        let group = Self { dir: tempfile::tempdir_in(parent).unwrap(), members: (0..volumes).collect() };
        for volume in 0..volumes {
            fs::create_dir(group.root(volume)).unwrap();
        }
        group
    }

    pub(super) fn root(&self, volume: usize) -> PathBuf {
        self.dir.path().join(format!("root{volume}"))
    }

    pub(super) fn state(&self, volume: usize) -> PathBuf {
        self.dir.path().join(format!("state{volume}"))
    }

    pub(super) fn replica(&self, volume: usize) -> Replica {
        Replica(self.dir.path().join(format!("replica{volume}")))
    }

    pub(super) fn replicas(&self) -> Vec<Replica> {
        self.members.iter().map(|volume| self.replica(*volume)).collect()
    }

    pub(super) fn recover(&self) -> io::Result<u64> {
        recover(&self.replicas())
    }

    pub(super) fn originals(&self) -> Vec<Tree> {
        self.members.iter().map(|volume| describe(&self.root(*volume))).collect()
    }

    /// Describes the trees as they would be after a promotion, which removes one link of each file.
    pub(super) fn copies(&self) -> Vec<Tree> {
        let promoted = |replica: &Replica| {
            let mut tree = describe(&replica.tree());
            for (path, text) in &mut tree {
                let links = fs::symlink_metadata(replica.tree().join(path)).unwrap().nlink();
                *text = text.replace(&format!(" {links} links"), &format!(" {} links", links - 1));
            }
            tree
        };
        self.replicas().iter().map(promoted).collect()
    }

    /// Runs an undisturbed round, and checks its result.
    #[track_caller]
    pub(super) fn refresh(&self, number: u64) -> Sent {
        let sent = self.round(number, &RUNNING, NO_FAULTS).unwrap();
        assert_eq!(self.copies(), self.originals());
        assert_eq!(self.recover().unwrap() == number, sent.has_changed);
        sent
    }

    pub(super) fn round(&self, number: u64, pause: &dyn Pause, faults: Faults) -> io::Result<Sent> {
        let (requests_in, requests_out) = io::pipe()?;
        let (replies_in, replies_out) = io::pipe()?;
        let replicas = self.replicas();
        let receiver = std::thread::spawn(move || {
            STEPS_UNTIL_CRASH.set(faults.steps);
            receive(Ok(replicas), number, requests_in.take(faults.requests), replies_out)
        });

        let paths: Vec<_> = self.members.iter().map(|volume| (self.root(*volume), self.state(*volume))).collect();
        let originals: Vec<_> = paths.iter().map(|(root, state)| Original { root, state }).collect();
        let sent = send(&originals, pause, replies_in.take(faults.replies), requests_out, &Job::default());

        if let Err(panic) = receiver.join() {
            assert!(panic.is::<super::Crash>());
        }
        sent
    }
}
