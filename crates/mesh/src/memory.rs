//! Returns unused memory of a long-running process to the operating system.

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

/// The time allowed for startup, and the interval between idle checks.
const PERIOD: Duration = Duration::from_secs(60);

/// The runtime is idle if it was busy for less than this in one period. A busy process would only have to fault the
/// released memory back in.
const RESTING: Duration = Duration::from_secs(3);

/// Releases the code pages that only startup needed, then trims the heap whenever the process is idle.
pub(crate) async fn give_back() {
    sleep(PERIOD).await;
    heap::leave_program();
    loop {
        let before = busy();
        sleep(PERIOD).await;
        if busy().saturating_sub(before) < RESTING {
            heap::trim();
        }
    }
}

fn busy() -> Duration {
    let metrics = Handle::current().metrics();
    (0..metrics.num_workers()).map(|worker| metrics.worker_total_busy_duration(worker)).sum()
}
