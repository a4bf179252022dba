//! The warnings of one request. They are sent with its response, whether it succeeds or fails.

use std::sync::Arc;

use parking_lot::Mutex;

/// Maximum number of warnings in a response. Each is an HTTP header, and clients limit the size of headers.
pub const WARNINGS_MAX: usize = 256;

/// Collects warnings. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct Warnings(Arc<Mutex<Vec<String>>>);

impl Warnings {
    /// Adds warnings, up to [`WARNINGS_MAX`] in total. Repetitions, such as those of a retried write, are dropped.
    pub(crate) fn add(&self, warnings: impl IntoIterator<Item = String>) {
        let mut all = self.0.lock();
        for warning in warnings {
            if all.len() < WARNINGS_MAX && !all.contains(&warning) {
                all.push(warning);
            }
        }
    }

    /// Removes and returns the warnings.
    pub(crate) fn take(&self) -> Vec<String> {
        std::mem::take(&mut self.0.lock())
    }
}
