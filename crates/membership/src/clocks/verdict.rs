//! Decides whose clock is wrong.

use jiff::{SignedDuration, Timestamp};
use node_base::handles::problems::Problem;

/// The largest harmless difference between clocks. Beyond it, one API server rejects another's new tokens.
const SKEW_MAX: SignedDuration = SignedDuration::from_secs(60);

const SET_CLOCK: &str = "`timedatectl set-ntp true`, or `date -s` without a time service. Mesh needs no restart";

/// Another member's clock.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) name: String,
    pub(super) is_voter: bool,
    /// How far it is ahead of this node's.
    pub(super) ahead: SignedDuration,
    /// Whether the member already reports a problem with its clock.
    pub(super) doubts_itself: bool,
}

impl Reading {
    pub(super) fn differs(&self) -> bool {
        !self.is_near(SignedDuration::ZERO)
    }

    fn is_near(&self, ahead: SignedDuration) -> bool {
        (self.ahead - ahead).abs() <= SKEW_MAX
    }

    /// Returns whether the member's clock shows a plausible date. Machines without a hardware clock that boot together
    /// agree with each other, but must not outvote anyone.
    fn is_set(&self, now: Timestamp) -> bool {
        now.checked_add(self.ahead).is_ok_and(|time| time >= clock::EARLIEST)
    }
}

/// What a node concludes about its own clock.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Agreed,
    /// The clock shows a date before the first release.
    Unset,
    /// The clock is outvoted, or has jumped away from that of `peer`, which is `ahead` of it.
    Wrong {
        peer: String,
        ahead: SignedDuration,
    },
    /// The clock of `peer` differs, and `peer` does not report that. In a tie, either may be wrong.
    Differs {
        peer: String,
        ahead: SignedDuration,
        is_tie: bool,
    },
}

impl Verdict {
    /// Decides by a vote, in which each clock counts for all clocks that are near it. This node's clock is wrong if
    /// another has more votes, or as many and agreed with this one before its last jump, `last_step`.
    pub(super) fn of(now: Timestamp, last_step: Option<SignedDuration>, is_voter: bool, readings: &[Reading]) -> Self {
        if now < clock::EARLIEST {
            return Self::Unset;
        }

        let own_votes = 1 + readings.iter().filter(|reading| !reading.differs()).count();
        let votes = |rival: &Reading| readings.iter().filter(|reading| reading.is_near(rival.ahead)).count();
        let mut is_tie = false;

        for rival in readings.iter().filter(|reading| reading.differs() && reading.is_set(now)) {
            let has_equal_votes = votes(rival) == own_votes;
            let agreed_before_step = last_step.is_some_and(|step| rival.is_near(-step));
            if votes(rival) > own_votes || has_equal_votes && agreed_before_step {
                return Self::Wrong { peer: rival.name.clone(), ahead: rival.ahead };
            }
            is_tie |= has_equal_votes;
        }

        // Only voters report another node's clock, so that one fault is not listed for every worker.
        match readings.iter().find(|reading| reading.differs() && !reading.doubts_itself) {
            Some(other) if is_tie || is_voter => Self::Differs { peer: other.name.clone(), ahead: other.ahead, is_tie },
            _ => Self::Agreed,
        }
    }

    pub(super) fn is_in_doubt(&self) -> bool {
        matches!(self, Self::Unset | Self::Wrong { .. } | Self::Differs { is_tie: true, .. })
    }

    pub(super) fn problem(&self, node: &str) -> Option<Problem> {
        let fix = format!("set the clock of {node}: {SET_CLOCK}");

        match self {
            Self::Agreed => None,
            Self::Unset => Some(Problem::fail(
                "clock",
                format!("the clock of {node} is not set: it shows a date before 2025"),
                fix,
            )),
            Self::Wrong { peer, ahead } => Some(Problem::fail("clock", describe(node, -*ahead, peer), fix)),
            Self::Differs { peer, ahead, .. } => {
                let fix = format!("run `date -u` on {node} and {peer}, and set the wrong clock: {SET_CLOCK}");
                Some(Problem::warn("clock", describe(peer, *ahead, node), fix))
            }
        }
    }
}

