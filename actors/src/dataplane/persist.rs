//! Persists the data plane's state, so that it can start without a control process.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use net_pod::dataplane::{DataplaneNode, PersistedStateFile};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};

use crate::data_dir::{DISK_KEY, DataDir};
use crate::proxy::state::DataPlaneState;

/// Minimum interval between writes. A rollout changes EndpointSlices many times per second.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// Supervision settings for [`StateWriter`].
pub(super) fn rules() -> Rules<()> {
    Rules { name: "memory", deadline: Duration::from_secs(60), resync: None }
}

/// The actor that writes the state file.
pub(super) struct StateWriter {
    state: Arc<DataPlaneState>,
    data_dir: PathBuf,
    /// Time and state version of the last write.
    written: Mutex<Option<(Instant, u64)>>,
}

/// Returns the state file, once the node has a key to encrypt it with.
pub(super) fn file(data_dir: &std::path::Path) -> Result<Option<PersistedStateFile>, Error> {
    if !data_dir.exists() {
        return Ok(None);
    }
    Ok(DataDir::open(data_dir)?.key(DISK_KEY)?.map(|key| PersistedStateFile::new(data_dir, &key)))
}

/// Returns the node description last persisted in `data_dir`, whether or not a data plane is running.
#[must_use]
pub fn node(data_dir: &std::path::Path) -> Option<DataplaneNode> {
    file(data_dir).ok()??.load().ok()??.node
}

impl StateWriter {
    pub(super) fn new(state: Arc<DataPlaneState>, data_dir: PathBuf) -> Self {
        Self { state, data_dir, written: Mutex::new(None) }
    }

    async fn write(&self) -> Result<Next, Error> {
        let version = *self.state.version.borrow();
        // Do not persist a partial sync, which would be treated as complete after a restart.
        if version == 0 || !*self.state.synced.borrow() {
            return Ok(Next::Done);
        }
        if let Some((at, written)) = *self.written.lock() {
            if written == version {
                return Ok(Next::Done);
            }
            if let Some(remaining) = WRITE_INTERVAL.checked_sub(at.elapsed()).filter(|remaining| !remaining.is_zero()) {
                return Ok(Next::After(remaining));
            }
        }
        let Some(file) = file(&self.data_dir)? else { return Ok(Next::After(WRITE_INTERVAL)) };
        let persisted = self.state.persisted();
        tokio::task::spawn_blocking(move || file.save(persisted)).await??;
        *self.written.lock() = Some((Instant::now(), version));
        Ok(Next::Done)
    }
}

impl Work for StateWriter {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.write())
    }
}
