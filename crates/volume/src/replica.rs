//! Refreshes, promotes and removes the replicas of an application's volumes.

use std::io;
use std::path::PathBuf;

use volume_core::deletion::{Order, Permit};
use volume_core::{Report, Subject, VolumeRef};
use volume_data::replica::{self, Original, Replica};
use volume_data::volume_dir::VolumeDir;

use crate::detach::detach;
use crate::disk::Disk;
use crate::erase::{Data, erase};
use crate::host::Host;
use crate::{backup, identity};

/// Sends one instant of the volumes. With `last_of`, it first detaches them for that move.
pub(crate) fn refresh(
    host: &dyn Host,
    subjects: &[Subject],
    last_of: Option<u64>,
    report: &mut Report,
) -> io::Result<()> {
    let dirs: Vec<VolumeDir> =
        subjects.iter().map(|subject| identity::movable(host, &subject.volume)).collect::<io::Result<_>>()?;

    if let Some(operation) = last_of {
        detach(host, &subjects[0], &dirs, operation)?;
    }

    let roots: Vec<PathBuf> =
        dirs.iter().map(|dir| last_of.map_or(dir.live(), |operation| dir.outgoing(operation))).collect();
    roots.iter().try_for_each(|root| identity::ensure_exists(root))?;

    let states: Vec<PathBuf> = dirs.iter().map(VolumeDir::replicated).collect();
    let originals: Vec<Original<'_>> =
        roots.iter().zip(&states).map(|(root, state)| Original { root, state }).collect();

    let sent = host.replicate(&originals, backup::pause_limit(subjects))?;
    report.pause_millis = sent.pause.as_millis() as u64;
    report.captured_after = sent.captured_after.as_secs().try_into().unwrap_or(0);
    report.sent_bytes = sent.bytes;
    report.has_changed = sent.has_changed;

    if sent.has_changed && last_of.is_none() {
        subjects.iter().for_each(|subject| identity::advance(host, &subject.volume, report));
    }

    Ok(())
}

/// Prepares the replicas on the node that receives a refresh.
///
/// # Errors
/// Fails if the refresh is a late one from a deposed leader, or on an I/O error.
pub fn open_replicas(disk: &Disk, volumes: &[VolumeRef]) -> io::Result<Vec<Replica>> {
    let open = |volume: &VolumeRef| {
        disk.volume(&volume.handle)?.open_replica(volume.revision, volume.witnessed_lease, volume.is_limited)
    };
    volumes.iter().map(open).collect()
}

/// Installs the replicas, and returns the paths of the copies that were set aside.
pub(crate) fn promote(
    host: &dyn Host,
    subjects: &[Subject],
    operation: u64,
    report: &mut Report,
) -> io::Result<Vec<PathBuf>> {
    let mut dirs = Vec::new();
    let mut has_begun = false;
    for Subject { volume, .. } in subjects {
        let dir = host.disk().volume(&volume.handle)?;
        dir.close_replica(volume.revision)?;
        has_begun |= dir.is_complete(operation)?;
        dirs.push(dir);
    }

    // An earlier attempt has checked them together, and may have renamed some since.
    if !has_begun {
        let replicas: Vec<Replica> = dirs.iter().map(VolumeDir::replica).collect();
        let capture = replica::recover(&replicas)?;
        if subjects.iter().any(|subject| capture < subject.volume.capture) {
            return Err(io::Error::other("the replica is older than its last refresh, so its disk was rolled back"));
        }
    }

    let mut set_aside = Vec::new();
    for (Subject { volume, .. }, dir) in subjects.iter().zip(&dirs) {
        dir.take_replica(operation)?;
        set_aside.extend(dir.install(operation, volume.revision)?);
        identity::report_installed(dir, volume, report)?;
    }

    Ok(set_aside)
}

/// Deletes a replica. Without a permit, it sets the replica aside and returns the new path.
pub(crate) fn remove(dir: &VolumeDir, revision: u64, permit: Option<&Permit>) -> io::Result<Option<PathBuf>> {
    dir.close_replica(revision)?;

    let Some(permit) = permit else { return dir.set_replica_aside(replica::recover(&[dir.replica()]).is_ok()) };
    erase(Data::Replica(dir), permit)?;

    // The markers reject late requests, so they stay for as long as the volume exists.
    if *permit == Order::DeleteClaim.into() {
        dir.remove_markers()?;
    }
    Ok(None)
}
