//! What a task needs from its node.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use volume_core::lease::Terms;
use volume_data::Store;
use volume_data::job::Job;
use volume_data::replica::{Original, Sent};
use volume_data::repository::{Coverage, Label, Snapshot};
use volume_data::transfer::Pass;

use crate::disk::Disk;

/// The surroundings of one task. `part` is an index into the request's subjects, and selects that one's repository.
///
/// A method fails if the task was cancelled, or if the repository, node or container runtime that it uses fails.
pub trait Host {
    /// Returns the node's name.
    fn name(&self) -> &str;

    /// Returns the node's data directory.
    fn disk(&self) -> Disk;

    /// Returns the task's cancellation and rate limit.
    fn job(&self) -> &Job;

    /// Returns the files of a repository.
    fn store(&self, part: usize) -> io::Result<Arc<dyn Store>>;

    /// Lists a repository. One that does not exist is empty.
    fn snapshots(&self, part: usize) -> io::Result<Vec<Snapshot>>;

    /// Saves one instant of all parts, each in its repository, and returns how long the pods were paused.
    fn back_up(&self, captures: Vec<Capture>, after_hook: bool, limit: PauseLimit) -> io::Result<Duration>;

    /// Saves the cluster's state in the first repository.
    fn back_up_state(&self, label: &Label) -> io::Result<()>;

    /// Reads back part of the first repository.
    fn verify(&self, coverage: Coverage) -> io::Result<()>;

    /// Removes unused data from the first repository.
    fn prune(&self, may_repack: bool) -> io::Result<()>;

    /// Makes the next backup store a repository's damaged data again.
    fn repair(&self, part: usize) -> io::Result<()>;

    /// Returns the IDs of a repository's backups that lack data.
    fn unrestorable(&self, part: usize) -> io::Result<Vec<String>>;

    /// Makes a directory equal to a backup in the first repository.
    fn restore(&self, id: &str, into: &Path) -> io::Result<()>;

    /// Runs a hook in each pod of the volumes that has it. Returns whether any did.
    fn run_hooks(&self, hook: Hook) -> io::Result<bool>;

    /// Waits until no container can write to the volume.
    fn wait_until_unused(&self) -> io::Result<()>;

    /// Kills the pods of the volumes without the container runtime, unless they stop by themselves first. They do not
    /// start again on this node.
    fn kill_pods(&self) -> io::Result<()>;

    /// Sends one pass of a move, and returns the bytes of content that it sent.
    fn send(&self, operation: u64, pass: Pass<'_>) -> io::Result<u64>;

    /// Sends one instant of all parts to their replicas.
    fn replicate(&self, originals: &[Original<'_>], limit: PauseLimit) -> io::Result<Sent>;

    /// Stores the terms of the volume's lease, and enforces them from now on.
    fn accept_lease(&self, terms: &Terms) -> io::Result<()>;

    /// Returns whether this node has pledged, as the volume's witness, to allow no failover.
    fn has_pledged(&self) -> io::Result<bool>;
}

/// One volume of a backup.
#[derive(Debug)]
pub struct Capture {
    /// The volume's directory.
    pub root: PathBuf,
    /// The directory within it that holds a dump, or `None` to back up all of it. An empty dump is an error.
    pub dump: Option<PathBuf>,
    /// A scratch directory on the same file system.
    pub staging: PathBuf,
    /// Describes the backup.
    pub label: Label,
}

/// How long a backup may pause the pods.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PauseLimit {
    /// The limit.
    pub duration: Duration,
    /// Whether a user has set it, so that it must not be exceeded.
    pub is_binding: bool,
}

/// The commands that a pod's annotations request around a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hook {
    /// Runs before the capture.
    Pre,
    /// Runs afterwards, even after a failure.
    Post,
}
