//! Runs the leader's tasks on this node. A task lasts only as long as the leader keeps its stream open.

mod disks;
mod freeze;
mod hooks;
mod host;
mod kubelet_handles;
pub(super) mod peer_store;
mod pods;
pub(super) mod transfer;

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use cluster_backup::s3::Bridge;
use futures::future::BoxFuture;
use net_cluster::Endpoint;
use net_cluster::rpc::Handlers;
use node_base::handles::local_volumes::{Access, LocalVolumes};
use node_base::handles::{ClusterKey, LocalNode, Store};
use supervisor::Error;
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, Span};
use volume::Request;
use volume::disk::Disk;
use volume_core::survey::Survey;
use volume_core::{Lane, Report, Task, VolumeRef};
use volume_data::job::{self, Job};

pub use self::disks::Disks;
use self::disks::{DiskFault, Need};
pub use self::freeze::thaw_leftovers;
pub use self::kubelet_handles::KubeletHandles;
use super::lease::Leases;
use super::span;
use super::wire::{GRANT, Grant, PartRef, TaskRequest, VOLUME_TASK};

/// Returns this node's data directory.
pub(crate) fn disk(node: &LocalNode) -> Disk {
    Disk(node.config.data_dir.clone())
}

/// Lists the volume data and the repositories on this node.
pub(crate) async fn survey(node: &LocalNode) -> Result<Survey, Error> {
    let disk = disk(node);
    let span = Span::current();
    Ok(spawn_blocking(move || span.in_scope(|| disk.survey())).await??)
}

/// Runs tasks on this node's disk.
#[derive(Clone)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct TaskRunner {
    pub node: LocalNode,
    pub endpoint: Endpoint,
    pub volumes: Arc<LocalVolumes>,
    pub leases: Leases,
    pub disks: Disks,
    /// `None` if this node runs no pods.
    pub kubelet: Option<KubeletHandles>,

    // These are only for backups of the cluster's state.
    pub store: Store,
    pub cluster_key: ClusterKey,
}

impl TaskRunner {
    /// Starts serving the leader's tasks and grants, and the members that have a grant.
    pub fn register(&self, handlers: &Handlers) {
        handlers.stream(VOLUME_TASK, self.clone(), |runner, _, mut sender, receiver| async move {
            let (request, mut hold) = receiver.receive().await?;

            tokio::select! {
                report = runner.run(request) => Ok(sender.send(&report).await?),
                () = hold.closed() => Ok(()),
            }
        });

        handlers.stream(GRANT, self.clone(), |runner, _, sender, receiver| async move {
            let (grant, mut hold) = receiver.receive().await?;
            let granted = runner.grant(grant).await;
            let _open = sender.send(&granted.as_ref().err().map(ToString::to_string)).await?;

            tokio::select! {
                () = hold.closed() => {}
                () = granted.unwrap_or_else(|_| Box::pin(std::future::pending())) => {}
            }
            Ok(())
        });

        handlers.stream(peer_store::BACKUP_STORE, self.clone(), peer_store::serve);
        handlers.stream(transfer::RECEIVE_VOLUME, self.clone(), transfer::serve);
    }

    /// Gives a member access to this node's disk until the returned future is dropped. The future ends if the disk fails.
    pub(super) async fn grant(&self, grant: Grant) -> Result<BoxFuture<'static, ()>, Error> {
        let disk = disk(&self.node);
        let directories = match &grant.access {
            Access::Repository { path, .. } => vec![disk.repository(path)?.0],
            Access::Volume { handle, .. } => vec![disk.volume(handle)?.work()],
            Access::Replicas(volumes) => {
                volumes.iter().map(|volume| Ok(disk.volume(&volume.handle)?.work())).collect::<io::Result<_>>()?
            }
        };
        let need = if matches!(grant.access, Access::Repository { is_writable: false, .. }) {
            Need::Reads
        } else {
            Need::Writes
        };
        self.disks
            .check(&directories, need)
            .await
            .map_err(|fault| format!("the disk of node {} {fault}", self.node.name))?;

        self.apply_eviction_thresholds().await?;
        let share = peer_store::prepare(&self.node, &grant).await?;
        let access = self.volumes.grant(grant.member, grant.access, share);

