//! Makes a member return slowly after a fault, so that traffic does not flap. Times are durations since an arbitrary
//! fixed instant.

use std::time::Duration;

use super::{Duty, Fault, Faults, Fitness};

/// How long a fault must be gone after its first occurrence. The time doubles with each return of the fault.
const FIRST_HOLD: Duration = Duration::from_secs(10);

/// The longest hold-down time.
const LONGEST_HOLD: Duration = Duration::from_secs(160);

/// Earlier occurrences no longer count once a fault has been gone for this long.
const FORGET_AFTER: Duration = Duration::from_secs(600);

/// The history of one fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum HoldDown {
    /// There has been none for a long time.
    #[default]
    Clear,
    /// It is present.
    Failing {
        /// How long it will be held after its end.
        hold: Duration,
    },
    /// It has ended.
    Ended {
        /// When it ended.
        at: Duration,
        /// How long it is held from then on.
        hold: Duration,
    },
}

impl HoldDown {
    /// Records whether the fault is present, and returns whether it is present or still held.
    pub fn update(&mut self, is_failing: bool, now: Duration) -> bool {
        if matches!(*self, Self::Ended { at, .. } if now >= at + FORGET_AFTER) {
            *self = Self::Clear;
        }

        *self = match (*self, is_failing) {
            (Self::Clear, true) => Self::Failing { hold: FIRST_HOLD },
            (Self::Failing { hold }, false) => Self::Ended { at: now, hold },
            // No client has noticed this return.
            (Self::Ended { at, hold }, true) if now < at + hold => Self::Failing { hold },
            (Self::Ended { hold, .. }, true) => Self::Failing { hold: LONGEST_HOLD.min(hold * 2) },
            (unchanged, _) => unchanged,
        };

        is_failing || matches!(*self, Self::Ended { at, hold } if now < at + hold)
    }
}

/// Turns the faults that one process finds into its part of the member's [`Fitness`].
#[derive(Debug, Default)]
pub struct Damper([HoldDown; Fault::ALL.len()]);

impl Damper {
    /// Takes the present faults. Call it regularly until the result is fit.
    pub fn update(&mut self, failing: Faults, now: Duration) -> Fitness {
        let mut recent = Faults::default();

        for (fault, hold_down) in Fault::ALL.into_iter().zip(&mut self.0) {
            let is_held = hold_down.update(failing.contains(fault), now);
            recent.set(fault, is_held);

            // The API also fails on a healthy member, whenever the quorum is lost. That must not count against it.
            if !is_held && !Duty::Pods.faults().contains(&fault) {
                *hold_down = HoldDown::Clear;
            }
        }

        Fitness { failing, recent }
    }
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Returns the seconds at which a member with these periods of a fault becomes fit again.
    fn returns(fault: Fault, periods: &[Range<u64>]) -> Vec<u64> {
        let mut damper = Damper::default();
        let mut was_fit = true;
        let mut returns = Vec::new();

        for second in 0..3000 {
            let mut failing = Faults::default();
            failing.set(fault, periods.iter().any(|period| period.contains(&second)));

            let is_fit = damper.update(failing, Duration::from_secs(second)).is_fit();
            if is_fit && !was_fit {
                returns.push(second);
            }
            was_fit = is_fit;
        }
        returns
    }

    #[test]
    fn member_returns_later_each_time() {
        assert_eq!(returns(Fault::Link, &[0..5, 20..25, 50..55]), [15, 45, 95]);
        assert_eq!(returns(Fault::Link, &[0..5, 8..9, 12..13]), [23], "a flapping fault is one ejection");
        assert_eq!(returns(Fault::Link, &[0..5, 700..705]), [15, 715], "an old fault is forgotten");
        assert_eq!(returns(Fault::Api, &[0..5, 20..25]), [15, 35], "a lost quorum is not the member's doing");
    }

    #[test]
    fn hold_down_is_bounded() {
        let periods: Vec<Range<u64>> = (0..7).map(|round| round * 400..round * 400 + 1).collect();

        assert_eq!(returns(Fault::Link, &periods).last(), Some(&(2401 + LONGEST_HOLD.as_secs())));
    }
}
