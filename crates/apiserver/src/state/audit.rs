//! The queues of the audit backends, and their metrics.

use std::sync::Arc;

use monitoring_logs::audit::AuditFiles;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::request::audit_trail::EventQueue;

/// The state of the audit backends.
#[derive(Debug, Default)]
pub(crate) struct AuditState {
    /// New events, which wait to be written to the file.
    pub(crate) events: Arc<EventQueue>,
    /// Events that wait to be sent to the webhook.
    pub(crate) for_webhook: EventQueue,
    /// Opened with the first event.
    pub(crate) files: Mutex<Option<AuditFiles>>,
    pub(crate) recorded: Counter,
    lost: Family<[(&'static str, &'static str); 1], Counter>,
}

impl AuditState {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("apiserver_audit_event", "Audit events recorded", self.recorded.clone());
        registry.register("apiserver_audit_error", "Audit events that a backend lost", self.lost.clone());
    }

    /// Counts events that the backend `log` or `webhook` lost.
    pub(crate) fn count_lost(&self, backend: &'static str, events: u64) {
        self.lost.get_or_create(&[("plugin", backend)]).inc_by(events);
    }
}
