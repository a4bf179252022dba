//! Refreshes each driver's volume limit for this node at the interval in its CSIDriver object.
//!
//! See <https://kubernetes.io/docs/concepts/storage/storage-limits/>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::csi_driver::CSI_DRIVER;
use api_client::Informer;
use api_views::CSIDriver;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::Csi;
use super::wire::{Empty, NodeGetInfoResponse};
use crate::plugins::grpc::client::format_status;

/// The minimum refresh interval, as upstream.
const PERIOD_MIN: Duration = Duration::from_secs(10);

/// The sleep duration when no driver needs a refresh.
const NEVER: Duration = Duration::from_hours(24);

/// When one driver's limit is refreshed.
struct Timer {
    started_at: Instant,
    period: Duration,
}

impl Timer {
    fn due(&self) -> Instant {
        self.started_at + self.period
    }
}

/// Timers by driver name.
type Timers = BTreeMap<String, Timer>;

/// Refreshes the limits until dropped. A node without drivers starts no informer.
pub async fn run(csi: Arc<Csi>) {
    let mut drivers = csi.drivers.subscribe();
    while drivers.wait_for(|drivers| !drivers.is_empty()).await.is_ok() {
        follow(&csi).await;
    }
}

/// Refreshes the limits until no driver is left.
async fn follow(csi: &Csi) {
    let objects = Informer::start(csi.handles.api.clone(), &CSI_DRIVER, "", &[]);
    let mut object_changes = objects.changes();
    let mut drivers = csi.drivers.subscribe();
    let mut timers = Timers::new();

    loop {
        let names: Vec<String> = drivers.borrow_and_update().keys().cloned().collect();
        if names.is_empty() {
            return;
        }

        timers = update_timers(&timers, names, &objects);
        let due = timers.values().map(Timer::due).min().unwrap_or(Instant::now() + NEVER);
        tokio::select! {
            changed = drivers.changed() => if changed.is_err() { return },
            _ = object_changes.next() => {}
            () = sleep_until(due) => refresh_due(csi, &mut timers, due).await,
        }
    }
}

/// Returns a timer for each of these drivers that has an interval. A running timer keeps its start.
fn update_timers(previous: &Timers, drivers: Vec<String>, objects: &Informer) -> Timers {
    let now = Instant::now();

    let mut timers = Timers::new();
    for name in drivers {
        let Some(object) = objects.get("", &name) else { continue };
        let Some(period) = period(CSIDriver::of(&object)) else { continue };

        let started_at = previous.get(&name).map_or(now, |timer| timer.started_at);
        timers.insert(name, Timer { started_at, period });
    }

    timers
}

async fn refresh_due(csi: &Csi, timers: &mut Timers, due: Instant) {
    for (name, timer) in timers {
        if timer.due() <= due {
            timer.started_at = Instant::now();
            refresh(csi, name).await;
        }
    }
}

/// Returns a driver's refresh interval, if it has one.
pub(super) fn period(driver: &CSIDriver) -> Option<Duration> {
    let seconds = u64::try_from(driver.spec().node_allocatable_update_period_seconds_opt()?).ok()?;
    Some(Duration::from_secs(seconds).max(PERIOD_MIN))
}

/// Calls `NodeGetInfo` and stores the new limit, which then updates the CSINode.
pub(super) async fn refresh(csi: &Csi, name: &str) {
    let Some(driver) = csi.drivers.borrow().get(name).cloned() else { return };
    let info: NodeGetInfoResponse = match driver.call("/csi.v1.Node/NodeGetInfo", Empty {}).await {
        Ok(info) => info,
        Err(status) => {
            warn!(driver = name, error = format_status(&status), "cannot refresh the node's volume limit");
            return;
        }
    };

    csi.drivers.send_if_modified(|drivers| {
        let Some(driver) = drivers.get_mut(name) else { return false };
        let has_changed = driver.info.volumes_max != info.volumes_max;
        driver.info.volumes_max = info.volumes_max;
        has_changed
    });
}

#[cfg(test)]
mod tests {
    use api_json::{Value, json};

    use super::*;

    #[test]
    fn refresh_period_follows_csi_driver() {
        let of = |seconds: Value| period(&json!({ "spec": { "nodeAllocatableUpdatePeriodSeconds": seconds } }).into());
        assert_eq!(of(json!(60)), Some(Duration::from_secs(60)));
        assert_eq!(of(json!(1)), Some(PERIOD_MIN));
        assert_eq!(of(Value::Null), None);
    }
}
