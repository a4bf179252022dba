//! Copies volumes. An agent in each cluster does the work, and this process relays the bytes between the two.

pub(crate) mod agent;
mod agent_pod;
mod binary;
mod exec;
pub(crate) mod mounts;

use std::cell::Cell;
use std::time::Duration;

use futures::{StreamExt, TryStreamExt, stream};
use import_core::VolumeCopy;
use indicatif::HumanBytes;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use self::agent::Task;
use self::agent_pod::{Mount, Side};
use self::exec::{Input, Output};
use crate::cluster::{collection_in, core, is_own, path};
use crate::journal::Journal;
use crate::session::Session;
use crate::workloads::ownership::claims;
use crate::{Error, pods};

/// Hides the latency of starting agents, without making a disk seek between many files.
const CONCURRENT_VOLUMES: usize = 4;

/// The most passes that try to catch up with the source's writes before it is stopped.
const CATCH_UP_PASSES_MAX: usize = 3;

/// After a pass this short, another would not shorten the downtime noticeably.
const SHORT_PASS: Duration = Duration::from_secs(10);

/// Nothing is sent while an agent reads a huge file. Runtimes close an idle stream after this long in any case.
const STALL_LIMIT: Duration = Duration::from_secs(4 * 3600);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// A volume that is mounted in the source.
pub(crate) struct SourceVolume {
    pub(crate) plan: VolumeCopy,
    pub(crate) used_bytes: u64,
    mount: Mount,
}

/// Mounts the source's volumes read-only, and measures them.
pub(crate) async fn open_source(session: &Session, volumes: &[VolumeCopy]) -> Result<Vec<SourceVolume>, Error> {
    let mounts = mounts::mount_all(session, Side::Source, volumes).await?;

    let mut opened = Vec::new();
    for (plan, mount) in volumes.iter().zip(mounts) {
        let used_bytes = mount.run(Task::Measure).await.map_err(|cause| volume_error(plan, cause))?;
        opened.push(SourceVolume { plan: plan.clone(), used_bytes, mount });
    }

    Ok(opened)
}

/// The volumes of an import, mounted in both clusters.
pub(crate) struct Copier<'a> {
    session: &'a Session,
    pairs: Vec<VolumePair>,
}

struct VolumePair {
    source: SourceVolume,
    target: Mount,
    /// The bytes that the agents have exchanged in the current activity.
    relayed_bytes: Cell<u64>,
}

impl<'a> Copier<'a> {
    /// Mounts the claims in Mesh, and finds out what earlier runs have copied.
    pub(crate) async fn open(
        session: &'a Session,
        journal: &Journal<'_>,
        sources: Vec<SourceVolume>,
    ) -> Result<Self, Error> {
        let plans: Vec<VolumeCopy> = sources.iter().map(|source| source.plan.clone()).collect();
        let targets = mounts::mount_all(session, Side::Target, &plans).await?;

        // A run that takes over from here on finds these pods, and deletes them before it starts any workload.
        journal.save().await?;

        let pair = |(source, target)| VolumePair { source, target, relayed_bytes: Cell::new(0) };
        let copier = Self { session, pairs: sources.into_iter().zip(targets).map(pair).collect() };
        copier.for_each("Checking for data from an earlier run", async |pair| pair.compare().await.map(drop)).await?;
        Ok(copier)
    }

    /// Copies everything while the source runs. Reading it back now leaves only the changes for the downtime.
    pub(crate) async fn copy_ahead(&self) -> Result<(), Error> {
        let total = HumanBytes(self.pairs.iter().map(|pair| pair.source.used_bytes).sum());
        let send = async |pair: &VolumePair| pair.send(false).await;
        self.for_each(&format!("Copying {total} while the source runs"), send).await?;
        self.for_each("Reading the copies back", async |pair| pair.compare().await.map(drop)).await
    }

    /// Copies what has changed since the previous pass, while the source runs.
    pub(crate) async fn catch_up(&self) -> Result<(), Error> {
        for _ in 0..CATCH_UP_PASSES_MAX {
            let started = Instant::now();
            let pass = async |pair: &VolumePair| {
                pair.send(false).await?;
                pair.compare().await.map(drop)
            };
            self.for_each("Copying recent changes", pass).await?;

            if started.elapsed() < SHORT_PASS {
                break;
            }
        }

        Ok(())
    }

