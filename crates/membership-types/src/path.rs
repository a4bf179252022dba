//! The network path from one member to another.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::NodeId;

/// The current path to a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Path {
    /// How datagrams get there.
    pub via: Via,
    /// The round trip, or `None` if the path has stopped working and there is no other.
    #[serde(rename = "roundTripMicros", with = "micros")]
    pub round_trip: Option<Duration>,
    /// Whether hole punching was tried and found no direct path.
    pub punch_failed: bool,
}

/// How datagrams reach a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Via {
    /// Over UDP to this address.
    Direct(SocketAddr),
    /// Over TLS on a TCP connection with this address.
    Tcp(SocketAddr),
    /// Through this member.
    Relay(NodeId),
}

impl Via {
    /// Lower is better.
    pub fn cost(self) -> u8 {
        match self {
            Self::Direct(_) => 0,
            Self::Tcp(_) => 1,
            Self::Relay(_) => 2,
        }
    }

    /// Returns whether the path leads through another member.
    pub fn is_relayed(self) -> bool {
        matches!(self, Self::Relay(_))
    }
}

/// Serializes an optional duration as a number of microseconds.
mod micros {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(super) fn serialize<S: Serializer>(time: &Option<Duration>, serializer: S) -> Result<S::Ok, S::Error> {
        time.map(|time| u64::try_from(time.as_micros()).unwrap_or(u64::MAX)).serialize(serializer)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Duration>, D::Error> {
        Ok(Option::deserialize(deserializer)?.map(Duration::from_micros))
    }
}