/// Returns how far a majority of all voters is ahead of this node, or zero if no majority contradicts it. Other members
/// have no say, because they are less trusted.
pub(super) fn correction(now: Timestamp, voter_count: usize, readings: &[Reading]) -> SignedDuration {
    let rivals = || readings.iter().filter(|reading| reading.is_voter && reading.differs() && reading.is_set(now));
    let has_majority = |rival: &&Reading| 2 * rivals().filter(|other| other.is_near(rival.ahead)).count() > voter_count;

    rivals().find(has_majority).map_or(SignedDuration::ZERO, |rival| rival.ahead)
}

/// Says how far the clock of `node` is `ahead` of that of `other`. The offset is rounded, so that the text stays the
/// same between comparisons.
fn describe(node: &str, ahead: SignedDuration, other: &str) -> String {
    let seconds = ahead.as_secs().unsigned_abs();
    // Use minutes up to 100 minutes, and hours up to about 55 hours.
    let (unit, unit_seconds) = match seconds {
        ..6_000 => ("min", 60),
        6_000..200_000 => ("hours", 3_600),
        _ => ("days", 86_400),
    };
    // Round up from a third of the unit.
    let count = (seconds + unit_seconds * 2 / 3) / unit_seconds;
    let direction = if ahead.is_positive() { "ahead of" } else { "behind" };

    format!("the clock of {node} is about {count} {unit} {direction} that of {other}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Timestamp = Timestamp::constant(1_800_000_000, 0);
    const TO_1970: i64 = -1_800_000_000;

    fn readings(offsets: &[i64], doubts_itself: bool) -> Vec<Reading> {
        let ahead = offsets.iter().copied().map(SignedDuration::from_secs);
        ahead.map(|ahead| Reading { name: "peer".into(), is_voter: true, ahead, doubts_itself }).collect()
    }

    #[test]
    fn blames_the_right_node() {
        let own = Some("the clock of own is about 10 min ahead of that of peer");
        let peer = Some("the clock of peer is about 10 min behind that of own");

        for (case, offsets, step, peers_doubt, message, is_in_doubt) in [
            ("alone", &[][..], Some(600), false, None, false),
            ("close enough", &[50, -50], None, false, None, false),
            ("outvoted", &[-600, -601], None, false, own, true),
            ("the peer reports itself", &[0, -600], None, true, None, false),
            ("the peer has not noticed", &[0, -600], None, false, peer, false),
            ("jumped away from the only peer", &[-600], Some(600), false, own, true),
            ("the only peer jumped", &[-600], None, true, None, false),
            ("nobody can tell", &[-600], None, false, peer, true),
            ("two peers are wrong in different ways", &[600, -600], None, true, None, false),
            ("the first to be set after a power cut", &[TO_1970, TO_1970], Some(-TO_1970), true, None, false),
        ] {
            let verdict = Verdict::of(NOW, step.map(SignedDuration::from_secs), true, &readings(offsets, peers_doubt));

            assert_eq!(verdict.problem("own").map(|problem| problem.message).as_deref(), message, "{case}");
            assert_eq!(verdict.is_in_doubt(), is_in_doubt, "{case}");
        }

        assert_eq!(Verdict::of(Timestamp::UNIX_EPOCH, None, true, &[]), Verdict::Unset);
    }

    #[test]
    fn only_a_majority_of_voters_corrects_the_calendar() {
        for (offsets, voters, expected) in
            [([600, 600], 3, 600), ([600, 600], 5, 0), ([600, 0], 3, 0), ([TO_1970; 2], 3, 0)]
        {
            assert_eq!(correction(NOW, voters, &readings(&offsets, false)).as_secs(), expected, "{offsets:?}");
        }
    }
}