    /// Makes the copies exact, and verifies them. The source's workloads must have stopped.
    pub(crate) async fn finish(&self) -> Result<(), Error> {
        let pass = async |pair: &VolumePair| {
            pair.send(true).await?;
            pair.compare().await?.map_or(Ok(()), |path| Err(Error::CopyDiffers(path)))
        };
        self.for_each("Copying the rest and verifying", pass).await
    }

    /// Runs `work` on all volumes, a few at a time, and shows the progress as `activity`. Stops at the first failure.
    async fn for_each(
        &self,
        activity: &str,
        work: impl AsyncFn(&VolumePair) -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.pairs.is_empty() {
            return Ok(());
        }

        let started = Instant::now();
        let done = Cell::new(0);
        let tasks = stream::iter(&self.pairs).map(async |pair| {
            let plan = &pair.source.plan;
            self.require_unused(plan).await?;
            work(pair).await.map_err(|cause| volume_error(plan, cause))?;
            done.set(done.get() + 1);
            Ok(())
        });

        let status = || {
            let volumes = format!("{} of {} volumes", done.get(), self.pairs.len());
            format!(
                "{activity}: {volumes}, {} sent, {} s",
                HumanBytes(self.relayed_bytes()),
                started.elapsed().as_secs()
            )
        };
        tokio::select! {
            result = tasks.buffer_unordered(CONCURRENT_VOLUMES).try_collect::<()>() => result,
            error = self.show_progress(&status) => Err(error),
        }?;

        self.session.say(status());
        for pair in &self.pairs {
            pair.relayed_bytes.set(0);
        }

        Ok(())
    }

    /// Shows the status, and returns only if the agents stall.
    async fn show_progress(&self, status: &impl Fn() -> String) -> Error {
        let mut last_change = Instant::now();
        while last_change.elapsed() < STALL_LIMIT {
            let before = self.relayed_bytes();
            sleep(PROGRESS_INTERVAL).await;
            if self.relayed_bytes() != before {
                last_change = Instant::now();
            }

            self.session.console.progress(&status());
        }

        Error::TimedOut { limit: STALL_LIMIT, waiting_for: status() }
    }

    fn relayed_bytes(&self) -> u64 {
        self.pairs.iter().map(|pair| pair.relayed_bytes.get()).sum()
    }

    /// A pass removes whatever the source lacks, so it must not reach another volume or the data of a running pod.
    async fn require_unused(&self, volume: &VolumeCopy) -> Result<(), Error> {
        let target = &self.session.target;
        let claim = core("PersistentVolumeClaim", &volume.namespace, &volume.claim);
        if target.get(&path(&claim)).await?["spec"]["volumeName"] != volume.volume.as_str() {
            return Err(Error::ClaimInUse(format!("{claim} is bound to another volume")));
        }

        for pod in target.list(&collection_in(&volume.namespace, "v1", "pods"), "").await? {
            if !is_own(&pod) && !pods::has_finished(&pod) && claims(&pod).any(|name| name == volume.claim) {
                return Err(Error::ClaimInUse(format!("the pod {} uses {claim}", api::meta::name(&pod))));
            }
        }

        Ok(())
    }
}

impl VolumePair {
    async fn send(&self, is_last: bool) -> Result<(), Error> {
        self.connect(Task::Send { is_last }, Task::Receive).await
    }

    /// Returns a path that differs. The next pass sends only the entries that differ.
    async fn compare(&self) -> Result<Option<String>, Error> {
        self.connect(Task::Compare, Task::Describe).await
    }

    /// Runs an agent on each side until both have succeeded, and returns the result of the source's.
    async fn connect<T: DeserializeOwned>(&self, in_source: Task, in_target: Task) -> Result<T, Error> {
        let (mut source, mut target) =
            tokio::try_join!(self.source.mount.start(in_source), self.target.start(in_target))?;

        let forward = self.relay(&mut source.output, &mut target.input);
        let backward = self.relay(&mut target.output, &mut source.input);
        tokio::try_join!(forward, backward)?;

        serde_json::from_slice(&source.output.stderr).map_err(Error::Json)
    }

    async fn relay(&self, from: &mut Output, to: &mut Input) -> Result<(), Error> {
        while let Some(bytes) = from.next().await? {
            to.write(&bytes).await;
            self.relayed_bytes.set(self.relayed_bytes.get() + bytes.len() as u64);
        }

        Ok(())
    }
}

fn volume_error(volume: &VolumeCopy, cause: Error) -> Error {
    Error::Volume { claim: format!("{}/{}", volume.namespace, volume.claim), cause: cause.into() }
}
