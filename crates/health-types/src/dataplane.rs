//! The status of a data plane. **Stable wire format**: the control process receives it as bincode.

use serde::{Deserialize, Serialize};

/// The data plane's status, for display.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The process ID.
    pub pid: u32,
    /// Uptime in seconds.
    pub uptime_seconds: u64,
    /// Whether a control process is currently feeding it.
    pub fed: bool,
    /// The number of members other than this node.
    pub peers: u32,
    /// The number of reachable peers.
    pub peers_reached: u32,
    /// The number of Services served.
    pub services: u32,
    /// The number of elements in the nftables table.
    pub elements: u32,
    /// Descriptions of current problems.
    #[serde(rename = "troubles")]
    pub errors: Vec<String>,
}
