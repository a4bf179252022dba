//! The response to [`Request::Ping`](super::Request::Ping).

use std::net::{IpAddr, SocketAddr};

use membership_types::path::Path;
use serde::{Deserialize, Serialize};

/// The result of pinging one member.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PingResult {
    /// The member's name.
    pub name: String,
    /// The member's control endpoint.
    pub control_address: Option<SocketAddr>,
    /// The member's pod endpoint and overlay address. `None` if either node runs no pods.
    pub pods_address: Option<(SocketAddr, IpAddr)>,
    /// The result of a request to the control endpoint.
    pub control: RoundTrip,
    /// The result of an ICMP echo through the pod tunnel. `None` if either node runs no pods.
    pub pods: Option<RoundTrip>,
    /// How far the member's clock is ahead of this node's, in milliseconds.
    pub ahead_millis: Option<i64>,
    /// The index of the last log entry that the member applied.
    #[serde(default)]
    pub applied: Option<u64>,
    /// The member's site, if it differs from this node's.
    #[serde(default)]
    pub other_site: Option<String>,
    /// The path of control traffic. `None` if the member is dialed at its recorded address.
    #[serde(default)]
    pub control_path: Option<PingPath>,
    /// The path of pod traffic. `None` if the member is dialed at its recorded address.
    #[serde(default)]
    pub pods_path: Option<PingPath>,
}

/// The path that a ping took.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PingPath {
    /// The router's entry.
    pub path: Path,
    /// Its description.
    pub summary: PathSummary,
}

/// The round-trip time in microseconds, or an error message.
pub type RoundTrip = std::result::Result<u64, String>;

/// How a path carries its traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum PathKind {
    /// Over UDP, straight to the member.
    #[default]
    Direct,
    /// Over TCP, straight to the member.
    Tcp,
    /// Through a relay.
    Relay,
    /// The path has stopped working, and there is no other.
    Down,
}

/// A path as users see it. The default is a direct path that has not been measured.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PathSummary {
    /// The kind of path.
    pub via: PathKind,
    /// The relay's name.
    pub relay: Option<String>,
    /// The round-trip time, in microseconds.
    pub round_trip_micros: Option<u64>,
    /// Why the path is not direct.
    pub reason: Option<String>,
}
