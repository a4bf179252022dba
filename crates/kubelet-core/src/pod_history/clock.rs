//! Adjusts a pod's timers after the wall clock has stepped (ADR 138).

use jiff::{SignedDuration, Timestamp};

use super::PodHistory;

impl PodHistory {
    /// Keeps the remaining grace periods as they were, and ends the backoffs that began in the future. `shift` is the sum
    /// of the clock's steps in this process.
    pub fn follow_clock(&mut self, now: Timestamp, shift: SignedDuration) {
        let step = shift - self.clock_shift.replace(shift).unwrap_or(shift);
        let moved = |time: Timestamp| time.checked_add(step).unwrap_or(time);

        if let Some(ending) = &mut self.ending {
            ending.since = moved(ending.since).min(now);
            ending.deadline = moved(ending.deadline);
        }

        for container in self.containers.values_mut() {
            container.restarts.last_at = container.restarts.last_at.map(|last| moved(last).min(now));
            if let Some(stop) = &mut container.stop {
                stop.deadline = moved(stop.deadline);
            }
        }

        for backoff in self.images.values_mut().chain(self.step_backoffs.values_mut()) {
            if backoff.last_at.is_some_and(|last| last > now) {
                backoff.last_at = Some(now);
                backoff.until = Some(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pod_history::{PodTermination, RETRY_MAX};

    #[test]
    fn a_step_neither_changes_a_grace_period_nor_prolongs_a_backoff() {
        let start = Timestamp::constant(1_800_000_000, 0);
        let grace = SignedDuration::from_secs(30);

        for step in [720, -720].map(SignedDuration::from_hours) {
            let ending = PodTermination { since: start, deadline: start + grace, grace_seconds: 30 };
            let mut history = PodHistory { ending: Some(ending), ..PodHistory::default() };
            history.step_backoffs.entry("sandbox".into()).or_default().record_failure("", start, RETRY_MAX);
            history.follow_clock(start, SignedDuration::ZERO);

            let now = start + step;
            history.follow_clock(now, step);
            history.follow_clock(now, step);

            assert_eq!(history.ending.unwrap().deadline, now + grace);
            assert!(history.step_backoffs["sandbox"].until <= Some(now));
        }
    }
}
