//! One grid of time for all that a process does again and again. Main function: [`tick`].
//!
//! On a machine at rest being woken costs more than what is done then. Who waits here for a period wakes together with all whose periods divide it.

use std::sync::LazyLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: LazyLock<Instant> = LazyLock::new(Instant::now);

/// Waits for the next multiple of a period: that long at most.
pub fn tick(period: Duration) -> Sleep {
    sleep_until(tick_after(Instant::now(), period))
}

/// How long it is until then.
#[must_use]
pub fn until_tick(period: Duration) -> Duration {
    let now = Instant::now();
    tick_after(now, period) - now
}

/// The first multiple of a period after a moment.
#[must_use]
pub fn tick_after(moment: Instant, period: Duration) -> Instant {
    let past = moment.saturating_duration_since(*ORIGIN).as_nanos() % period.as_nanos().max(1);
    moment + period - Duration::from_nanos(past as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_end_together_whenever_they_were_begun() {
        let at = |millis| *ORIGIN + Duration::from_millis(millis);
        for (moment, period, expect) in
            [(901, 100, 1000), (500, 500, 1000), (3, 1000, 1000), (1000, 100, 1100), (7, 0, 7)]
        {
            assert_eq!(tick_after(at(moment), Duration::from_millis(period)), at(expect), "{moment} {period}");
        }
    }
}
