//! The queues of the audit backends, and their metrics.

use std::collections::BTreeMap;
use std::sync::Arc;

use monitoring_logs::audit::AuditFiles;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tokio::sync::Notify;

use crate::request::audit_trail::EventQueue;

/// The reason why events are missing from the files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Loss {
    RateLimit,
    QueueFull,
    WriteFailed,
}

impl Loss {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::RateLimit => "anonymous-rate-limit",
            Self::QueueFull => "queue-full",
            Self::WriteFailed => "write-failed",
        }
    }
}

/// The state of the audit backends.
#[derive(Debug, Default)]
pub(crate) struct AuditState {
    /// New events, which wait to be written to the file.
    pub(crate) events: Arc<EventQueue>,
    /// Events that wait to be sent to the webhook.
    pub(crate) for_webhook: EventQueue,
    /// Opened with the first event.
    pub(crate) files: Mutex<Option<AuditFiles>>,
    /// The numbers of lost events that the log itself does not show yet.
    pub(crate) unreported: Mutex<BTreeMap<Loss, u64>>,
    /// Notified when `unreported` grows.
    pub(crate) has_unreported: Notify,
    pub(crate) recorded: Counter,
    lost: Family<[(&'static str, &'static str); 1], Counter>,
}

impl AuditState {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("apiserver_audit_event", "Audit events recorded", self.recorded.clone());
        registry.register("apiserver_audit_error", "Audit events that a backend lost", self.lost.clone());
    }

    /// Schedules an event that reports a gap in the files.
    pub(crate) fn report_later(&self, loss: Loss, events: u64) {
        if events > 0 {
            *self.unreported.lock().entry(loss).or_default() += events;
            self.has_unreported.notify_one();
        }
    }

    /// Counts events that the backend `log` or `webhook` lost.
    pub(crate) fn count_lost(&self, backend: &'static str, events: u64) {
        self.lost.get_or_create(&[("plugin", backend)]).inc_by(events);
    }
}
