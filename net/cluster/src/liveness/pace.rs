//! How much idle traffic the line between two members can afford.

use std::time::Duration;

/// The shortest pause between attempts to reach a member that is down.
const RETRY_MIN: Duration = Duration::from_secs(2);

/// The kind of line between two members. Both ends derive it from the replicated membership. If they disagree for a
/// while, the faster end probes the slower one, which costs traffic but fails nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Pace {
    /// Both are in one site, where traffic is free.
    #[default]
    Local,
    /// They are in different sites.
    Distant,
    /// At least one of them has the setting `metered`.
    Metered,
}

impl Pace {
    /// Interval between heartbeats on a metered line. Some NATs forget a UDP mapping after 30 s.
    pub const METERED_INTERVAL: Duration = Duration::from_secs(25);

    /// Returns the pause before the next attempt to reach a member that has been unreachable for `outage`. An attempt
    /// costs as much as a hundred heartbeats. The pause prolongs an outage by a tenth at most.
    pub fn retry_pause(self, outage: Duration) -> Duration {
        let longest = match self {
            Self::Local => RETRY_MIN,
            Self::Distant => Duration::from_secs(15),
            Self::Metered => Duration::from_secs(300),
        };

        (outage / 10).clamp(RETRY_MIN, longest)
    }
}
