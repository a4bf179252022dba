//! State that all image requests share.

use std::sync::{Arc, OnceLock};

use tokio::sync::Semaphore;

use crate::node_client::images::ImageBackend;

/// Maximum concurrent uploads and replications. They are long-running, so flow control does not limit them.
const TRANSFERS_MAX: usize = 16;

/// The state of the image endpoints.
#[derive(Debug)]
pub(crate) struct ImagesState {
    /// The backend, once the node has set it.
    pub(crate) backend: OnceLock<Arc<dyn ImageBackend>>,
    pub(crate) transfers: Semaphore,
}

impl Default for ImagesState {
    fn default() -> Self {
        Self { backend: OnceLock::new(), transfers: Semaphore::new(TRANSFERS_MAX) }
    }
}
