//! Adapts the heap of a long-running process to its size and activity.

use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeValLike;
use tokio::time::sleep;

/// The time allowed for startup, and the interval between idle checks.
const PERIOD: Duration = Duration::from_secs(60);

/// The process is idle if it was busy for less than this in one period. A busy process would only have to fault the
/// released memory back in.
const IDLE_BUSY_MAX: Duration = Duration::from_secs(3);

/// From this much anonymous memory on, a faster allocator is worth its overhead.
const LARGE_KIB: u64 = 48 << 10;

/// The interval between checks of the process's size.
const SIZE_PERIOD: Duration = Duration::from_secs(2);

/// The process is active if it used this much CPU time in one [`SIZE_PERIOD`], which is 5% of a core.
const ACTIVE_BUSY_MIN: Duration = Duration::from_millis(100);

/// Switches to mimalloc once the process is large (ADR 062).
pub(crate) async fn switch_allocator_when_large() {
    let mut cpu_time = Duration::ZERO;
    loop {
        clock::tick(SIZE_PERIOD).await;

        // An idle process gains nothing from the switch.
        let earlier = std::mem::replace(&mut cpu_time, busy());
        let is_active = cpu_time.saturating_sub(earlier) >= ACTIVE_BUSY_MIN;
        if !is_active || anonymous_kib() < Some(LARGE_KIB) {
            continue;
        }

        // mimalloc maps 128 MiB or more at once, which an rlimit counts as used.
        if connection_budget::address_space_limit().is_none() {
            malloc_tuning::use_mimalloc();
        }
        return;
    }
}

fn anonymous_kib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?.split_whitespace().next()?.parse().ok()
}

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

/// Returns the CPU time of all threads. The ingress, DNS and the overlay run outside the main runtime.
fn busy() -> Duration {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Duration::ZERO };
    let total = usage.user_time() + usage.system_time();
    Duration::from_micros(total.num_microseconds().unsigned_abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_includes_written_memory() {
        let _written = std::hint::black_box(vec![1_u8; (LARGE_KIB << 10) as usize]);
        assert!((LARGE_KIB..LARGE_KIB * 100).contains(&anonymous_kib().unwrap()));
    }
}
