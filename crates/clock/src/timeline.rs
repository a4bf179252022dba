//! The history of a wall clock's steps, and what it says about the age of a stored time. It reads no clock.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};

/// 2025-01-01, before the first release. A clock that shows an earlier time has not been set.
pub const EARLIEST: Timestamp = Timestamp::constant(1_735_689_600, 0);

/// How far in the future a stored time may be and still be believed, because other nodes' clocks differ a little.
pub const TOLERANCE: SignedDuration = SignedDuration::from_secs(30);

/// The smallest jump that counts as a step. Time services slew smaller errors away.
const STEP_MIN: SignedDuration = SignedDuration::from_secs(5);

/// The longest gap between two runs that counts as a plain restart. A longer one may be a step.
const RESTART_MAX: SignedDuration = SignedDuration::from_mins(10);

/// How long after a start nothing is deleted by age, which gives a time service the chance to set the clock.
const START_HOLD: Duration = Duration::from_secs(600);

/// How long after a step the clock may not have been compared with those of the other nodes.
const COMPARISON_TIME: Duration = Duration::from_secs(5);

/// The number of steps that are remembered.
const STEPS_MAX: usize = 32;

/// A jump of the wall clock.
#[derive(Clone, Copy, Debug)]
struct Step {
    uptime: Duration,
    from: Timestamp,
    to: Timestamp,
}

/// A reading of the wall clock, with the steps that led to it.
#[derive(Clone, Debug)]
pub struct Timeline {
    now: Timestamp,
    /// The monotonic time since the first reading.
    uptime: Duration,
    /// Oldest first.
    steps: Vec<Step>,
    step_count: u64,
    shift: SignedDuration,
    /// The uptime at which the clock came into doubt.
    doubted_at: Option<Duration>,
    /// How far the clock is behind a majority of the voters. Zero unless they have outvoted it since its last step.
    correction: SignedDuration,
}

