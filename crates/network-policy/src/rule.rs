//! The compiler's output, which is sent to the data plane as JSON: [`Rules`] for each local pod, and a [`Member`] for
//! each pod in the cluster that a rule refers to.

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::Serialize;

/// The transport protocols that policies support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "UPPERCASE")]
pub enum Protocol {
    /// TCP (RFC 9293).
    Tcp,
    /// UDP (RFC 768).
    Udp,
    /// SCTP (RFC 9260).
    Sctp,
}

impl Protocol {
    /// Parses the API's protocol name. The default is TCP.
    pub fn read(text: &str) -> Self {
        match text {
            "UDP" => Self::Udp,
            "SCTP" => Self::Sctp,
            _ => Self::Tcp,
        }
    }
}

/// The ingress and egress rules of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Rules {
    /// The pod's addresses.
    pub addresses: Vec<IpAddr>,
    /// The allowed incoming connections. `None` allows all.
    pub ingress: Option<BTreeSet<ConnectionMatch>>,
    /// The allowed outgoing connections. `None` allows all.
    pub egress: Option<BTreeSet<ConnectionMatch>>,
    /// Admin-tier rules, evaluated before NetworkPolicies.
    #[serde(skip_serializing_if = "TierRules::is_empty")]
    pub admin: TierRules,
    /// Baseline-tier rules, evaluated if no NetworkPolicy applies.
    #[serde(skip_serializing_if = "TierRules::is_empty")]
    pub baseline: TierRules,
}

/// One tier of cluster-wide rules for a pod. The first matching rule decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TierRules {
    /// Rules for incoming connections.
    pub ingress: Vec<TierRule>,
    /// Rules for outgoing connections.
    pub egress: Vec<TierRule>,
}

impl TierRules {
    fn is_empty(&self) -> bool {
        self.ingress.is_empty() && self.egress.is_empty()
    }
}

/// A cluster-wide rule.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TierRule {
    /// The action for matching connections.
    pub action: Action,
    /// The connections that match.
    pub connections: BTreeSet<ConnectionMatch>,
}

/// The action of a cluster-wide rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// Allow the connection, regardless of later rules.
    Accept,
    /// Drop the connection.
    Deny,
    /// Continue with the next tier.
    Pass,
}

/// The connections that a rule matches. NetworkPolicies allow the union of all their matches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ConnectionMatch {
    /// The peer.
    pub peer: Peer,
    /// The destination ports. `None` matches all ports and protocols without ports.
    pub ports: Option<Vec<Ports>>,
}

/// The other side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Peer {
    /// Any address.
    Any,
    /// The pods in this set.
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
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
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
    /// A named port: a set in which each pod has its own port number.
    Named(String),
}

/// The sets that a pod belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Member {
    /// The pod's addresses.
    pub addresses: Vec<IpAddr>,
    /// The peer sets.
    pub sets: BTreeSet<String>,
    /// The named-port sets, with the pod's protocol and port for each.
    pub ports: BTreeSet<(String, Protocol, u16)>,
}
