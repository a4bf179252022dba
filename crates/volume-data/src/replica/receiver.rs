//! The receiver's side of a round, and the two-phase commit of a group of replicas.

mod directory;
mod intake;
mod journal;
mod pool;
mod record;
mod validation;

use std::io::{self, BufReader, BufWriter, Read, Write};
use std::path::PathBuf;

use tracing::warn;

use self::directory::Directory;
use self::intake::Intake;
use self::journal::Changes;
use self::record::Pending;
use super::Replica;
use super::lock::lock_all;
use super::protocol::{BUFFER_BYTES, CaptureId, Reply, Request, VERSION, unexpected};
use crate::entry::{read_frame, write_frame};
use crate::volume_dir::create_private;

/// Why replicas cannot be used.
#[derive(Debug, thiserror::Error)]
enum ReplicaError {
    #[error("the group has no replicas")]
    EmptyGroup,
    #[error("the replica {0:?} is not a complete copy yet")]
    Incomplete(PathBuf),
    #[error("another process changed the files of the replica {0:?}")]
    Modified(PathBuf),
    #[error("the replicas are not of one instant: they are from rounds {0} and {1}")]
    DifferentInstants(u64, u64),
}

impl From<ReplicaError> for io::Error {
    fn from(error: ReplicaError) -> Self {
        Self::other(error)
    }
}

/// The new capture of one replica.
struct Received {
    pending: Pending,
    changes: Changes,
}

pub(super) fn receive(
    replicas: io::Result<Vec<Replica>>,
    number: u64,
    from: &mut dyn Read,
    to: &mut dyn Write,
) -> io::Result<()> {
    let mut from = BufReader::with_capacity(BUFFER_BYTES, from);
    let mut to = BufWriter::new(to);
    let result = replicas.and_then(|replicas| receive_round(&replicas, number, &mut from, &mut to));

    let last = match &result {
        Ok(()) => Reply::Done,
        Err(error) => Reply::Failed(error.to_string()),
    };
    let replied = reply(&mut to, &last);
    result.and(replied)
}

pub(super) fn recover(replicas: &[Replica]) -> io::Result<u64> {
    let _locks = lock_all(replicas.iter().map(|replica| replica.0.as_path()))?;

    let mut captures = Vec::new();
    for mut dir in open_group(replicas)? {
        dir.apply()?;
        captures.push(dir.capture(dir.digest()?)?);
        dir.remove_leftovers()?;
    }

    let first = captures.first().ok_or(ReplicaError::EmptyGroup)?;
    match captures.iter().find(|other| other.id.instant != first.id.instant) {
        Some(other) => Err(ReplicaError::DifferentInstants(first.number, other.number).into()),
        None => Ok(first.number),
    }
}

/// Opens the replicas, and decides an interrupted commit. If any replica has committed, all were prepared.
fn open_group(replicas: &[Replica]) -> io::Result<Vec<Directory>> {
    let mut dirs = replicas.iter().map(Directory::open).collect::<io::Result<Vec<_>>>()?;

    let committed: Vec<_> = dirs.iter().filter_map(Directory::committed_instant).collect();
    for dir in &mut dirs {
        dir.decide(&committed)?;
    }
    Ok(dirs)
}

fn receive_round(replicas: &[Replica], number: u64, from: &mut impl Read, to: &mut impl Write) -> io::Result<()> {
    read_start(from, replicas.len())?;
    replicas.iter().try_for_each(|replica| create_private(&replica.tree()))?;
    let _locks = lock_all(replicas.iter().map(|replica| replica.0.as_path()))?;

    let mut dirs = open_group(replicas)?;
    dirs.iter_mut().try_for_each(finish_previous_round)?;

    match receive_changes(&dirs, number, from, to) {
        Ok(Some(received)) => commit(&mut dirs, &received),
        Ok(None) => Ok(()),
        Err(error) => {
            // If this fails, the next round or recovery tries again.
            let _ = dirs.iter().try_for_each(Directory::remove_leftovers);
            Err(error)
        }
    }
}

fn read_start(from: &mut impl Read, replicas: usize) -> io::Result<()> {
    let mut version = [0];
    from.read_exact(&mut version)?;
    if version != [VERSION] {
        return Err(io::Error::other(format!("replica version {} is not supported; upgrade this node", version[0])));
    }

    match read_frame(from)? {
        Request::Start { volumes } if volumes == replicas => Ok(()),
        Request::Start { volumes } => Err(io::Error::other(format!("got {volumes} volumes for {replicas} replicas"))),
        _ => Err(unexpected()),
    }
}

/// Applies the journal that an interrupted round has committed, and prepares the replica for a new round.
fn finish_previous_round(dir: &mut Directory) -> io::Result<()> {
    if let Err(error) = dir.apply() {
        // The journal still leads to a complete capture once there is space.
        if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
            return Err(error);
        }

        warn!(%error, replica = %dir.tree.display(), "failed to apply the journal; comparing all files");
        dir.invalidate()?;
    }

    dir.create()?;
    dir.remove_leftovers()
}

/// Serves requests until the round ends. Returns the new capture of each replica, or `None` if nothing has changed.
fn receive_changes(
    dirs: &[Directory],
    number: u64,
    from: &mut impl Read,
    to: &mut impl Write,
) -> io::Result<Option<Vec<Received>>> {
    let mut intakes = dirs.iter().map(Intake::new).collect::<io::Result<Vec<_>>>()?;
    reply(to, &Reply::Captures(intakes.iter().map(Intake::base).collect()))?;

    let instant = loop {
        match read_frame(from)? {
            Request::Inventory { volume, seed } => {
                dirs.get(volume).ok_or_else(unexpected)?.pool.send_inventory(seed, to)?;
                reply(to, &Reply::Done)?;
            }
            Request::Change { volume, change } => intakes.get_mut(volume).ok_or_else(unexpected)?.push(change)?,
            Request::Commit { instant } => break instant,
            Request::Unchanged if intakes.iter().all(Intake::is_unchanged) => return Ok(None),
            Request::Unchanged | Request::Start { .. } => return Err(unexpected()),
        }
    };

    // With a repeated ID, recovery would take the previous commit for this one.
    if dirs.iter().any(|dir| dir.committed_instant() == Some(instant)) {
        return Err(unexpected());
    }

    let mut received = Vec::new();
    for (volume, intake) in intakes.into_iter().enumerate() {
        let has_journal = !intake.is_unchanged();
        let changes = if has_journal { intake.finish()? } else { Changes::Content };
        let pending = Pending { id: CaptureId { instant, volume }, number, has_journal, is_committed: false };
        received.push(Received { pending, changes });
    }
    Ok(Some(received))
}

/// Prepares the new capture in all replicas, commits it, and applies it to their trees.
///
/// Each step is durable in all replicas before the next begins, because they may be on different disks.
fn commit(dirs: &mut [Directory], received: &[Received]) -> io::Result<()> {
    dirs.iter_mut().zip(received).try_for_each(|(dir, new)| dir.set_pending(Some(new.pending)))?;
    dirs.iter_mut().try_for_each(Directory::commit)?;
    dirs.iter_mut().zip(received).try_for_each(|(dir, new)| dir.apply_as(new.changes))?;
    dirs.iter().try_for_each(Directory::remove_leftovers)
}

fn reply(to: &mut impl Write, reply: &Reply) -> io::Result<()> {
    write_frame(to, reply)?;
    to.flush()
}

/// Marks a step at which tests stop the receiver.
fn crash_point() {
    #[cfg(test)]
    super::tests::crash_if_due();
}
