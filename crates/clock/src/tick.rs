//! Aligns a process's periodic timers to a common grid.
//!
//! On an idle machine, a wake-up costs more than the work done in it. A task that waits here wakes together with all
//! tasks whose periods divide its own. Without [`enable_grid`], every wait lasts a full period. Simulations rely on
//! that, because each node has its own clock with no reproducible origin.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Aligns all later ticks in this process.
pub fn enable_grid() {
    ORIGIN.get_or_init(Instant::now);
}

/// Sleeps until the next multiple of `period`, which is at most one period away.
pub fn tick(period: Duration) -> Sleep {
    sleep_until(tick_after(Instant::now(), period))
}

/// Returns the time until the next multiple of `period`.
#[must_use]
pub fn until_tick(period: Duration) -> Duration {
    let now = Instant::now();
    tick_after(now, period) - now
}

/// Returns the first multiple of `period` after `moment`.
#[must_use]
pub fn tick_after(moment: Instant, period: Duration) -> Instant {
    multiple_after(ORIGIN.get().copied(), moment, period)
}

/// Rounds `moment` up to the next multiple of `period`. Returns it unchanged if the grid is not enabled.
#[must_use]
pub fn on_grid(moment: Instant, period: Duration) -> Instant {
    ORIGIN.get().map_or(moment, |origin| multiple_after(Some(*origin), moment, period))
}

fn multiple_after(origin: Option<Instant>, moment: Instant, period: Duration) -> Instant {
    let since = origin.map_or(Duration::ZERO, |origin| moment.saturating_duration_since(origin));
    moment + period - Duration::from_nanos((since.as_nanos() % period.as_nanos().max(1)) as u64)
}

/// Returns the period of a scan over `size` items, so that its cost per second does not grow with their number. It is
/// `shortest` for up to `per_period` items, and never longer than `longest`.
#[must_use]
pub fn scan_period(shortest: Duration, longest: Duration, size: u64, per_period: u64) -> Duration {
    let periods = u32::try_from(size.div_ceil(per_period)).unwrap_or(u32::MAX);
    shortest.saturating_mul(periods).clamp(shortest, longest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_align_only_with_a_grid() {
        let origin = Instant::now();
        let at = |millis| origin + Duration::from_millis(millis);
        for (moment, period, expect) in
            [(901, 100, 1000), (500, 500, 1000), (3, 1000, 1000), (1000, 100, 1100), (7, 0, 7)]
        {
            let after = |origin| multiple_after(origin, at(moment), Duration::from_millis(period));
            assert_eq!([after(Some(origin)), after(None)], [at(expect), at(moment + period)], "{moment} {period}");
        }
    }

    #[test]
    fn a_larger_scan_runs_less_often() {
        for (size, seconds) in [(0, 10), (100, 10), (101, 20), (3_000, 300), (u64::MAX, 600)] {
            let period = scan_period(Duration::from_secs(10), Duration::from_secs(600), size, 100);
            assert_eq!(period.as_secs(), seconds, "{size} items");
        }
    }
}
