//! Notices that the disk of a task has failed or hangs, so that the task ends and reports it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::future::try_join_all;
use node_base::handles::problems::{Problem, Problems};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout};
use volume_data::probe::Probe;

/// The name of the problem, and of its source.
const CHECK: &str = "volume disk";

/// The time between the probes of a running task, and between the checks of a probe that has not returned.
const ROUND: Duration = Duration::from_secs(5);

/// A disk hangs after this many rounds without progress. Unlike time, rounds do not pass while a machine is paused.
const ROUNDS_TO_HANG: u32 = 3;

/// How a disk has failed. The message follows the words "the disk".
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum DiskFault {
    #[error("does not respond")]
    Hung,
    #[error("has failed: {0}")]
    Failed(String),
}

/// What a task needs from a disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Need {
    /// A disk that has failed may still be readable, so only one that hangs counts.
    Reads,
    Writes,
}

/// The result of a probe, or `None` while it may still return in time.
type Verdict = Option<Result<(), DiskFault>>;

/// Probes this node's directories. Each has at most one probe running, so a hung disk collects no further threads.
#[derive(Clone, Debug)]
pub struct Disks {
    node: String,
    problems: Arc<Problems>,
    running: Arc<Mutex<BTreeMap<PathBuf, watch::Receiver<Verdict>>>>,
}

impl Disks {
    /// A fault is listed in `problems` for as long as it lasts, also after the volumes have left the disk.
    pub fn new(node: String, problems: Arc<Problems>) -> Self {
        Self { node, problems, running: Arc::default() }
    }

    /// Probes the disks of these directories, which need not exist. A disk that is known to have a fault fails at once.
    pub(super) async fn check(&self, directories: &[PathBuf], need: Need) -> Result<(), DiskFault> {
        try_join_all(directories.iter().map(|directory| self.check_one(directory, need))).await.map(drop)
    }

    /// Waits until a disk of these directories has a fault.
    pub(super) async fn wait_for_fault(&self, directories: &[PathBuf], need: Need) -> DiskFault {
        loop {
            sleep(ROUND).await;
            if let Err(fault) = self.check(directories, need).await {
                return fault;
            }
        }
    }

    async fn check_one(&self, directory: &Path, need: Need) -> Result<(), DiskFault> {
        let mut verdict =
            self.running.lock().entry(directory.to_owned()).or_insert_with(|| self.start(directory)).clone();

        // A probe ends without a verdict only if this process is stopping.
        let verdict = verdict.wait_for(Option::is_some).await.ok().and_then(|verdict| verdict.clone());
        match (verdict, need) {
            (None, _) | (Some(Err(DiskFault::Failed(_))), Need::Reads) => Ok(()),
            (Some(result), _) => result,
        }
    }

    /// Starts probing a directory until its disk works.
    fn start(&self, directory: &Path) -> watch::Receiver<Verdict> {
        let (verdict, receiver) = watch::channel(None);
        let disks = self.clone();
        let directory = directory.to_owned();

        tokio::spawn(async move {
            let publish = |new: Verdict| {
                if verdict.send_replace(new.clone()) != new {
                    disks.report();
                }
            };

            loop {
                let found = Arc::new(OnceLock::new());
                let result = spawn_probe(directory.clone(), found.clone());
                let Err(fault) = supervise(result, || found.get()?.completed_writes(), publish).await else { break };

                publish(Some(Err(fault)));
                sleep(ROUND).await;
            }

            disks.running.lock().remove(&directory);
            publish(Some(Ok(())));
        });

        receiver
    }

    /// Lists the first fault. The directories are usually all on one disk.
    fn report(&self) {
        let node = &self.node;
        let running = self.running.lock();

        let problem = running.iter().find_map(|(directory, verdict)| {
            let fault = verdict.borrow().clone()?.err()?;
            let fix = format!("look for I/O errors in `dmesg` on {node}, and repair or replace the disk");
            Some(Problem::fail(CHECK, format!("the disk of {} {fault}", directory.display()), fix))
        });

        // This runs after every probe, and setting the problems wakes their readers.
        if problem.is_some() || !self.problems.of(CHECK).is_empty() {
            self.problems.set(CHECK, problem);
        }
    }
}

