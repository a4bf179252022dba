//! Returns unused memory of a long-running process to the operating system.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

/// The time allowed for startup, and the interval between idle checks.
const PERIOD: Duration = Duration::from_secs(60);

/// The runtime is idle if it was busy for less than this in one period. A busy process would only have to fault the
/// released memory back in.
const IDLE_BUSY_MAX: Duration = Duration::from_secs(3);

/// Releases the code pages that only startup needed, then trims the heap whenever the process is idle.
pub(crate) async fn release_when_idle() {
    sleep(PERIOD).await;
    malloc_tuning::release_binary_pages();
    loop {
        let before = busy();
        sleep(PERIOD).await;
        if busy().saturating_sub(before) < IDLE_BUSY_MAX {
            malloc_tuning::trim();
        }
    }
}

fn busy() -> Duration {
    let metrics = Handle::current().metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}
