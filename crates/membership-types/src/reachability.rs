//! Whether other members can dial a member, and at which public address (ADR 104).

use std::fmt;
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// How a member is connected. The default describes a member on a plain network. Any other value needs the feature
/// level `RELAYS`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Reachability {
    /// What keeps others from dialing the member, if anything does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub barrier: Option<Barrier>,
    /// Control addresses that a router or a cloud maps to the member.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub public: Vec<SocketAddr>,
    /// Whether it declines to relay.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub no_relay: bool,
    /// Whether its line is billed by volume, so that all members send it as little as possible.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub metered: bool,
    /// The site that it measured, or empty for the default site.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub site: String,
    /// Orders the members by when they came to their current network. Zero until some member has moved.
    #[serde(skip_serializing_if = "is_zero")]
    pub arrival: u32,
}

impl Reachability {
    /// Returns whether this describes a member on a plain network.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// What keeps other members from dialing a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Barrier {
    /// A NAT that is not known to be strict.
    Nat,
    /// A NAT that uses a different port for each destination, which defeats hole punching.
    StrictNat,
    /// A firewall that drops unsolicited packets, without address translation.
    Firewall,
    /// A network that passes no UDP.
    UdpBlocked,
}

impl fmt::Display for Barrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Nat => "a NAT",
            Self::StrictNat => "a strict NAT",
            Self::Firewall => "a firewall",
            Self::UdpBlocked => "a network that blocks UDP",
        })
    }
}
