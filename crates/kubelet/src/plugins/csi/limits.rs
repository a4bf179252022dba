//! Refreshes each driver's volume limit for this node at the interval in its CSIDriver object.
//!
//! See <https://kubernetes.io/docs/concepts/storage/storage-limits/>.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use api::kinds::csi_driver::CSI_DRIVER;
use api_client::Informer;
use api_json::Value;
use tokio::time::{Instant, sleep_until};
use tracing::warn;

use super::wire::{Empty, NodeGetInfoResponse};
use crate::context::KubeletContext;
use crate::plugins::grpc::client::format_status;

/// The minimum refresh interval, as upstream.
const PERIOD_MIN: Duration = Duration::from_secs(10);

/// The sleep duration when no driver needs a refresh.
const NEVER: Duration = Duration::from_hours(24);

/// Refreshes the limits until dropped. A node without drivers starts no informer.
pub async fn run(kubelet: Arc<KubeletContext>) {
    let mut drivers = kubelet.csi.drivers.subscribe();
    while drivers.wait_for(|drivers| !drivers.is_empty()).await.is_ok() {
        let objects = Informer::start(kubelet.api.clone(), &CSI_DRIVER, "", &[]);
        let (mut changes, mut refreshed_at) = (objects.changes(), BTreeMap::new());
        loop {
            let names: Vec<String> = drivers.borrow_and_update().keys().cloned().collect();
            if names.is_empty() {
                break;
            }
            let period = |name: &String| Some((name.clone(), period(objects.get("", name)?.as_ref())?));
            let periods: BTreeMap<String, Duration> = names.iter().filter_map(period).collect();
            refreshed_at.retain(|name, _| periods.contains_key(name));
            let now = Instant::now();
            let due = |(name, period): (&String, &Duration)| *refreshed_at.entry(name.clone()).or_insert(now) + *period;
            let due = periods.iter().map(due).min().unwrap_or(now + NEVER);
            tokio::select! {
                changed = drivers.changed() => if changed.is_err() { return },
                _ = changes.next() => {}
                () = sleep_until(due) => {
                    for (name, period) in &periods {
                        if refreshed_at.get(name).is_some_and(|at| *at + *period <= due) {
                            refreshed_at.insert(name.clone(), Instant::now());
                            refresh(&kubelet, name).await;
                        }
                    }
                }
            }
        }
    }
}

/// Returns a driver's refresh interval, if it has one.
pub(super) fn period(driver: &Value) -> Option<Duration> {
    let seconds = driver.pointer("/spec/nodeAllocatableUpdatePeriodSeconds")?.as_u64()?;
    Some(Duration::from_secs(seconds).max(PERIOD_MIN))
}

/// Calls `NodeGetInfo` and stores the new limit, which then updates the CSINode.
pub(super) async fn refresh(kubelet: &KubeletContext, name: &str) {
    let Some(driver) = kubelet.csi.drivers.borrow().get(name).cloned() else { return };
    let response: Result<NodeGetInfoResponse, _> = driver.call("/csi.v1.Node/NodeGetInfo", Empty {}).await;
    match response {
        Ok(response) => {
            _ = kubelet.csi.drivers.send_if_modified(|drivers| {
                let known = drivers.get_mut(name).filter(|known| known.info.volumes_max != response.volumes_max);
                known.map(|known| known.info.volumes_max = response.volumes_max).is_some()
            })
        }
        Err(status) => {
            warn!(driver = name, error = format_status(&status), "cannot refresh the node's volume limit")
        }
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn refresh_period_follows_csi_driver() {
        let of = |seconds: Value| period(&json!({ "spec": { "nodeAllocatableUpdatePeriodSeconds": seconds } }));
        assert_eq!(of(json!(60)), Some(Duration::from_secs(60)));
        assert_eq!(of(json!(1)), Some(PERIOD_MIN));
        assert_eq!(of(Value::Null), None);
    }
}
