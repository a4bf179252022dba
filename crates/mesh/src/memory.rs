//! When a process that goes on gives memory back. Main function: [`give_back`].

use std::time::Duration;

use tokio::runtime::Handle;
use tokio::time::sleep;

/// By then a process has started, and so often it looks whether it rests.
const PERIOD: Duration = Duration::from_secs(60);

/// A runtime that was busy for less in a period rests: a busy one would soon need again what it gave back, and wait meanwhile.
const RESTING: Duration = Duration::from_secs(3);

/// What only the start needed of the program, once; then what is free, whenever it rests.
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