impl Timeline {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            now,
            uptime: Duration::ZERO,
            steps: Vec::new(),
            step_count: 0,
            shift: SignedDuration::ZERO,
            doubted_at: None,
            correction: SignedDuration::ZERO,
        }
    }

    /// Records a reading of both clocks.
    pub(crate) fn advance(&mut self, now: Timestamp, uptime: Duration) {
        let expected = self.now.checked_add(uptime.saturating_sub(self.uptime)).unwrap_or(now);
        let jump = now.duration_since(expected);

        if jump.abs() >= STEP_MIN {
            if self.steps.len() == STEPS_MAX {
                self.steps.remove(0);
            }
            self.steps.push(Step { uptime, from: expected, to: now });
            self.step_count += 1;
            self.shift += jump;
            self.correction = SignedDuration::ZERO;
        }

        self.now = now;
        self.uptime = uptime;
    }

    /// Records what the clock showed when the previous process last ran. A machine that was off for a month cannot be
    /// distinguished from one whose clock is a month ahead, so both count as a step.
    pub(crate) fn resume(&mut self, last_run: Timestamp) {
        let gap = self.now.duration_since(last_run);
        if self.steps.is_empty() && !(-STEP_MIN..RESTART_MAX).contains(&gap) {
            self.steps.push(Step { uptime: self.uptime, from: last_run, to: self.now });
        }
    }

    pub(crate) fn set_in_doubt(&mut self, is_in_doubt: bool) {
        self.doubted_at = is_in_doubt.then(|| self.doubted_at.unwrap_or(self.uptime));
    }

    pub(crate) fn set_correction(&mut self, correction: SignedDuration) {
        self.correction = correction;
    }

    /// Returns the time of this reading.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns the time that lies `elapsed` before this reading.
    #[must_use]
    pub fn ago(&self, elapsed: Duration) -> Timestamp {
        self.now.checked_sub(elapsed).unwrap_or(Timestamp::MIN)
    }

    /// Returns the number of steps while this process ran.
    #[must_use]
    pub fn step_count(&self) -> u64 {
        self.step_count
    }

    /// Returns the sum of the steps while this process ran.
    #[must_use]
    pub fn shift(&self) -> SignedDuration {
        self.shift
    }

    /// Returns the size of the last step, which is negative if the clock was set back.
    #[must_use]
    pub fn last_step(&self) -> Option<SignedDuration> {
        self.steps.last().map(|step| step.to.duration_since(step.from))
    }

    /// Returns how long this process has run without a step.
    #[must_use]
    pub fn steady_for(&self) -> Duration {
        self.steps.last().map_or(self.uptime, |step| self.since(step.uptime))
    }

    /// Returns whether the clock is not set, or other nodes contradict it.
    #[must_use]
    pub fn is_in_doubt(&self) -> bool {
        self.doubted_at.is_some() || self.now < EARLIEST
    }

    /// Returns whether a majority of the voters agrees on another time.
    #[must_use]
    pub fn is_outvoted(&self) -> bool {
        !self.correction.is_zero()
    }

    /// Converts a time of this clock to that of the voters, if they outvote it.
    #[must_use]
    pub fn corrected(&self, time: Timestamp) -> Timestamp {
        time.checked_add(self.correction).unwrap_or(time)
    }

    /// Returns how much longer the other nodes may take to contradict a recent step. Zero if there is none.
    #[must_use]
    pub fn settles_in(&self) -> Duration {
        if self.step_count == 0 { Duration::ZERO } else { COMPARISON_TIME.saturating_sub(self.steady_for()) }
    }

    /// Converts the stored time of a past event to the present clock, so that steps do not count toward its age.
    ///
    /// If the clock showed that time more than once, the latest counts. Returns `None` if the time cannot be right and
    /// no step explains it.
    #[must_use]
    pub fn rebase(&self, stored: Timestamp) -> Option<Timestamp> {
        let is_future = stored.duration_since(self.now) > TOLERANCE;
        let is_unset = stored < EARLIEST && self.now >= EARLIEST;
        let mut latest = (!is_future && !is_unset).then_some(stored);

        let mut period_start = None;
        for step in &self.steps {
            // Stored times are rounded down to seconds, and a step is noticed a moment after it happens.
            let is_after_start = match period_start {
                Some(start) => stored.duration_since(start) > -STEP_MIN,
                None => stored >= EARLIEST || step.from < EARLIEST,
            };
            if is_after_start && stored <= step.from {
                let age_at_step = step.from.duration_since(stored).unsigned_abs();
                latest = latest.max(Some(self.ago(age_at_step + self.since(step.uptime))));
            }
            period_start = Some(step.to);
        }

        latest
    }

    /// Returns how old data must look before it is deleted, if it is to be retained for `retention`. The result reaches
    /// back to the earliest time that the clock showed during that period.
    #[must_use]
    pub fn safe_age(&self, retention: Duration) -> Duration {
        let is_starting = self.uptime < retention.min(START_HOLD);
        // Once the doubt has lasted for the whole retention, all data from before it has expired by any clock.
        let is_doubted = self.doubted_at.is_some_and(|at| self.since(at) < retention);

        let mut oldest = if is_starting || is_doubted { Timestamp::UNIX_EPOCH } else { self.now };
        let mut period_start = Timestamp::MIN;
        for step in &self.steps {
            if let Some(rest) = retention.checked_sub(self.since(step.uptime)) {
                let shown = step.from.checked_sub(rest).unwrap_or(Timestamp::MIN);
                oldest = oldest.min(shown.max(period_start));
            }
            period_start = step.to.checked_sub(STEP_MIN).unwrap_or(step.to);
        }

        self.now.duration_since(oldest).unsigned_abs().max(retention)
    }

    fn since(&self, uptime: Duration) -> Duration {
        self.uptime.saturating_sub(uptime)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: i64 = 1_800_000_000;
    const MONTH: i64 = 30 * 86_400;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(START + second).unwrap()
    }

    /// Reads the clock every 1,000 s. Each reading is wrong by one of `errors`.
    fn timeline(last_run: i64, errors: &[i64]) -> Timeline {
        let mut timeline = Timeline::new(at(errors[0]));
        timeline.resume(at(last_run));
        for (uptime, error) in (0_i64..).step_by(1000).zip(errors) {
            timeline.advance(at(uptime + error), Duration::from_secs(uptime.unsigned_abs()));
        }
        timeline
    }

    #[test]
    fn steps_do_not_count_toward_an_age() {
        for (case, last_run, errors, stored, age) in [
            ("no step", 0, [0, 0, 0], 500, Some(1500)),
            ("a plain restart", -60, [0, 0, 0], -100, Some(2100)),
            ("ahead now", 0, [0, MONTH, MONTH], 500, Some(1500)),
            ("ahead now, stored before the start", 0, [0, MONTH, MONTH], -500, Some(2500)),
            ("behind now", 0, [0, -MONTH, -MONTH], 500, Some(1500)),
            ("stored before the error", 0, [0, MONTH, 0], 500, Some(1500)),
            ("stored while ahead", 0, [0, MONTH, 0], MONTH + 1500, Some(500)),
            ("stored while behind", 0, [0, -MONTH, 0], 1500 - MONTH, Some(500)),
            ("stored after a boot in 1970", 0, [-START, 0, 0], 500 - START, Some(1500)),
            ("stored before a boot in 1970", 0, [-START, -START, -START], -500, Some(2500)),
            ("booted ahead", 0, [MONTH, MONTH, MONTH], -500, Some(2500)),
            ("corrected during a restart", MONTH, [0, 0, 0], MONTH - 500, Some(2500)),
            ("stored before that error", MONTH, [0, 0, 0], -500, Some(2500)),
            ("another node is slightly ahead", 0, [0, 0, 0], 2010, Some(-10)),
            ("another node is far ahead", 0, [0, 0, 0], MONTH, None),
            ("another node is in 1970", 0, [0, 60, 60], 500 - START, None),
        ] {
            let timeline = timeline(last_run, &errors);
            let found = timeline.rebase(at(stored)).map(|time| timeline.now().duration_since(time).as_secs());
            assert_eq!(found, age, "{case}");
        }
    }

    #[test]
    fn retention_covers_every_time_that_the_clock_showed() {
        for (case, errors, oldest_retained) in [
            ("no step", &[0, 0, 0][..], 500),
            ("just started", &[0], -START),
            ("ahead", &[0, 0, MONTH], 500),
            ("booted ahead", &[MONTH, MONTH], -500),
            ("was ahead", &[0, MONTH, 0], 500),
            ("was behind", &[0, -MONTH, 0], 995 - MONTH),
            ("was behind long ago", &[0, -MONTH, 0, 0, 0], 2500),
        ] {
            let timeline = timeline(0, errors);
            assert_eq!(timeline.ago(timeline.safe_age(Duration::from_secs(1500))), at(oldest_retained), "{case}");
        }
    }

    #[test]
    fn step_discards_the_correction_and_needs_time_to_settle() {
        let mut timeline = timeline(0, &[0]);
        assert_eq!(timeline.settles_in(), Duration::ZERO);

        timeline.advance(at(MONTH), Duration::ZERO);
        timeline.set_correction(SignedDuration::from_secs(-MONTH));
        timeline.advance(at(MONTH + 2), Duration::from_secs(2));
        assert_eq!(timeline.corrected(timeline.now()), at(2));
        assert_eq!(timeline.settles_in(), Duration::from_secs(3));

        timeline.advance(at(9), Duration::from_secs(9));
        assert!(!timeline.is_outvoted());
        assert_eq!(timeline.corrected(timeline.now()), at(9));
    }

    #[test]
    fn doubt_suspends_deletion_for_one_retention() {
        let retention = Duration::from_secs(1000);
        let mut timeline = timeline(0, &[0, 0]);
        timeline.set_in_doubt(true);
        assert_eq!(timeline.ago(timeline.safe_age(retention)), Timestamp::UNIX_EPOCH);

        timeline.advance(at(2000), 2 * retention);
        timeline.set_in_doubt(true);
        assert_eq!(timeline.safe_age(retention), retention);
    }
}
