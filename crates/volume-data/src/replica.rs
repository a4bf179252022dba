//! Keeps a ready copy of a group of volumes on another node (ADR 153).
//!
//! A round brings the replicas from one capture of the whole group to the next. Whenever either side stops, [`recover`]
//! leads to one of the two.

mod hashing;
mod lock;
mod protocol;
mod receiver;
mod sender;
#[cfg(test)]
mod tests;

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::Pause;
use crate::job::Job;

/// A volume to replicate.
#[derive(Clone, Copy, Debug)]
pub struct Original<'a> {
    /// The volume's directory.
    pub root: &'a Path,
    /// A private directory on the same file system, which [`send`] creates. If it is lost, outdated or damaged, the next
    /// round reads the whole volume on both sides.
    pub state: &'a Path,
}

/// The result of a round.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Sent {
    /// The longest time for which the writers were stopped.
    pub pause: Duration,
    /// The replica has every write from before this long after the round's start. A first copy can take hours.
    pub captured_after: Duration,
    /// The bytes of file content that were sent.
    pub bytes: u64,
    /// Whether the receiver stored a new capture, with the number of this round.
    pub has_changed: bool,
}

/// A failure of the receiving node, or of the connection to it.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct ReceiverError(String);

impl ReceiverError {
    /// Returns an I/O error with this cause.
    pub fn wrap(message: impl std::fmt::Display) -> io::Error {
        io::Error::other(Self(message.to_string()))
    }

    /// Returns whether this is the cause of an error.
    #[must_use]
    pub fn is_cause_of(error: &io::Error) -> bool {
        error.get_ref().is_some_and(|cause| cause.is::<Self>() || cause.downcast_ref().is_some_and(Self::is_cause_of))
    }
}

/// The directory that holds the replica of one volume.
#[derive(Clone, Debug)]
pub struct Replica(pub PathBuf);

impl Replica {
    /// Returns the copy of the volume's directory. The caller may create it empty, to give it a project quota.
    ///
    /// Each of its files has one more hard link than the original, until the rest of the replica is deleted.
    #[must_use]
    pub fn tree(&self) -> PathBuf {
        self.0.join("data")
    }
}

/// Captures the volumes at one instant, and returns when [`receive`] has stored that capture durably.
///
/// # Errors
/// Fails if either side fails. The receiver may have stored the capture nevertheless.
pub fn send(
    originals: &[Original<'_>],
    pause: &dyn Pause,
    mut from: impl Read,
    mut to: impl Write,
    job: &Job,
) -> io::Result<Sent> {
    sender::send(originals, pause, &mut from, &mut to, job)
}

/// Receives one round into replicas that are in the order of the originals. `number` is stored with a new capture. If
/// nothing has changed, the replicas keep their number.
///
/// # Errors
/// Fails if `replicas` is an error, the stream is invalid, or a replica cannot be written. The sender gets the message.
pub fn receive(
    replicas: io::Result<Vec<Replica>>,
    number: u64,
    mut from: impl Read,
    mut to: impl Write,
) -> io::Result<()> {
    receiver::receive(replicas, number, &mut from, &mut to)
}

/// Finishes or discards an interrupted round, and returns the number of the capture. It first waits for any [`receive`]
/// into these replicas to return.
///
/// # Errors
/// Fails unless all trees are complete, unmodified and of one instant.
pub fn recover(replicas: &[Replica]) -> io::Result<u64> {
    receiver::recover(replicas)
}
