//! Follows the device health that DRA drivers report, for `allocatedResourcesStatus` in container statuses.
//!
//! See <https://kubernetes.io/docs/concepts/scheduling-eviction/dynamic-resource-allocation/#device-health-monitoring>.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::join_all;
use kubelet_core::observed::DeviceHealth;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, sleep_until};
use tonic::{Code, Status};
use tracing::debug;

use super::Device;
use super::driver::Driver;
use super::wire::{HealthReport, HealthResponse};
use crate::context::KubeletContext;

/// How long a report is valid, unless the driver says otherwise.
const DEFAULT_VALIDITY: Duration = Duration::from_secs(30);

/// The longest validity that a driver can request.
const MAX_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);

/// Pause before a stream that has ended is opened again.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The API's limit for a health message, in bytes.
const MESSAGE_LIMIT: usize = 1024;

/// One driver's reports and their expiry times, by pool and device.
type Reports = BTreeMap<(String, String), (DeviceHealth, Instant)>;

/// The current reports, by driver.
#[derive(Debug, Default)]
pub(super) struct HealthCache(Mutex<BTreeMap<String, Reports>>);

impl HealthCache {
    pub(super) fn get(&self, device: &Device) -> DeviceHealth {
        let drivers = self.0.lock();
        let report = drivers.get(&device.driver).and_then(|all| all.get(&(device.pool.clone(), device.device.clone())));
        report.map_or(DeviceHealth::new("Unknown"), |(health, _)| health.clone())
    }

    /// Stores new reports and drops expired ones. Returns whether any device's health changed.
    fn update(&self, driver: &str, reports: Vec<HealthReport>, now: Instant) -> bool {
        let mut drivers = self.0.lock();
        let known = drivers.entry(driver.to_owned()).or_default();
        let before = known.len();
        known.retain(|_, (_, expires)| *expires > now);
        let mut changed = known.len() != before;
        for report in reports {
            let seconds = u64::try_from(report.timeout_seconds).ok().filter(|seconds| *seconds > 0);
            let validity = seconds.map_or(DEFAULT_VALIDITY, Duration::from_secs).min(MAX_VALIDITY);
            let (health, id) = (health(&report), report.device.unwrap_or_default());
            let old = known.insert((id.pool, id.device), (health.clone(), now + validity));
            changed |= old.is_none_or(|(old, _)| old != health);
        }
        changed
    }

    fn next_expiry(&self, driver: &str) -> Option<Instant> {
        self.0.lock().get(driver)?.values().map(|(_, expires)| *expires).min()
    }

    /// Drops the reports of the drivers that `keep` rejects. Returns whether there were any.
    fn retain(&self, keep: impl Fn(&str) -> bool) -> bool {
        self.0.lock().extract_if(.., |driver, _| !keep(driver)).filter(|(_, reports)| !reports.is_empty()).count() > 0
    }
}

fn health(report: &HealthReport) -> DeviceHealth {
    let status = match report.health {
        1 => "Healthy",
        2 => "Unhealthy",
        _ => "Unknown",
    };
    let message = match report.message.len() > MESSAGE_LIMIT {
        true => format!("{}...", &report.message[..report.message.floor_char_boundary(MESSAGE_LIMIT - 3)]),
        false => report.message.clone(),
    };
    DeviceHealth { status, message }
}

/// Follows the newest instance of every registered driver, until dropped.
pub(crate) async fn follow(kubelet: &KubeletContext) {
    let mut registered = kubelet.claims.drivers.subscribe();
    loop {
        let drivers = registered.borrow_and_update().clone();
        wake_if(kubelet, kubelet.claims.health.retain(|name| drivers.contains_key(name)));
        let streams =
            drivers.iter().filter_map(|(name, instances)| Some(follow_driver(kubelet, name, instances.last()?)));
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

/// Returns if the driver does not report health.
async fn follow_driver(kubelet: &KubeletContext, name: &str, driver: &Driver) {
    loop {
        let ended = read_stream(kubelet, name, driver).await;
        wake_if(kubelet, kubelet.claims.health.retain(|other| other != name));
        match ended {
            Err(status) if status.code() == Code::Unimplemented => return,
            ended => debug!(driver = name, error = ?ended.err(), "a DRA driver's health stream ended"),
        }
        sleep(RETRY_DELAY).await;
    }
}

async fn read_stream(kubelet: &KubeletContext, name: &str, driver: &Driver) -> Result<(), Status> {
    let (cache, mut stream) = (&kubelet.claims.health, driver.watch_health().await?);
    loop {
        let expiry = cache.next_expiry(name);
        let response = tokio::select! {
            response = stream.message() => response?,
            () = sleep_until(expiry.unwrap_or_else(Instant::now)), if expiry.is_some() => Some(HealthResponse::default()),
        };
        let Some(response) = response else { return Ok(()) };
        wake_if(kubelet, cache.update(name, response.devices, Instant::now()));
    }
}

fn wake_if(kubelet: &KubeletContext, changed: bool) {
    if changed {
        kubelet.claims.pods().iter().for_each(|uid| kubelet.wake(uid));
    }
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
        let (cache, start) = (HealthCache::default(), Instant::now());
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
