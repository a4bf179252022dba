//! Warnings that PodSecurity admission collects during a request.

use std::sync::Arc;

use auth::pod_security::LevelVersion;
use parking_lot::Mutex;

/// What admission has to say to the client beside its verdict. The newest decision on a request counts.
#[derive(Clone, Debug, Default)]
pub struct Remarks(pub(crate) Arc<Mutex<Option<Remark>>>);

#[derive(Clone, Debug)]
pub(crate) enum Remark {
    Warning(String),
    /// This namespace allows less from now on.
    Stricter(String, LevelVersion),
}

impl Remarks {
    pub(crate) fn set(&self, remark: Option<Remark>) {
        *self.0.lock() = remark;
    }
}
