//! Warnings that PodSecurity admission collects during a request.

use std::sync::Arc;

use auth::pod_security::LevelVersion;
use parking_lot::Mutex;

/// Warnings that admission returns to the client. If a request is admitted more than once, the last result is kept.
#[derive(Clone, Debug, Default)]
pub struct AdmissionWarnings(pub(crate) Arc<Mutex<Option<PendingWarning>>>);

#[derive(Clone, Debug)]
pub(crate) enum PendingWarning {
    Warning(String),
    /// The namespace now enforces a stricter level.
    Stricter(String, LevelVersion),
}

impl AdmissionWarnings {
    pub(crate) fn set(&self, warning: Option<PendingWarning>) {
        *self.0.lock() = warning;
    }
}
