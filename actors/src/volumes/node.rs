//! Runs the leader's tasks on this node. A task lasts only as long as the leader keeps its stream open.

mod freeze;
mod hooks;
mod host;
pub(super) mod peer_store;
mod pods;
pub(super) mod transfer;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use kubelet::context::KubeletContext;
use net_cluster::Channel;
use supervisor::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use volume_data::job::{self, Job};
use volume_plan::deletion::Order;
use volume_plan::survey::Survey;
use volume_plan::{Report, Task, VolumeRef};
use volume_tasks::Request;
use volume_tasks::disk::Disk;

use super::s3::Bridge;
use super::wire::{self, Grant, PartRef, TaskRequest};
use crate::context::Context;

/// Makes the kubelet available to tasks, and thaws any pods that a crash left frozen.
pub(crate) fn start(context: &Context, kubelet: &Arc<KubeletContext>) {
    // This is called only once.
    let _ = context.volumes.kubelet.set(Arc::downgrade(kubelet));
    freeze::thaw_leftovers(context);
}

/// Returns this node's data directory.
pub(super) fn disk(context: &Context) -> Disk {
    Disk(context.config.data_dir.clone())
}

/// Lists the volume data and the repositories on this node.
pub(super) async fn survey(context: &Context) -> Result<Survey, Error> {
    let disk = disk(context);
    Ok(spawn_blocking(move || disk.survey()).await??)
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
    let TaskRequest { task, first, others, permit, bytes_per_second } = request;

    // A survey is about no volume, so it must not take over any.
    if task == Task::Survey {
        return survey(&context)
            .await
            .map_or_else(Report::failed, |survey| Report { survey: Some(survey), ..Report::default() });
    }

    // The only deletion that a leader of release 0.2.0 sends to other nodes is the cleanup after a move.
    let is_old_cleanup = first.subject.volume.name.is_empty() && matches!(task, Task::Clean(..));
    let permit = permit.or_else(|| is_old_cleanup.then(|| Order::MoveInPreviousRelease.into()));

    let parts: Vec<PartRef> = std::iter::once(first).chain(others).collect();
    let request = Request { task, subjects: parts.iter().map(|part| part.subject.clone()).collect(), permit };
    let work = move |worker: &Worker| Ok(volume_tasks::run(worker, &request));

    Worker::spawn(context, parts, Job::new(bytes_per_second), CancellationToken::new(), work)
        .await
        .unwrap_or_else(Report::failed)
}

/// The blocking side of a task. It has its volumes to itself.
struct Worker {
    context: Arc<Context>,
    /// There is at least one, and all claims are in one namespace.
    parts: Vec<PartRef>,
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
        parts: Vec<PartRef>,
        job: Job,
        stop: CancellationToken,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _stop_on_drop = stop.clone().drop_guard();
        let _cancel_on_drop = CancelOnDrop(job.clone());

        let running = async {
            let handles: BTreeSet<&String> = parts.iter().map(|part| &part.subject.volume.handle).collect();
            let mut locks = Vec::new();
            for handle in handles {
                locks.push(context.volumes.take_over(handle, stop.clone()).await);
            }

            let bridge = Bridge { runtime: Handle::current(), stop: stop.clone() };
            let worker = Self { context, parts, job, bridge };
            let (done, result) = oneshot::channel();
            std::thread::Builder::new().name("volume-task".into()).spawn(move || {
                let result = job::run(|| work(&worker));
                drop(locks);
                // The receiver is gone if the task was stopped.
                let _ = done.send(result);
            })?;

            result.await.map_err(io::Error::other)?
        };

        let replaced = || Err(io::Error::other("a later task replaced this one"));
        stop.run_until_cancelled(running).await.unwrap_or_else(replaced)
    }

    /// Returns the first volume.
    fn volume(&self) -> &VolumeRef {
        &self.parts[0].subject.volume
    }
}
