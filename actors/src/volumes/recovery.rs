//! Reads a scheduled backup of the cluster's state, on a machine that is not running a cluster.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use tokio::runtime::Handle;
use volume_data::Store;
use volume_data::job::{self, Job};
use volume_data::key::RecoveryKey;
use volume_data::repository::Repository;
use volume_data::s3::Outage;
use volume_data::store::Directory;
use volume_plan::settings::S3;

use super::s3::{self, Bridge};

/// The name of the archive within a backup of the state. Its format is that of `mesh backup`.
pub(super) const STATE_FILE: &str = "cluster.backup";

/// Where the backups are.
#[derive(Debug)]
pub enum Source<'a> {
    /// A repository's directory on this machine.
    Directory(&'a Path),
    /// The S3 location from the cluster's settings.
    S3(S3),
}

/// Writes the archive of a backup to `into`. `id` is the start of its ID, or empty for the newest. Blocks, so `runtime`
/// must be driven by other threads.
///
/// # Errors
/// Fails with a message that names the cause, such as a wrong key or wrong credentials.
pub fn fetch(source: &Source<'_>, key: &RecoveryKey, id: &str, mut into: &File, runtime: Handle) -> io::Result<()> {
    let (job, bridge) = (Job::default(), Bridge { runtime, stop: Default::default() });
    let store: Arc<dyn Store> = match source {
        Source::Directory(path) => Arc::new(Directory(path.to_path_buf())),
        Source::S3(settings) => s3::open(settings, &format!("{}/cluster", key.cluster()), Outage::Long, bridge, &job)?,
    };
    job::run(|| {
        let repository =
            Repository::open(store, &key.for_repository("cluster")?, &job).map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => io::Error::other(format!(
                    "it has no backups of cluster {}, to which the recovery key belongs",
                    key.cluster()
                )),
                _ => error,
            })?;
        repository.read_stream(id, STATE_FILE, &mut into).map(drop)
    })
}

/// Returns the write that makes a restored cluster restore every volume whose data is gone from S3.
#[must_use]
pub fn restore_volumes() -> store::Op {
    super::records::mark_total_loss(crate::context::unix_now())
}
