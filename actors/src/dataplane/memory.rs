//! Persists the data plane's state, so that it can start without a control process.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use net_pod::dataplane::{KeptFile, NodeFacts};
use parking_lot::Mutex;

use crate::home::{DISK_KEY, Home};
use crate::proxy::knowledge::Knowledge;
use supervisor::{Error, Next, Rules, Work};

/// Minimum interval between writes. A rollout changes EndpointSlices many times per second.
const PACE: Duration = Duration::from_secs(2);

/// Supervision settings for [`StateWriter`].
pub(super) fn rules() -> Rules<()> {
    Rules { name: "memory", deadline: Duration::from_secs(60), resync: None }
}

/// The actor that writes the state file.
pub(super) struct Memory {
    knowledge: Arc<Knowledge>,
    data_dir: PathBuf,
    /// Time and state version of the last write.
    written: Mutex<Option<(Instant, u64)>>,
}

/// Returns the state file, once the node has a key to encrypt it with.
pub(super) fn file(data_dir: &std::path::Path) -> Result<Option<KeptFile>, Error> {
    if !data_dir.exists() {
        return Ok(None);
    }
    Ok(Home::open(data_dir)?.key(DISK_KEY)?.map(|key| KeptFile::new(data_dir, &key)))
}

/// Returns the node description last persisted in `data_dir`, whether or not a data plane is running.
#[must_use]
pub fn node(data_dir: &std::path::Path) -> Option<NodeFacts> {
    file(data_dir).ok()??.load().ok()??.node
}

impl Memory {
    pub(super) fn new(knowledge: Arc<Knowledge>, data_dir: PathBuf) -> Self {
        Self { knowledge, data_dir, written: Mutex::new(None) }
    }

    async fn write(&self) -> Result<Next, Error> {
        let version = *self.knowledge.version.borrow();
        // Do not persist a partial sync, which would be treated as complete after a restart.
        if version == 0 || !*self.knowledge.synced.borrow() {
            return Ok(Next::Done);
        }
        if let Some((at, written)) = *self.written.lock() {
            if written == version {
                return Ok(Next::Done);
            }
            if let Some(rest) = PACE.checked_sub(at.elapsed()).filter(|rest| !rest.is_zero()) {
                return Ok(Next::After(rest));
            }
        }
        let Some(file) = file(&self.data_dir)? else { return Ok(Next::After(PACE)) };
        let kept = self.knowledge.kept();
        tokio::task::spawn_blocking(move || file.save(kept)).await??;
        *self.written.lock() = Some((Instant::now(), version));
        Ok(Next::Done)
    }
}

impl Work for Memory {
    type Key = ();

    fn run(&self, (): ()) -> BoxFuture<'_, Result<Next, Error>> {
        Box::pin(self.write())
    }
}