/// Runs a probe on a thread of its own, because the runtime would wait for a blocking task before the process exits.
fn spawn_probe(directory: PathBuf, found: Arc<OnceLock<Probe>>) -> oneshot::Receiver<io::Result<()>> {
    let (done, result) = oneshot::channel();

    // Without a thread the channel closes, which says nothing against the disk.
    let _ = std::thread::Builder::new().name("disk-probe".into()).spawn(move || {
        let _ = done.send(Probe::of(&directory).and_then(|probe| found.get_or_init(|| probe).run()));
    });

    result
}

/// Waits for a probe's result. Until then, it publishes whether the disk hangs. A device that still completes writes is
/// only slow.
async fn supervise(
    mut result: oneshot::Receiver<io::Result<()>>,
    completed_writes: impl Fn() -> Option<u64>,
    publish: impl Fn(Verdict),
) -> Result<(), DiskFault> {
    let mut previous = None;
    let mut stalled_rounds = 0;

    loop {
        if let Ok(result) = timeout(ROUND, &mut result).await {
            return result.unwrap_or(Ok(())).map_err(|error| DiskFault::Failed(error.to_string()));
        }

        let writes = completed_writes();
        let has_progressed = previous.is_some() && writes != previous;
        stalled_rounds = if has_progressed { 0 } else { stalled_rounds + 1 };
        previous = writes;

        publish((stalled_rounds >= ROUNDS_TO_HANG).then_some(Err(DiskFault::Hung)));
    }
}

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn disk_hangs_only_if_its_device_completes_no_writes() {
        // The writes that the device completes in each round, if there is a device.
        for (writes_per_round, hangs) in [(None, true), (Some(0), true), (Some(1), false)] {
            let (done, result) = oneshot::channel();
            let (verdict, published) = watch::channel(None);
            let writes = AtomicU64::new(0);
            let completed_writes = || writes_per_round.map(|count| writes.fetch_add(count, Ordering::Relaxed));
            let mut supervising = Box::pin(supervise(result, completed_writes, |new| drop(verdict.send_replace(new))));

            timeout(Duration::from_secs(14), &mut supervising).await.unwrap_err();
            assert_eq!(*published.borrow(), None);

            timeout(Duration::from_secs(2), &mut supervising).await.unwrap_err();
            assert_eq!(*published.borrow(), hangs.then_some(Err(DiskFault::Hung)), "{writes_per_round:?}");

            done.send(Ok(())).unwrap();
            assert_eq!(supervising.await, Ok(()));
        }
    }

    #[tokio::test]
    async fn fault_is_listed_until_the_disk_works_again_as_root() {
        let dir = tempfile::tempdir().unwrap();
        let run = |script: &str| {
            assert!(
                Command::new("sh").args(["-ec", script, "sh"]).arg(dir.path()).status().unwrap().success(),
                "{script}"
            );
        };
        let disks = Disks::new("a".into(), Arc::default());

        run("mount -t tmpfs -o ro tmpfs $1");
        let result = disks.check(&[dir.path().to_owned()], Need::Writes).await;
        let for_reads = disks.check(&[dir.path().to_owned()], Need::Reads).await;
        run("umount $1");
        assert_eq!(for_reads, Ok(()));
        assert!(matches!(result, Err(DiskFault::Failed(_))), "{result:?}");
        assert!(disks.problems.of(CHECK)[0].message.contains("Read-only"));

        let mut verdict = disks.running.lock()[dir.path()].clone();
        verdict.wait_for(|verdict| *verdict == Some(Ok(()))).await.unwrap();
        assert_eq!(disks.problems.of(CHECK), []);
    }

    #[tokio::test]
    async fn working_disk_passes_and_leaves_no_probe() {
        let dir = tempfile::tempdir().unwrap();
        let disks = Disks::new("a".into(), Arc::default());

        assert_eq!(disks.check(&[dir.path().to_owned(), dir.path().join("not/yet")], Need::Writes).await, Ok(()));
        assert!(disks.running.lock().is_empty());
    }
}
