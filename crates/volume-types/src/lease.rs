//! The terms of the lease under which a node may write to a volume.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// A node renews its lease this many times in each period, so that most of the period is left for a restart.
const RENEWALS_PER_PERIOD: u32 = 8;

/// The longest time between renewals. It bounds how long a node that returns takes to learn that it was replaced.
const RENEWAL_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The terms of a lease, which the leader sends to the volume's node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Terms {
    /// A store revision. Later terms have a higher one.
    pub number: u64,
    /// How long the pods may run after a renewal was requested.
    pub seconds: u32,
    /// The member that can renew the lease without a quorum.
    pub witness: Option<String>,
}

impl Terms {
    /// Returns how long one renewal lasts.
    pub fn period(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    /// Returns the time between renewals.
    #[must_use]
    pub fn renewal_interval(&self) -> Duration {
        (self.period() / RENEWALS_PER_PERIOD).min(RENEWAL_INTERVAL_MAX)
    }
}
