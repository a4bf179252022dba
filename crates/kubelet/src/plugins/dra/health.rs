//! Follows the device health that DRA drivers report, for `allocatedResourcesStatus` in container statuses.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#device-health-monitoring>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kubelet_core::observed::DeviceHealth;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};
use tracing::debug;

use super::driver::Driver;
use super::wire::{HealthReport, HealthResponse};
use super::{Device, DraManager};
use crate::pods::pod_queue::PodQueue;

/// How long a report is valid, unless the driver says otherwise.
const DEFAULT_VALIDITY: Duration = Duration::from_secs(30);

/// The longest validity that a driver can request.
const MAX_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

/// Pause before a stream that has ended is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The API's limit for a health message, in bytes.
const MESSAGE_LIMIT: usize = 1024;

/// Values of the API's `HealthStatus`.
const HEALTHY: i32 = 1;
const UNHEALTHY: i32 = 2;

/// One driver's reports, by pool and device.
type Reports = BTreeMap<(String, String), CachedReport>;

#[derive(Debug)]
struct CachedReport {
    health: DeviceHealth,
    expires_at: Instant,
}

/// The current reports, by driver.
#[derive(Debug, Default)]
pub(super) struct HealthCache(Mutex<BTreeMap<String, Reports>>);

impl HealthCache {
    pub(super) fn get(&self, device: &Device) -> DeviceHealth {
        let key = (device.pool.clone(), device.device.clone());

        let drivers = self.0.lock();
        let report = drivers.get(&device.driver).and_then(|reports| reports.get(&key));
        report.map_or(DeviceHealth::new("Unknown"), |report| report.health.clone())
    }

    /// Stores new reports and drops expired ones. Returns whether any device's health changed.
    fn update(&self, driver: &str, reports: Vec<HealthReport>, now: Instant) -> bool {
        let mut drivers = self.0.lock();
        let cached = drivers.entry(driver.to_owned()).or_default();

        let before = cached.len();
        cached.retain(|_, report| report.expires_at > now);
        let mut changed = cached.len() != before;

        for report in reports {
            let health = health(&report);
            let expires_at = now + validity(&report);
            let id = report.device.unwrap_or_default();

            let previous = cached.insert((id.pool, id.device), CachedReport { health: health.clone(), expires_at });
            changed |= previous.is_none_or(|previous| previous.health != health);
        }

        changed
    }

    fn next_expiry(&self, driver: &str) -> Option<Instant> {
        self.0.lock().get(driver)?.values().map(|report| report.expires_at).min()
    }

    /// Drops the reports of the drivers that `keep` rejects. Returns whether there were any.
    fn retain(&self, keep: impl Fn(&str) -> bool) -> bool {
        let mut drivers = self.0.lock();
        let had_reports = drivers.iter().any(|(driver, reports)| !keep(driver) && !reports.is_empty());

        drivers.retain(|driver, _| keep(driver));
        had_reports
    }
}

fn validity(report: &HealthReport) -> Duration {
    match u64::try_from(report.timeout_seconds) {
        Ok(0) | Err(_) => DEFAULT_VALIDITY,
        Ok(seconds) => Duration::from_secs(seconds).min(MAX_VALIDITY),
    }
}

fn health(report: &HealthReport) -> DeviceHealth {
    let status = match report.health {
        HEALTHY => "Healthy",
        UNHEALTHY => "Unhealthy",
        _ => "Unknown",
    };

    let mut message = report.message.clone();
    if message.len() > MESSAGE_LIMIT {
        let ellipsis = "...";
        message.truncate(message.floor_char_boundary(MESSAGE_LIMIT - ellipsis.len()));
        message.push_str(ellipsis);
    }

    DeviceHealth { status, message }
}

#[derive(Clone)]
pub(crate) struct Handles {
    pub(crate) claims: Arc<DraManager>,
    pub(crate) queue: PodQueue,
}

/// Follows the newest instance of every registered driver, until dropped.
pub(crate) async fn follow(handles: Handles) {
    let mut registered = handles.claims.drivers.subscribe();
    loop {
        let drivers = registered.borrow_and_update().clone();
        if handles.claims.health.retain(|name| drivers.contains_key(name)) {
            wake_pods(&handles);
        }

        let streams =
            drivers.iter().filter_map(|(name, instances)| Some(follow_driver(&handles, name, instances.last()?)));
        let streams = async {
            join_all(streams).await;
            std::future::pending().await
        };
        tokio::select! {
            changed = registered.changed() => if changed.is_err() { return },
            () = streams => {}
        }
    }
}

/// Follows a driver's health stream and reconnects when it ends. Returns only if the driver does not report health.
async fn follow_driver(handles: &Handles, name: &str, driver: &Driver) {
    loop {
        let result = read_stream(handles, name, driver).await;
        if handles.claims.health.retain(|other| other != name) {
            wake_pods(handles);
        }

        match result {
            Err(status) if status.code() == Code::Unimplemented => return,
            result => debug!(driver = name, error = ?result.err(), "a DRA driver's health stream ended"),
        }

        sleep(RETRY_DELAY).await;
    }
}

/// Copies a driver's device health reports to the cache until its stream ends, and syncs pods when health changes.
async fn read_stream(handles: &Handles, name: &str, driver: &Driver) -> Result<(), Status> {
    let cache = &handles.claims.health;
    let mut stream = driver.watch_health().await?;

    loop {
        // When a report expires, an empty update drops it.
        let expiry = cache.next_expiry(name);
        let response = tokio::select! {
            response = stream.message() => response?,
            () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => Some(HealthResponse::default()),
        };
        let Some(response) = response else { return Ok(()) };

        if cache.update(name, response.devices, Instant::now()) {
            wake_pods(handles);
        }
    }
}

fn wake_pods(handles: &Handles) {
    handles.queue.wake_each(&handles.claims.pods());
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::dra::wire::DeviceId;

    fn report(health: i32, timeout_seconds: i64, message: &str) -> Vec<HealthReport> {
        let device = Some(DeviceId { pool: "p".into(), device: "d".into() });
        vec![HealthReport { device, health, timeout_seconds, message: message.into() }]
    }

    #[test]
    fn health_is_unknown_without_a_current_report() {
        let cache = HealthCache::default();
        let start = Instant::now();
        let device = Device { driver: "gpu".into(), pool: "p".into(), device: "d".into(), ..Device::default() };
        let steps = [
            (0, Vec::new(), false, "Unknown"),
            (0, report(1, 0, ""), true, "Healthy"),
            (20, report(1, -1, ""), false, "Healthy"),
            (49, Vec::new(), false, "Healthy"),
            (50, Vec::new(), true, "Unknown"),
            (50, report(2, i64::MAX, "hot"), true, "Unhealthy"),
            (5000, report(2, 60, "hotter"), true, "Unhealthy"),
        ];
        for (seconds, reports, changed, status) in steps {
            assert_eq!(cache.update("gpu", reports, start + Duration::from_secs(seconds)), changed, "at {seconds} s");
            assert_eq!(cache.get(&device).status, status, "at {seconds} s");
        }
        assert!(!cache.retain(|driver| driver == "gpu") && cache.retain(|_| false));
        assert_eq!(cache.get(&device), DeviceHealth::new("Unknown"));
    }

    #[test]
    fn long_messages_are_truncated_between_characters() {
        let message = health(&report(2, 0, &"°".repeat(600))[0]).message;
        assert_eq!(message, format!("{}...", "°".repeat(510)));
    }
}
