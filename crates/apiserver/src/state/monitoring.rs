//! State that all monitoring queries share.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use monitoring_promql::Rule;
use parking_lot::Mutex;
use store::{Key, Revision};

use super::query_limits::Limits;
use crate::node_client::monitoring::MonitoringBackend;
use crate::status::ApiError;

/// The state of the monitoring endpoints: the backend (once set), cached rules and tenant limits.
#[derive(Default)]
pub struct MonitoringState {
    records: OnceLock<Arc<dyn MonitoringBackend>>,
    pub(crate) rules: Cache,
    pub(crate) limits: Limits,
}

impl std::fmt::Debug for MonitoringState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Archive({})", self.records.get().is_some())
    }
}

impl MonitoringState {
    /// Sets the backend. Only the first call has an effect.
    pub(crate) fn set_backend(&self, records: Arc<dyn MonitoringBackend>) {
        let _ = self.records.set(records);
    }

    pub(crate) fn records(&self) -> Result<Arc<dyn MonitoringBackend>, ApiError> {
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
