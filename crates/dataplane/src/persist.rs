//! Persists the data plane's state, so that it can start without a control process.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use ipnet::IpNet;
use net_pod::dataplane::{DataplaneNode, PersistedStateFile};
use net_pod::pod::{References, saved_fences};
use node_base::data_dir::{DISK_KEY, DataDir};
use parking_lot::Mutex;
use supervisor::{Error, Next, Rules, Work};
use tokio::sync::Semaphore;
use tracing::warn;

use crate::state::{DataPlaneState, references};

/// Minimum interval between writes. A rollout changes EndpointSlices many times per second.
const WRITE_INTERVAL: Duration = Duration::from_secs(2);

/// Supervision settings for [`StateWriter`].
pub fn rules() -> Rules<()> {
    Rules { name: "memory", deadline: Duration::from_secs(60), resync: None }
}

/// The actor that writes the state file.
pub struct StateWriter {
    state: Arc<DataPlaneState>,
    data_dir: PathBuf,
    last_write: Mutex<Option<LastWrite>>,
}

#[derive(Clone, Copy)]
struct LastWrite {
    at: Instant,
    /// The version of the state that was written.
    version: u64,
}

/// Returns the state file, once the node has a key to encrypt it with.
pub fn file(data_dir: &Path) -> Result<Option<PersistedStateFile>, Error> {
    if !data_dir.exists() {
        return Ok(None);
    }
    Ok(DataDir::open(data_dir)?.key(DISK_KEY)?.map(|key| PersistedStateFile::new(data_dir, &key)))
}

/// Returns the node description last persisted in `data_dir`, whether or not a data plane is running.
#[must_use]
pub fn node(data_dir: &Path) -> Option<DataplaneNode> {
    let file = file(data_dir).ok().flatten()?;
    let persisted = file.load().ok().flatten()?;
    persisted.node
}

/// Loads the fences, which the control process saves with the pods' addresses.
pub fn restore_fences(state: &DataPlaneState, data_dir: &Path) {
    match saved_fences(data_dir) {
        Ok(fences) => state.fences.set(fences),
        Err(error) => warn!(%error, "cannot read which members are fenced from reused pod addresses"),
    }
}

/// Returns the references to addresses in `ranges`, including those that a reboot would bring back. Blocking.
pub fn list_references(state: &DataPlaneState, data_dir: &Path, ranges: &[IpNet]) -> Result<References, Error> {
    let mut references = References::new();
    references::collect(&state.persisted(), ranges, &mut references);

    if let Some(file) = file(data_dir)? {
        references::collect(&file.load()?.unwrap_or_default(), ranges, &mut references);
    }
    Ok(references)
}

impl StateWriter {
    /// Creates the actor. The supervisor calls this at the start and after each panic.
    pub fn new(state: Arc<DataPlaneState>, data_dir: PathBuf) -> Self {
        Self { state, data_dir, last_write: Mutex::new(None) }
    }

    /// Saves the state if it is complete and has changed, at most once per [`WRITE_INTERVAL`].
    async fn write(&self) -> Result<Next, Error> {
        let version = *self.state.version.borrow();
        // Do not persist a partial sync, which would be treated as complete after a restart.
        let knows_policies = *self.state.policies_synced.borrow() || *self.state.policies_enforced.borrow();
        if version == 0 || !*self.state.synced.borrow() || !knows_policies {
            return Ok(Next::Done);
        }

        if let Some(last_write) = *self.last_write.lock() {
            if last_write.version == version {
                return Ok(Next::Done);
            }

            let remaining = WRITE_INTERVAL.saturating_sub(last_write.at.elapsed());
            if !remaining.is_zero() {
                return Ok(Next::After(remaining));
            }
        }

        // A write to a hung disk outlives this actor. Later writes must neither pile up behind it nor overtake it.
        static WRITING: Semaphore = Semaphore::const_new(1);
        let Ok(permit) = WRITING.try_acquire() else { return Ok(Next::After(WRITE_INTERVAL)) };

        let data_dir = self.data_dir.clone();
        let persisted = self.state.persisted();
        let save = move || -> Result<bool, Error> {
            let _permit = permit;
            let Some(file) = file(&data_dir)? else { return Ok(false) };
            file.save(persisted)?;
            Ok(true)
        };

        let is_saved = tokio::task::spawn_blocking(save).await??;
        // The node has no disk key yet.
        if !is_saved {
            return Ok(Next::After(WRITE_INTERVAL));
        }

        *self.last_write.lock() = Some(LastWrite { at: Instant::now(), version });
        Ok(Next::Done)
    }
}

impl Work for StateWriter {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.write())
    }
}
