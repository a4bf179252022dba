//! Renews this node's Lease.

use std::time::Duration;

use api::kinds::lease::LEASE;
use api::meta;
use api_common::ApiError;
use api_common::client::PatchType;
use api_json::{Value, json};
use api_views::Node;
use kubelet_core::node::lease::Schedule;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tracing::debug;

use super::Handles;
use super::registration::{lease, renewal};

const NAMESPACE: &str = "kube-node-lease";

/// If this annotation is `true`, the node lifecycle controller shortens the Lease while the node is down.
const EXTENDED: &str = "mesh.dev/extended";

/// Tracks when the Lease is due.
pub(super) struct LeaseRenewer {
    due: Mutex<Instant>,
    /// The setting `nodeLeaseDurationSeconds`, as last seen.
    configured: Mutex<Option<Duration>>,
    clock_steps: Mutex<watch::Receiver<clock::Timeline>>,
}

impl LeaseRenewer {
    pub(super) fn new() -> Self {
        Self { due: Mutex::new(Instant::now()), configured: Mutex::default(), clock_steps: Mutex::new(clock::steps()) }
    }

    pub(super) fn make_due(&self) {
        *self.due.lock() = Instant::now();
    }

    /// Renews the Lease if it is due, and returns the delay until the next renewal. Returns `None` if renewal fails,
    /// for example without quorum. The Lease then correctly goes stale.
    pub(super) async fn renew_if_due(&self, handles: &Handles, node: &Node) -> Option<Duration> {
        // After a jump of the wall clock, the renewal time in the stored Lease is wrong.
        if self.clock_steps.lock().borrow_and_update().has_changed() {
            self.make_due();
        }

        let configured = handles.node_info.get().config.lease;
        if std::mem::replace(&mut *self.configured.lock(), configured) != configured {
            self.make_due();
        }

        let remaining = *self.due.lock() - Instant::now();
        if !remaining.is_zero() {
            return Some(remaining);
        }

        let schedule = schedule(handles);
        if let Err(error) = renew(handles, node, schedule.lease_duration()).await {
            debug!(%error, "cannot renew the node Lease");
            return None;
        }

        let delay = schedule.next_renewal(clock::now());
        *self.due.lock() = Instant::now() + delay;
        Some(delay)
    }
}

/// Returns the schedule for the current settings and cluster size.
pub(super) fn schedule(handles: &Handles) -> Schedule {
    let nodes = handles.membership.borrow().as_ref().map_or(1, |membership| membership.nodes);
    Schedule::new(handles.node_info.get().config.lease, nodes)
}

/// Renews the node's Lease, or creates it if it does not exist. Returns the stored Lease.
async fn renew(handles: &Handles, node: &Node, duration: Duration) -> Result<Value, ApiError> {
    let spec = renewal(&handles.name, duration, clock::now());
    let annotations = json!({ EXTENDED: handles.node_info.get().config.lease.is_none().to_string() });
    let patch = json!({ "metadata": { "annotations": annotations }, "spec": spec });

    match handles.api.patch(&LEASE, NAMESPACE, &handles.name, "", &patch, PatchType::MergePatch).await {
        Err(error) if error.code() == 404 => {
            let mut object = lease(&handles.name, node.metadata().uid(), &spec);
            meta::set(&mut object, "annotations", Some(annotations));
            handles.api.create(&LEASE, NAMESPACE, &object).await
        }
        result => result,
    }
}
