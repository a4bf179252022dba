//! Runs the leader's tasks on this node. A task lasts only as long as the leader keeps its stream open.

mod backup;
mod freeze;
mod hooks;
pub(super) mod peer_store;
mod pods;
pub(super) mod transfer;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use kubelet::context::{KubeletContext, KubeletPaths};
use kubelet_core::volume::is_plain;
use net_cluster::Channel;
use supervisor::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;
use volume_data::job::{self, Job};
use volume_data::volume_dir::VolumeDir;
use volume_plan::{CleanupKind, Report, Task, Usage};

use super::s3::Bridge;
use super::wire::{self, Grant, TaskRequest, VolumeRef};
use crate::context::Context;

/// Makes the kubelet available to tasks, and thaws any pods that a crash left frozen.
pub(crate) fn start(context: &Context, kubelet: &Arc<KubeletContext>) {
    // This is called only once.
    let _ = context.volumes.kubelet.set(Arc::downgrade(kubelet));
    freeze::thaw_leftovers(context);
}

/// Returns the directory of this node's volumes.
pub(super) fn volumes_dir(context: &Context) -> PathBuf {
    KubeletPaths::within(&context.config.data_dir, &context.config.pod_logs).volumes
}

/// Handles a voter's task.
pub(super) async fn serve_task(context: Arc<Context>, mut channel: Channel) -> Result<(), Error> {
    let request = wire::receive(&mut channel).await?;
    let report = tokio::select! {
        report = run(context, request) => report,
        _ = channel.receive() => return Ok(()),
    };
    wire::send(&mut channel, &report).await?;
    Ok(channel.finish().await?)
}

/// Handles a voter's grant.
pub(super) async fn serve_grant(context: &Context, mut channel: Channel) -> Result<(), Error> {
    let Grant { member, access } = wire::receive(&mut channel).await?;
    peer_store::prepare(context, &access).await?;
    let _granted = context.volumes.grant(member, access);
    wire::send(&mut channel, &()).await?;
    channel.receive().await?;
    Ok(())
}

/// Runs a task. Dropping the future stops it.
pub(super) async fn run(context: Arc<Context>, request: TaskRequest) -> Report {
    let (volume, job) = (request.volume.clone(), Job::new(request.bytes_per_second));
    let work = move |worker: &Worker| {
        let mut report = Report::default();
        report.error = worker.execute(&request, &mut report).err().map(|error| format!("{:.900}", error.to_string()));
        Ok(report)
    };
    let result = Worker::spawn(context, volume, job, CancellationToken::new(), work).await;
    result.unwrap_or_else(|error| Report { error: Some(error.to_string()), ..Report::default() })
}

/// The blocking side of a task. It has the volume to itself.
struct Worker {
    context: Arc<Context>,
    volume: VolumeRef,
    job: Job,
    bridge: Bridge,
}

/// Cancels a job on drop.
struct CancelOnDrop(Job);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl Worker {
    /// Runs `work` on its own thread, so that a slow disk delays neither the runtime nor a shutdown.
    async fn spawn<T: Send + 'static>(
        context: Arc<Context>,
        volume: VolumeRef,
        job: Job,
        stop: CancellationToken,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _guards = (stop.clone().drop_guard(), CancelOnDrop(job.clone()));
        let running = async {
            let lock = context.volumes.take_over(&volume.handle, stop.clone()).await;
            let worker =
                Self { context, volume, job, bridge: Bridge { runtime: Handle::current(), stop: stop.clone() } };
            let (done, result) = oneshot::channel();
            std::thread::Builder::new().name("volume-task".into()).spawn(move || {
                let result = job::run(|| work(&worker));
                drop(lock);
                // The receiver is gone if the task was stopped.
                let _ = done.send(result);
            })?;
            result.await.map_err(io::Error::other)?
        };
        stop.run_until_cancelled(running)
            .await
            .unwrap_or_else(|| Err(io::Error::other("a later task replaced this one")))
    }

    fn dir(&self) -> io::Result<VolumeDir> {
        let handle = &self.volume.handle;
        let invalid = || io::Error::other(format!("{handle:?} is not the name of a volume"));
        is_plain(handle).then(|| VolumeDir::new(&volumes_dir(&self.context), handle)).ok_or_else(invalid)
    }

    fn execute(&self, request: &TaskRequest, report: &mut Report) -> io::Result<()> {
        let mut set_aside = Vec::new();
        match &request.task {
            Task::Backup { pin, .. } => self.back_up(request, pin.as_ref(), report)?,
            Task::Verify { is_full, .. } => self.verify(request, *is_full, report)?,
            Task::Destroy(_) => self.store(request)?.0.destroy()?,
            Task::Restore(operation, origin) => self.restore(request, *operation, &origin.id, report)?,
            Task::Measure => report.usage = Some(self.measure()?),
            Task::Send { operation, is_last, .. } => {
                self.send(request.peer.ok_or(io::ErrorKind::InvalidInput)?, *operation, *is_last)?
            }
            Task::Install(operation) => set_aside = self.install(*operation)?,
            Task::Clean(operation, kind) => set_aside = self.clean(*operation, *kind)?,
        }
        report.set_aside = set_aside.iter().map(|path| path.display().to_string()).collect();
        Ok(())
    }

    fn measure(&self) -> io::Result<Usage> {
        let (dir, capacity) = (self.dir()?, self.volume.capacity);
        let usage = Usage { capacity, is_missing: !dir.exists(), ..Usage::default() };
        if usage.is_missing {
            return Ok(usage);
        }
        Ok(match self.volume.is_limited.then(|| project_quota::limit(&dir.live(), capacity)).transpose()?.flatten() {
            Some(bytes) => Usage { bytes, is_enforced: true, ..usage },
            None => Usage { bytes: volume_data::disk_usage(&dir.live(), &self.job)?, ..usage },
        })
    }

    fn install(&self, operation: u64) -> io::Result<Vec<PathBuf>> {
        let dir = self.dir()?;
        if !dir.is_finished(operation)? {
            self.wait_until_unused()?;
        }
        dir.install(operation)
    }

    fn clean(&self, operation: u64, kind: CleanupKind) -> io::Result<Vec<PathBuf>> {
        let dir = self.dir()?;
        match kind {
            CleanupKind::Reattach => dir.reattach(operation),
            CleanupKind::Discard => dir.finish(operation).map(|()| Vec::new()),
            CleanupKind::Moved | CleanupKind::SetAside => {
                // Renaming a directory does not harm a pod that still uses it, and keeps its containers from restarting.
                dir.retire(operation, kind == CleanupKind::Moved)
            }
        }
    }
}