        let disks = self.disks.clone();
        Ok(Box::pin(async move {
            disks.wait_for_fault(&directories, need).await;
            drop(access);
        }))
    }

    /// Must precede every task and grant, which are the two ways in which a copy reaches this node's disk.
    async fn apply_eviction_thresholds(&self) -> Result<(), Error> {
        let Some(kubelet) = &self.kubelet else { return Ok(()) };
        Ok(kubelet.apply_eviction_thresholds().await?)
    }

    /// Runs a task. Dropping the future stops it.
    pub(super) async fn run(&self, request: TaskRequest) -> Report {
        let span = span::of_task(&request.task, &request.first.subject.volume);
        self.run_while_disk_works(request).instrument(span).await.unwrap_or_else(|fault| Report {
            disk_fault: Some(fault.to_string()),
            ..Report::failed(format_args!("the disk of node {} {fault}", self.node.name))
        })
    }

    async fn run_while_disk_works(&self, request: TaskRequest) -> Result<Report, DiskFault> {
        let directories = self.directories_of(&request);
        // A disk that has turned read-only may allow one last backup.
        let need = if matches!(request.task, Task::Backup { .. }) { Need::Reads } else { Need::Writes };
        self.disks.check(&directories, need).await?;

        let report = tokio::select! {
            report = self.try_run(request) => report.unwrap_or_else(Report::failed),
            fault = self.disks.wait_for_fault(&directories, need) => return Err(fault),
        };

        if report.error.is_some() {
            self.disks.check(&directories, Need::Writes).await?;
        }
        Ok(report)
    }

    /// Returns the directories of the volumes that a task uses on this node.
    fn directories_of(&self, request: &TaskRequest) -> Vec<PathBuf> {
        // A fence must work without the volume's disk, and the other tasks use only repositories.
        let needs_no_volume = matches!(
            request.task,
            Task::AcceptLease(_)
                | Task::Survey
                | Task::Verify { .. }
                | Task::List
                | Task::Forget(_)
                | Task::HandOver
                | Task::Destroy(_)
        );
        if needs_no_volume {
            return Vec::new();
        }

        // The cluster's state has no handle, and so no directory.
        let disk = disk(&self.node);
        let parts = std::iter::once(&request.first).chain(&request.others);
        parts.filter_map(|part| disk.volume(&part.subject.volume.handle).ok()).map(|dir| dir.live()).collect()
    }

    async fn try_run(&self, request: TaskRequest) -> Result<Report, Error> {
        let TaskRequest { task, first, others, permit, bytes_per_second } = request;

        // A survey is about no volume, so it must not take over any.
        if task == Task::Survey {
            return Ok(Report { survey: Some(survey(&self.node).await?), ..Report::default() });
        }

        self.apply_eviction_thresholds().await?;

        let parts: Vec<PartRef> = std::iter::once(first).chain(others).collect();
        let lanes = lanes_of(&task);
        let request = Request { task, subjects: parts.iter().map(|part| part.subject.clone()).collect(), permit };
        let work = move |worker: &Worker| Ok(volume::run(worker, &request));

        Ok(Worker::spawn(self.clone(), parts, lanes, Job::new(bytes_per_second), CancellationToken::new(), work)
            .await?)
    }
}

/// Returns the lanes of its volumes that a task takes over.
fn lanes_of(task: &Task) -> &'static [Lane] {
    match task {
        Task::AcceptLease(_) | Task::StopWitnessing { .. } => &[Lane::Fence],
        Task::Replicate { last_of: None, .. } => &[Lane::Replica],
        // These leave the directories where they are.
        Task::Backup { .. }
        | Task::Verify { .. }
        | Task::List
        | Task::Forget(_)
        | Task::HandOver
        | Task::Destroy(_)
        | Task::Measure
        | Task::Send { is_last: false, .. }
        | Task::Restore(..) => &[Lane::Main],
        _ => &[Lane::Main, Lane::Replica],
    }
}

fn lock_name(handle: &str, lane: Lane) -> String {
    // The deletion of a volume locks the bare handle.
    if lane == Lane::Main { handle.to_owned() } else { format!("{handle}/{lane:?}") }
}

/// The blocking side of a task. It has some lanes of its volumes to itself.
struct Worker {
    runner: TaskRunner,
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
        runner: TaskRunner,
        parts: Vec<PartRef>,
        lanes: &[Lane],
        job: Job,
        stop: CancellationToken,
        work: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let _stop_on_drop = stop.clone().drop_guard();
        let _cancel_on_drop = CancelOnDrop(job.clone());

        let running = async {
            // Sorted, so that all tasks take their locks in the same order.
            let handles: BTreeSet<&String> = parts.iter().map(|part| &part.subject.volume.handle).collect();
            let mut locks = Vec::new();
            for handle in handles {
                for lane in lanes {
                    locks.push(runner.volumes.take_over(&lock_name(handle, *lane), stop.clone()).await);
                }
            }

            let bridge = Bridge { runtime: Handle::current(), stop: stop.clone() };
            let worker = Self { runner, parts, job, bridge };
            let span = Span::current();
            let (done, result) = oneshot::channel();
            std::thread::Builder::new().name("volume-task".into()).spawn(move || {
                // The job has a thread of its own, so the span must be entered inside it.
                let result = job::run(|| span.in_scope(|| work(&worker)));
                drop(locks);
                // The receiver is gone if the task was stopped.
                let _ = done.send(result);
            })?;

            result.await.map_err(io::Error::other)?
        };

        let replaced = || Err(io::Error::other(Report::REPLACED));
        stop.run_until_cancelled(running).await.unwrap_or_else(replaced)
    }

    /// Returns the first volume.
    fn volume(&self) -> &VolumeRef {
        &self.parts[0].subject.volume
    }
}
