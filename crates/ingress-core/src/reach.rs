//! How far into the cluster the host name of an external backend may lead (ADR 132).

use serde::{Deserialize, Serialize};

/// The addresses that an external backend may have. None may have a loopback, link-local, pod or cluster IP address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Reach {
    /// An administrator chose the host, which may also be a node or a load balancer.
    #[default]
    Nodes,
    /// A tenant chose an authentication server, which may also be one of the websites on the nodes' ingress ports.
    Websites,
    /// A tenant chose the host, which must be outside the cluster.
    Outside,
}

impl Reach {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}
