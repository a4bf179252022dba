//! Member fixtures shared by several modules' tests.

use crate::{KeyFingerprint, Member, NodeId, Role, VoterPreference};

/// Builds a member with a unique name and key, and defaults otherwise.
pub(crate) fn member(id: u64, role: Role) -> Member {
    Member {
        id: NodeId(id),
        name: format!("n{id}"),
        key: KeyFingerprint([id as u8; 32]),
        addresses: Vec::new(),
        api_addresses: Vec::new(),
        pod_addresses: Vec::new(),
        role,
        voter: VoterPreference::Auto,
        zone: String::new(),
        pod_ranges: Vec::new(),
        leaving: false,
        reachability: Default::default(),
        labels: Default::default(),
    }
}
