//! The calls about leases between members. **Stable wire format.**

use std::collections::{BTreeMap, BTreeSet};

use net_cluster::declare_calls;
use net_cluster::rpc::{Bincode, Empty};
use serde::{Deserialize, Serialize};
use volume_core::lease::{Terms, Verdict};

declare_calls! {
    /// Renews or suspends the leases of the caller's volumes at a voter.
    pub(super) VOLUME_LEASE = Rpc 0x03b for Members: Bincode<VoterRequest> => Bincode<Result<Rulings, String>>;

    /// Renews leases at the node that has the volumes' replicas.
    pub(super) WITNESS_LEASE = Rpc 0x03c for Members: Bincode<LeaseRefs> => Bincode<WitnessGrants>;

    /// Requests a witness's pledge to allow no failover under these terms.
    pub(super) WITNESS_PLEDGE = Rpc 0x048 for Members: Bincode<LeaseRefs> => Bincode<WitnessGrants>;

    /// Tells a node that its witness is stopping. It responds once it has requested the pledges.
    pub(super) WITNESS_STOPPING = Rpc 0x049 for Members: Empty => Empty;

    /// Has a voter record the caller's pledges, which frees the caller of them.
    pub(super) RECORD_PLEDGES = Rpc 0x04a for Members: Bincode<LeaseRefs> => Bincode<Result<(), String>>;
}

/// A lease as its node had it when it sent a request.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct LeaseRef {
    /// The name of the PersistentVolume, or empty if the node's file is damaged.
    pub(super) name: String,
    pub(super) terms: Terms,
}

/// Leases by volume handle. This is the request to a witness.
pub(super) type LeaseRefs = BTreeMap<String, LeaseRef>;

/// The handles of the volumes whose leases a witness renews, or pledges for.
pub(super) type WitnessGrants = BTreeSet<String>;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Purpose {
    Renew,
    /// [`Verdict::Granted`] then means that the suspension is stored.
    Suspend,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct VoterRequest {
    pub(super) purpose: Purpose,
    pub(super) leases: LeaseRefs,
}

/// A voter's response about one lease.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Ruling {
    pub(super) verdict: Verdict,
    /// The period in the volume's record, for a node whose file is damaged.
    pub(super) seconds: u32,
}

/// Rulings by volume handle.
pub(super) type Rulings = BTreeMap<String, Ruling>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_stored_messages() {
        let request = r#"{"purpose":"suspend","leases":{"h":{"name":"v","terms":{"number":7}}},"more":1}"#;
        assert_eq!(serde_json::from_str::<VoterRequest>(request).unwrap().leases["h"].terms.number, 7);

        let response = r#"{"h":{"verdict":"denied","seconds":25}}"#;
        assert_eq!(serde_json::from_str::<Rulings>(response).unwrap()["h"].verdict, Verdict::Denied);
    }
}
