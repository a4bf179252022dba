//! One grid of time for all that a process does again and again. Main functions: [`lay_grid`], [`tick`].
//!
//! On a machine at rest being woken costs more than what is done then. Who waits here for a period wakes together with all whose periods divide it.
//! A process that lays no grid waits whole periods: in a simulation each node has a clock of its own, which begins at no moment that repeats.

use std::sync::OnceLock;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep_until};

static ORIGIN: OnceLock<Instant> = OnceLock::new();

/// Has the periods of this process end together from now on.
pub fn lay_grid() {
    ORIGIN.get_or_init(Instant::now);
}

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
    multiple_after(ORIGIN.get().copied(), moment, period)
}

/// A moment put off to the next multiple of a period; as it is without a grid.
#[must_use]
pub fn on_grid(moment: Instant, period: Duration) -> Instant {
    ORIGIN.get().map_or(moment, |origin| multiple_after(Some(*origin), moment, period))
}

fn multiple_after(origin: Option<Instant>, moment: Instant, period: Duration) -> Instant {
    let since = origin.map_or(Duration::ZERO, |origin| moment.saturating_duration_since(origin));
    moment + period - Duration::from_nanos((since.as_nanos() % period.as_nanos().max(1)) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods_end_together_on_a_grid_and_are_whole_without_one() {
        let origin = Instant::now();
        let at = |millis| origin + Duration::from_millis(millis);
        for (moment, period, expect) in
            [(901, 100, 1000), (500, 500, 1000), (3, 1000, 1000), (1000, 100, 1100), (7, 0, 7)]
        {
            let after = |origin| multiple_after(origin, at(moment), Duration::from_millis(period));
            assert_eq!([after(Some(origin)), after(None)], [at(expect), at(moment + period)], "{moment} {period}");
        }
    }
}
