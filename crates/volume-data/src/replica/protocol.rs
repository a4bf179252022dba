//! The messages of a round.
//!
//! **Stable wire format**, version 1: a version byte, then the frames of [`Request`] one way and of [`Reply`] the other.

use std::io;

use serde::{Deserialize, Serialize};

use super::hashing::BlockHash;
use crate::entry::Entry;

pub(super) const VERSION: u8 = 1;

/// The size of each buffer for frames, on the network and on disk.
pub(super) const BUFFER_BYTES: usize = 128 << 10;

/// The longest range that one [`Change`] covers.
pub(super) const RUN_BYTES_MAX: usize = 256 << 10;

/// Identifies the state of one volume in one capture.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CaptureId {
    /// A random number that all volumes of the capture share.
    pub(super) instant: u128,
    /// The volume's position in the group at that time.
    pub(super) volume: usize,
}

/// The random name under which the receiver stores a regular file, whatever its paths are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct Slot(pub(super) u64);

impl Slot {
    pub(super) fn name(self) -> String {
        format!("{:016x}", self.0)
    }
}

/// A message from the sender.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Starts a round. The reply is [`Reply::Captures`].
    Start {
        volumes: usize,
    },
    /// Requests all files that a replica has, and their hashes.
    Inventory {
        volume: usize,
        seed: u64,
    },
    Change {
        volume: usize,
        change: Change,
    },
    /// Ends a round with a new capture.
    Commit {
        instant: u128,
    },
    /// Ends a round in which nothing has changed.
    Unchanged,
}

/// A change to one volume. All content comes first, then all entries of the new tree.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Change {
    /// Creates or resizes the file to which the next changes apply. The path is a hint for a later inventory.
    Open {
        slot: Slot,
        size: u64,
        path: Vec<u8>,
    },
    Write {
        offset: u64,
        content: Content,
    },
    /// Frees the space of a file that an interrupted round left, and that the volume no longer has.
    Forget(Slot),
    /// Exactly the regular files have a slot.
    Entry {
        entry: Entry,
        slot: Option<Slot>,
    },
}

/// A range of a file.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Content {
    Data(#[serde(with = "serde_bytes")] Vec<u8>),
    /// This many zero bytes.
    Hole(usize),
}

impl Content {
    pub(super) fn length(&self) -> usize {
        match self {
            Self::Data(bytes) => bytes.len(),
            Self::Hole(length) => *length,
        }
    }
}

/// A message from the receiver.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Reply {
    Failed(String),
    /// The capture of each replica, unless the replica is incomplete or was modified.
    Captures(Vec<Option<CaptureId>>),
    /// The next hashes of a file in an inventory.
    Hashes(Vec<BlockHash>),
    /// The file to which the preceding hashes belong.
    File {
        slot: Slot,
        path: Vec<u8>,
    },
    /// The inventory is complete, or the round is complete and on disk.
    Done,
}

pub(super) fn unexpected() -> io::Error {
    io::Error::other("the other node sent an unexpected message")
}
