//! One run of a scenario through one proxy, and what its client and backend observe.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use parking_lot::Mutex;
use tokio::sync::Barrier;

use super::scenario::Scenario;
use crate::ingress::case::Protocol;
use crate::ingress::client::Ports;

pub(super) struct Transfer {
    pub(super) scenario: Scenario,
    pub(super) host: String,
    pub(super) protocol: Protocol,
    pub(super) ports: Ports,
    pub(super) all_clients: Barrier,
    /// Set when the sender reaches its last piece. They show whether a proxy buffers.
    pub(super) is_upload_sent: Arc<AtomicBool>,
    pub(super) is_download_sent: Arc<AtomicBool>,
    /// Concurrent clients can observe different values.
    facts: Mutex<BTreeMap<&'static str, BTreeSet<String>>>,
}

impl Transfer {
    pub(super) fn new(scenario: Scenario, host: String, protocol: Protocol, ports: Ports) -> Self {
        Self {
            all_clients: Barrier::new(scenario.clients.unwrap_or(1)),
            scenario,
            host,
            protocol,
            ports,
            is_upload_sent: Arc::default(),
            is_download_sent: Arc::default(),
            facts: Mutex::default(),
        }
    }

    pub(super) fn record(&self, name: &'static str, value: &str) {
        self.facts.lock().entry(name).or_default().insert(value.to_owned());
    }

    pub(super) fn facts(&self) -> BTreeMap<&'static str, String> {
        let facts = self.facts.lock().clone();
        facts.into_iter().map(|(name, values)| (name, Vec::from_iter(values).join(", "))).collect()
    }
}
