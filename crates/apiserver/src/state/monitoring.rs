//! State that all monitoring queries share.

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use promql::Rule;
use store::{Key, Revision};

use super::query_limits::Limits;
use crate::{node_client::monitoring::Records, status::ApiError};

/// The state of the monitoring endpoints: the backend (once set), cached rules and tenant limits.
#[derive(Default)]
pub struct Archive {
    records: OnceLock<Arc<dyn Records>>,
    pub(crate) rules: Cache,
    pub(crate) limits: Limits,
}

impl std::fmt::Debug for Archive {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Archive({})", self.records.get().is_some())
    }
}

impl Archive {
    /// Sets the backend. Only the first call has an effect.
    pub(crate) fn recall(&self, records: Arc<dyn Records>) {
        let _ = self.records.set(records);
    }

    pub(crate) fn records(&self) -> Result<Arc<dyn Records>, ApiError> {
        let missing = || ApiError::unavailable("this API server cannot reach any node");
        self.records.get().cloned().ok_or_else(missing)
    }
}

/// Rules by the names that they record.
pub(crate) type Rules = BTreeMap<String, Vec<Rule>>;

/// The versions of the objects that were read, and their rules.
type Cached = (Vec<(Key, Revision)>, Arc<Rules>);

/// The cluster-wide rules that were read last. Tenants' rules are not cached, because their total size has no bound.
#[derive(Debug, Default)]
pub(crate) struct Cache(pub(crate) Mutex<Cached>);
