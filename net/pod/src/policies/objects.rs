//! What the data plane is told of policies: JSON, as the crate `network-policy` writes it. Main types: [`PodRules`], [`Member`].

use std::net::IpAddr;

use ipnet::IpNet;
use serde::Deserialize;

use crate::services::objects::{Protocol, Unreadable};

/// What a pod of this node may receive and send.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct PodRules {
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// From whom connections may come; `None`: from everybody.
    pub ingress: Option<Vec<Allowed>>,
    /// To whom they may go; `None`: to everybody.
    pub egress: Option<Vec<Allowed>>,
    /// What administrators say before that.
    #[serde(default)]
    pub admin: Rulings,
    /// What they say where the above says nothing.
    #[serde(default)]
    pub baseline: Rulings,
}

/// Rules of administrators. The first that means a connection decides.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Rulings {
    /// Of connections to the pod.
    pub ingress: Vec<Ruled>,
    /// Of connections from it.
    pub egress: Vec<Ruled>,
}

/// One of them.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Ruled {
    /// What becomes of the connections.
    pub action: Action,
    /// Which.
    pub connections: Vec<Allowed>,
}

/// What an administrator does with a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Action {
    /// It is let through.
    Accept,
    /// It is dropped.
    Deny,
    /// Those decide who come next.
    Pass,
}

/// Connections that a rule means.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Allowed {
    /// The other side.
    pub peer: Peer,
    /// The ports asked for; `None`: any, and protocols without ports.
    pub ports: Option<Vec<Ports>>,
}

/// The other side of a connection.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Peer {
    /// Anybody.
    Any,
    /// The members of this set.
    Set(String),
    /// Addresses.
    Block {
        /// These.
        cidr: IpNet,
        /// But not these.
        except: Vec<IpNet>,
    },
}

/// Ports of one protocol.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Ports {
    /// By number.
    Range {
        /// How they are spoken to.
        protocol: Protocol,
        /// The first one.
        first: u16,
        /// The last one.
        last: u16,
    },
    /// Those of the members of this set, each its own.
    Named(String),
}

/// The sets that a pod is in, wherever it runs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Deserialize)]
pub struct Member {
    /// Its addresses.
    pub addresses: Vec<IpAddr>,
    /// Sets of pods.
    pub sets: Vec<String>,
    /// Sets of ports, and which port it is there.
    pub ports: Vec<(String, Protocol, u16)>,
}

impl PodRules {
    /// From what the data plane was told.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn read(json: &[u8]) -> Result<Self, Unreadable> {
        serde_json::from_slice(json).map_err(|source| Unreadable { kind: "pod's rules", source })
    }

    /// Those that count for what it sends to its own node. NetworkPolicies always allow that, so that the baseline is not asked where
    /// one is about the pod.
    pub(super) fn towards_node(&self) -> Self {
        let baseline = if self.egress.is_some() { Rulings::default() } else { self.baseline.clone() };
        Self { admin: self.admin.clone(), baseline, ..Self::default() }
    }

    /// Whether any policy is about this pod.
    pub fn is_isolated(&self) -> bool {
        let ruled = [&self.admin, &self.baseline];
        self.ingress.is_some()
            || self.egress.is_some()
            || ruled.iter().any(|tier| !tier.ingress.is_empty() || !tier.egress.is_empty())
    }
}

impl Member {
    /// From what the data plane was told.
    ///
    /// # Errors
    /// [`Unreadable`].
    pub fn read(json: &[u8]) -> Result<Self, Unreadable> {
        serde_json::from_slice(json).map_err(|source| Unreadable { kind: "member of sets", source })
    }
}
