//! Runs one task.

use std::path::PathBuf;
use std::{io, slice};

use tracing::{debug, warn_span};
use volume_core::deletion::Permit;
use volume_core::survey::Kind;
use volume_core::{CleanupKind, Report, Subject, Task, Usage, VolumeRef};
use volume_data::remove::{find_mount, remove};
use volume_data::replica::ReceiverError;
use volume_data::repository::{self, Coverage};
use volume_data::transfer::Pass;
use volume_data::volume_dir::VolumeDir;
use volume_data::{Mismatch, store};

use crate::detach::detach;
use crate::erase::{Data, erase};
use crate::host::Host;
use crate::{backup, disk, identity, replica, tags};

// The planner schedules the slices, and cannot depend on the crate that reads them.
const _: () = assert!(volume_core::SLICES == repository::SLICES);

/// Maximum passes of a move while the pods run. A volume that changes faster than it is copied never catches up.
const PASSES_MAX: usize = 5;

/// Once a pass sends less than this many bytes, the pods can stop.
const CAUGHT_UP_BYTES: u64 = 32 << 20;

/// Maximum characters of an error, which is stored in the record and in an Event.
const ERROR_CHARS_MAX: usize = 900;

/// A task as its node gets it.
#[derive(Clone, Debug)]
pub struct Request {
    /// What to do.
    pub task: Task,
    /// The volumes. There is at least one.
    pub subjects: Vec<Subject>,
    /// Required if the task deletes data.
    pub permit: Option<Permit>,
}

/// Runs a task. The caller ensures that no other task of its lane uses its volumes.
#[must_use]
pub fn run(host: &dyn Host, request: &Request) -> Report {
    let runner = Runner { host, request, volume: &request.subjects[0].volume };
    let _span = warn_span!("volume_task", volume = runner.volume.name).entered();

    let mut report = Report::default();
    if let Err(error) = runner.execute(&mut report) {
        report.is_damaged = repository::is_damage(&error);
        report.is_disk_full = matches!(request.task, Task::Restore(..))
            && matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        report.is_receiver_at_fault = ReceiverError::is_cause_of(&error);
        report.error = Some(error.to_string().chars().take(ERROR_CHARS_MAX).collect());
    }

    report
}

struct Runner<'a> {
    host: &'a dyn Host,
    request: &'a Request,
    volume: &'a VolumeRef,
}

