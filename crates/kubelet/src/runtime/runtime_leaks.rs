//! Periodically has the container runtime remove the shims, tasks and mounts that a crash left behind.

use std::time::Duration;

use container_runtime::ContainerRuntime;
use tokio::time::{MissedTickBehavior, interval};
use tracing::warn;

use crate::network::error_chain;
use crate::runtime::runtime_cache::RuntimeCache;

/// The same as the resync interval, so that an idle node wakes up once for both.
const INTERVAL: Duration = Duration::from_secs(60);

/// Periodically removes the runtime's leaked shims and mounts, until dropped.
pub(crate) async fn collect(runtime: &dyn ContainerRuntime, cache: &RuntimeCache) {
    let mut ticks = interval(INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    loop {
        ticks.tick().await;

        // An outage of the runtime is reported elsewhere.
        if let Err(error) = runtime.collect_leaks().await
            && cache.outage().is_none()
        {
            warn!(error = error_chain(&error), "failed to collect leaked shims and mounts");
        }
    }
}
