//! The TCP and UDP listeners of a Gateway. They are ports of its Service, which the kernel forwards to other Services'
//! endpoints.

use serde::{Deserialize, Serialize};

use super::Name;

/// The forwarded ports of one Gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Forwards {
    /// The Gateway's Service.
    pub service: Name,
    /// Its forwarded ports.
    pub ports: Vec<Forward>,
}

/// One forwarded port.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Forward {
    /// The transport protocol.
    pub protocol: Transport,
    /// The listener's port.
    pub port: u16,
    /// The backends of its oldest route. Without any, connections are refused.
    pub backends: Vec<ForwardBackend>,
}

/// A Service's port that gets a share of the connections.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ForwardBackend {
    /// The Service. An empty name means that it is missing or not permitted, and its share is refused.
    pub service: Name,
    /// The port's name, which its EndpointSlices have too.
    pub port_name: String,
    /// The weight relative to the other backends.
    pub weight: u32,
}

/// A transport protocol.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Transport {
    /// TCP.
    #[default]
    Tcp,
    /// UDP.
    Udp,
}

impl Transport {
    /// Returns its name in a Service.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "TCP",
            Self::Udp => "UDP",
        }
    }
}