impl Runner<'_> {
    fn execute(&self, report: &mut Report) -> io::Result<()> {
        let Self { host, request, volume } = *self;
        let mut set_aside = Vec::new();

        match &request.task {
            Task::Backup { pin, .. } => backup::back_up(host, &request.subjects, pin.as_ref(), report)?,
            Task::Verify { is_full, slices, is_read_only, .. } => {
                backup::list(host, 1, report)?;
                host.verify(if *is_full { Coverage::All } else { Coverage::Sample })?;
                if !is_full && !slices.is_empty() {
                    host.verify(Coverage::Slices(slices.clone()))?;
                }
                if !is_read_only {
                    host.prune(!request.subjects[0].backup.is_failing)?;
                }
            }
            Task::List => backup::list(host, 1, report)?,
            Task::HandOver => {
                store::merge(&*host.store(0)?, &*host.store(1)?, host.job())?;
                backup::list(host, 2, report)?;
            }
            Task::Forget(ids) => erase(Data::Backups(&*host.store(0)?, ids), self.permit()?)?,
            Task::Destroy(_) => erase(Data::Repository(&*host.store(0)?), self.permit()?)?,
            Task::Measure => report.usage = Some(self.measure(report)?),
            Task::Survey => report.survey = Some(host.disk().survey()?),
            Task::Send { operation, is_last, .. } => self.send(*operation, *is_last)?,
            Task::Restore(operation, origin) => self.restore(*operation, &origin.id, report)?,
            Task::Install(operation) => {
                set_aside = self.unused_dir(*operation)?.install(*operation, volume.revision)?
            }
            Task::InstallDump(operation, name) => self.install_dump(*operation, name)?,
            Task::Adopt(operation, path) => set_aside = self.adopt(*operation, path)?,
            Task::Clean(operation, kind) => set_aside = self.clean(*operation, *kind)?,
            Task::AcceptLease(terms) => host.accept_lease(terms)?,
            Task::StopWitnessing { .. } => self.stop_witnessing()?,
            Task::Replicate { last_of, .. } => replica::refresh(host, &request.subjects, *last_of, report)?,
            Task::Promote(operation) => set_aside = replica::promote(host, &request.subjects, *operation, report)?,
            Task::RemoveReplica => {
                set_aside.extend(replica::remove(&self.dir()?, volume.revision, request.permit.as_ref())?)
            }
        }

        if matches!(request.task, Task::Install(_) | Task::InstallDump(..) | Task::Adopt(..)) {
            identity::report_installed(&self.dir()?, volume, report)?;
        }

        report.set_aside = set_aside.iter().map(|path| path.display().to_string()).collect();
        Ok(())
    }

    fn permit(&self) -> io::Result<&Permit> {
        self.request.permit.as_ref().ok_or_else(|| io::Error::other("the leader gave no permit for this deletion"))
    }

    fn dir(&self) -> io::Result<VolumeDir> {
        self.host.disk().volume(&self.volume.handle)
    }

    fn stop_witnessing(&self) -> io::Result<()> {
        // No pledge is made once the replica is closed, so the check comes second.
        self.dir()?.close_replica(self.volume.revision)?;

        if self.host.has_pledged()? {
            return Err(io::Error::other("the pods may be running without a lease, because mesh was stopped"));
        }
        Ok(())
    }

    /// Waits for the volume's containers to exit, unless they started after this operation had finished.
    fn unused_dir(&self, operation: u64) -> io::Result<VolumeDir> {
        let dir = self.dir()?;
        if !dir.is_finished(operation)? {
            self.host.wait_until_unused()?;
        }
        Ok(dir)
    }

    /// Measures the volume's directory and applies its quota. It also gives the directory its first generation, and
    /// notes its claim.
    fn measure(&self, report: &mut Report) -> io::Result<Usage> {
        let VolumeRef { capacity, namespace, claim, is_limited, .. } = self.volume;
        let mut usage = Usage { capacity: *capacity, ..Usage::default() };

        let dir = match identity::checked(self.host, self.volume) {
            Err(error) if Mismatch::is_cause_of(&error) => {
                return Ok(Usage { is_missing: true, is_mismatched: true, ..usage });
            }
            dir => dir?,
        };
        if !dir.live().is_dir() {
            return Ok(Usage { is_missing: !dir.exists(), ..usage });
        }

        if self.volume.needs_generation {
            identity::advance(self.host, self.volume, report);
        }
        if !self.volume.has_failover {
            remove(&dir.replicated())?;
        }

        // A backup does include a disk that is mounted as the whole volume.
        usage.has_mount = find_mount(&dir.live())?.is_some_and(|mount| !mount.ends_with(dir.handle()));

        // A full disk must still be measured.
        if let Err(error) = dir.note_claim(&format!("{namespace}/{claim}")) {
            debug!(%error, "failed to store the name of the claim");
        }

        if *is_limited && let Some(bytes) = project_quota::limit(&dir.live(), *capacity)? {
            return Ok(Usage { bytes, is_enforced: true, ..usage });
        }
        Ok(Usage { bytes: volume_data::disk_usage(&dir.live(), self.host.job())?, ..usage })
    }

    /// Copies the volume to another node in passes until little is left. With `is_last`, it detaches the volume and
    /// makes one exact pass.
    fn send(&self, operation: u64, is_last: bool) -> io::Result<()> {
        let dir = identity::movable(self.host, self.volume)?;
        // This first call only checks the operation, and creates the directory of a volume that no pod has used.
        dir.to_send(operation, !self.volume.is_initialized)?;

        if is_last {
            detach(self.host, &self.request.subjects[0], slice::from_ref(&dir), operation)?;
        }

        let (root, manifest) = dir.to_send(operation, false)?;
        for _ in 0..PASSES_MAX {
            let sent = self.host.send(operation, Pass { root: &root, manifest: &manifest, is_last })?;
            if is_last || sent < CAUGHT_UP_BYTES {
                break;
            }
        }

        Ok(())
    }

    fn restore(&self, operation: u64, id: &str, report: &mut Report) -> io::Result<()> {
        let backups = tags::decode(&self.host.snapshots(0)?);
        let backup = backups.into_iter().rfind(|backup| backup.id.starts_with(id));
        let backup = backup.ok_or_else(|| io::Error::other(format!("the repository has no backup {id:.8}")))?;

        let dir = self.dir()?;
        self.host.restore(&backup.id, &dir.incoming(operation, self.volume.is_limited)?)?;
        dir.mark_complete(operation)?;

        report.restored = Some(backup);
        report.is_volume_empty = disk::is_empty(&dir.live())?;
        Ok(())
    }

    fn install_dump(&self, operation: u64, name: &str) -> io::Result<()> {
        disk::check_name(name)?;
        // The dump is added to the directory that is there.
        identity::checked(self.host, self.volume)?;

        let VolumeRef { revision, is_limited, .. } = *self.volume;
        self.unused_dir(operation)?.install_beside(operation, revision, name, is_limited, self.host.job())
    }

    /// Makes the directory at `path` the volume's, and returns the paths of the copies that were set aside.
    fn adopt(&self, operation: u64, path: &str) -> io::Result<Vec<PathBuf>> {
        let dir = self.unused_dir(operation)?;
        let disk = self.host.disk();

        // Only a path from the survey is certain to be volume data.
        let item = disk.survey()?.items.into_iter().find(|item| item.path == path && item.kind != Kind::Repository);
        let origin = item.as_ref().filter(|item| item.is_replica).map(|item| disk.volume(&item.name)).transpose()?;
        let replica = origin.map(|origin| origin.replica());
        if replica.is_some() {
            volume_data::replica::recover(replica.as_slice())?;
        }

        let source = item.map(|item| disk.0.join(item.path)).filter(|source| source.is_dir());
        let set_aside = dir.adopt(operation, self.volume.revision, source.as_deref())?;

        // The rest of a replica has hard links to the files.
        if let Some(replica) = replica.filter(|replica| !replica.tree().exists()) {
            remove(&replica.0)?;
        }

        Ok(set_aside)
    }

    /// Finishes an earlier operation on this node, and returns the paths of the copies that were set aside.
    fn clean(&self, operation: u64, kind: CleanupKind) -> io::Result<Vec<PathBuf>> {
        let dir = self.dir()?;
        match kind {
            CleanupKind::Reattach => dir.reattach(operation),
            CleanupKind::Discard => dir.finish(operation).map(|()| Vec::new()),
            CleanupKind::Moved => {
                erase(Data::MovedCopy(&dir, operation), self.permit()?)?;
                dir.retire(operation)
            }
            // Renaming a directory does not harm a pod that still uses it, and keeps its containers from restarting.
            CleanupKind::SetAside => dir.retire(operation),
        }
    }
}
