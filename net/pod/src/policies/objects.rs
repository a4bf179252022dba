//! The compiled policies that the data plane receives, in the JSON format that the `network-policy` crate writes.

use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;

use crate::services::objects::{ObjectParseError, Protocol};

/// The ingress and egress rules of a pod on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct PodRules {
    /// The pod's addresses.
    pub addresses: Vec<IpAddr>,
    /// The allowed incoming connections. `None` allows all.
    pub ingress: Option<Vec<ConnectionMatch>>,
    /// The allowed outgoing connections. `None` allows all.
    pub egress: Option<Vec<ConnectionMatch>>,
    /// Admin-tier rules, evaluated before NetworkPolicies.
    #[serde(default)]
    pub admin: TierRules,
    /// Baseline-tier rules, evaluated if no NetworkPolicy applies.
    #[serde(default)]
    pub baseline: TierRules,
}

/// One tier of cluster-wide rules. The first matching rule decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct TierRules {
    /// Rules for incoming connections.
    pub ingress: Vec<TierRule>,
    /// Rules for outgoing connections.
    pub egress: Vec<TierRule>,
}

/// A cluster-wide rule.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct TierRule {
    /// The action for matching connections.
    pub action: Action,
    /// The connections that match.
    pub connections: Vec<ConnectionMatch>,
}

/// The action of a cluster-wide rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Allow the connection.
    Accept,
    /// Drop the connection.
    Deny,
    /// Continue with the next tier.
    Pass,
}

/// The connections that a rule matches.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct ConnectionMatch {
    /// The peer.
    pub peer: Peer,
    /// The destination ports. `None` matches all ports and protocols without ports.
    pub ports: Option<Vec<Ports>>,
}

/// The other side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Peer {
    /// Any address.
    Any,
    /// The members of this set.
    Set(String),
    /// An IP block.
    Block {
        /// The included CIDR.
        cidr: IpNet,
        /// The excluded CIDRs.
        except: Vec<IpNet>,
    },
}

/// Destination ports.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Ports {
    /// An inclusive port range.
    Range {
        /// The transport protocol.
        protocol: Protocol,
        /// The first port.
        first: u16,
        /// The last port.
        last: u16,
    },
    /// A named port: a set in which each member has its own port number.
    Named(String),
}

/// The sets that a pod anywhere in the cluster belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// The pod's addresses.
    pub addresses: Vec<IpAddr>,
    /// The peer sets.
    pub sets: Vec<String>,
    /// The named-port sets, with the pod's protocol and port for each.
    pub ports: Vec<(String, Protocol, u16)>,
}

impl PodRules {
    /// Parses the JSON from the control process.
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Self, ObjectParseError> {
        serde_json::from_slice(json).map_err(|source| ObjectParseError { kind: "pod policy rules", source })
    }

    /// Returns whether any policy selects this pod.
    pub fn is_isolated(&self) -> bool {
        let ruled = [&self.admin, &self.baseline];
        self.ingress.is_some()
            || self.egress.is_some()
            || ruled.iter().any(|tier| !tier.ingress.is_empty() || !tier.egress.is_empty())
    }
}

impl Member {
    /// Parses the JSON from the control process.
    ///
    /// # Errors
    /// Fails if the JSON is malformed.
    pub fn read(json: &[u8]) -> Result<Self, ObjectParseError> {
        serde_json::from_slice(json).map_err(|source| ObjectParseError { kind: "policy set member", source })
    }
}
