//! JSON files with what a node has learned about other members. A node can start without them.

use std::time::Duration;

use net_cluster::Router;
use serde::Serialize;
use serde::de::DeserializeOwned;
use supervisor::Error;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;
use tracing::warn;

use super::{DataDir, MEMBERSHIP};

/// The members' signed gossip records, as a list.
pub const GOSSIP: &str = "gossip.json";

/// Address hints, as an object from node ID to addresses.
pub const HINTS: &str = "hints.json";

/// The last direct paths of the control process, as an object from node ID to address.
pub const CONTROL_PATHS: &str = "control-paths.json";
/// The same as [`CONTROL_PATHS`], for the data plane.
pub const POD_PATHS: &str = "pod-paths.json";

/// The pause after a write grows with the file, so that a large cluster writes no more bytes per second than this.
const BYTES_PER_SECOND: u64 = 10_000;
const PAUSE_MIN: Duration = Duration::from_secs(1);

/// Pause after a failed write, which is usually due to a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(30);

/// Reads a file. A missing or damaged one counts as empty.
pub fn load<T: DeserializeOwned + Default>(data_dir: &DataDir, file: &str) -> T {
    let read = || -> Result<T, Error> {
        let Some(bytes) = data_dir.read(file)? else { return Ok(T::default()) };
        Ok(serde_json::from_slice(&bytes)?)
    };

    read().inspect_err(|error| warn!(%error, file, "ignoring an unreadable file")).unwrap_or_default()
}

/// Writes the value of `snapshot` now and after each change, if it differs from the file.
pub async fn keep_saved<T: Serialize + Default + Send + 'static, C>(
    data_dir: &DataDir,
    file: &'static str,
    mut changes: watch::Receiver<C>,
    snapshot: impl Fn() -> T,
) {
    changes.mark_changed();
    while changes.changed().await.is_ok() {
        let data_dir = data_dir.clone();
        let value = snapshot();

        match spawn_blocking(move || save(&data_dir, file, &value)).await.map_err(Error::from).flatten() {
            // Nothing was written, so no pause is needed.
            Ok(0) => {}
            Ok(bytes) => sleep(PAUSE_MIN + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND)).await,
            Err(error) => {
                warn!(%error, file, "failed to save a file; retrying");
                changes.mark_changed();
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// Restores a router's direct paths, and returns the task that saves them. The task does not keep the router alive.
pub fn persist_paths(data_dir: DataDir, file: &'static str, router: &Router) -> impl Future<Output = ()> + use<> {
    router.restore_direct_paths(load(&data_dir, file));

    let paths = router.last_direct_paths();
    async move { keep_saved(&data_dir, file, paths.clone(), || paths.borrow().clone()).await }
}

/// Writes `value` unless the file already has it or this node is no longer a member. Returns the number of bytes
/// written.
fn save<T: Serialize + Default>(data_dir: &DataDir, file: &str, value: &T) -> Result<usize, Error> {
    let bytes = serde_json::to_vec(value)?;
    let empty = serde_json::to_vec(&T::default())?;
    let is_unchanged = data_dir.read(file).is_ok_and(|saved| saved.unwrap_or(empty) == bytes);

    // After `mesh leave` the data directory must stay empty.
    if is_unchanged || !data_dir.path(MEMBERSHIP).exists() {
        return Ok(0);
    }

    data_dir.write(file, &bytes)?;
    Ok(bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn writes_only_changes_of_a_member_and_ignores_damage() {
        let directory = tempfile::tempdir().unwrap();
        let data_dir = DataDir::open(directory.path()).unwrap();
        let writes = |value: Vec<u8>| save(&data_dir, GOSSIP, &value).unwrap() > 0;
        assert!(!writes(vec![1]), "not a member");

        std::fs::write(data_dir.path(MEMBERSHIP), "").unwrap();
        assert!(!writes(vec![]));
        assert!(writes(vec![1]));
        assert!(!writes(vec![1]));
        assert_eq!(load::<Vec<u8>>(&data_dir, GOSSIP), [1]);

        std::fs::write(data_dir.path(GOSSIP), "[1,").unwrap();
        assert!(load::<Vec<u8>>(&data_dir, GOSSIP).is_empty());
    }
}
