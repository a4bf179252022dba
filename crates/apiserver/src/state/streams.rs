//! The limit on open streams, and the kubelet client that serves them.

use std::sync::{Arc, OnceLock};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::node_client::kubelet::Kubelets;
use crate::status::ApiError;

/// Maximum number of open streams. A busy stream uses about 100 KiB.
const STREAMS_MAX: usize = 2048;

/// The state shared by all streams.
pub struct Streams {
    kubelets: OnceLock<Arc<dyn Kubelets>>,
    pub(crate) permits: Arc<Semaphore>,
}

impl std::fmt::Debug for Streams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Streams({} permits free)", self.permits.available_permits())
    }
}

impl Default for Streams {
    fn default() -> Self {
        Self { kubelets: OnceLock::new(), permits: Arc::new(Semaphore::new(STREAMS_MAX)) }
    }
}

impl Streams {
    /// Sets the kubelet backend. Only the first call has an effect.
    pub(crate) fn set_kubelets(&self, kubelets: Arc<dyn Kubelets>) {
        let _ = self.kubelets.set(kubelets);
    }

    /// Takes a permit for one more stream.
    pub(crate) fn acquire_permit(&self) -> Result<OwnedSemaphorePermit, ApiError> {
        Arc::clone(&self.permits).try_acquire_owned().map_err(|_| ApiError::too_many_requests())
    }

    pub(crate) fn kubelets(&self) -> Result<Arc<dyn Kubelets>, ApiError> {
        let missing = || ApiError::unavailable("error dialing backend: this API server cannot reach any node");
        self.kubelets.get().cloned().ok_or_else(missing)
    }
}
