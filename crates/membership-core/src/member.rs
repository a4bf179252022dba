//! The replicated records of the cluster and its members, stored as JSON.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ipnet::IpNet;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::{Body, Guard, Key, Op, Record, Revision, View};

use crate::id::{KeyFingerprint, NodeId, Role, VoterPreference};
use crate::keys;
use crate::reachability::Reachability;

/// Default UDP port of the pod overlay.
const PODS_PORT: u16 = 7444;

/// Cluster-wide settings, written at bootstrap. Range lists have one entry per IP family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// A random ID. Certificates carry it, so that two clusters never mix.
    pub id: String,
    /// Increased by recover and restore. Members of an older incarnation are rejected.
    pub incarnation: u64,
    /// CIDRs from which nodes' pod ranges are allocated.
    pub pod_ranges: Vec<IpNet>,
    /// CIDRs from which Service addresses are allocated.
    pub service_ranges: Vec<IpNet>,
    /// Prefix length of one node's IPv4 pod range; IPv6 ranges are /64.
    pub node_prefix: u8,
    /// The cluster's DNS domain.
    pub domain: String,
    /// Whether pod packets are QUIC datagrams unless a node chooses its own mode. Clusters that were created by release
    /// 0.2.0 or earlier lack the field, and keep Mesh's own format.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub quic_overlay: bool,
}

/// A member record. Only a Raft commit changes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// The member's ID.
    pub id: NodeId,
    /// The name of its Node object.
    pub name: String,
    /// The key that authenticates it.
    pub key: KeyFingerprint,
    /// Addresses of its control endpoint.
    pub addresses: Vec<SocketAddr>,
    /// Addresses of its API endpoint.
    pub api_addresses: Vec<SocketAddr>,
    /// Addresses of its overlay endpoint, which the node records once it is up. See [`Member::pods_endpoints`] for the
    /// default.
    #[serde(default)]
    pub pod_addresses: Vec<SocketAddr>,
    /// Its role.
    pub role: Role,
    /// Whether it may become a voter.
    #[serde(default)]
    pub voter: VoterPreference,
    /// Its failure zone. Voters are spread across zones.
    #[serde(default)]
    pub zone: String,
    /// Its pod ranges, one per IP family.
    #[serde(default)]
    pub pod_ranges: Vec<IpNet>,
    /// Whether it is leaving. It then gets no role and is removed.
    #[serde(default)]
    pub leaving: bool,
    /// Labels for its Node object, given at join.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
    /// Whether and where other members can dial it.
    #[serde(default, skip_serializing_if = "Reachability::is_default")]
    pub reachability: Reachability,
}

impl Member {
    /// Returns the addresses of the overlay endpoint, using the default port if the node has not recorded any yet.
    pub fn pods_endpoints(&self) -> Vec<SocketAddr> {
        if self.pod_addresses.is_empty() {
            return self.addresses.iter().map(|address| SocketAddr::new(address.ip(), PODS_PORT)).collect();
        }
        self.pod_addresses.clone()
    }
}

/// Returns all members, sorted by ID.
pub fn members(view: &View) -> Vec<Member> {
    changed(view, Revision(0))
}

/// Returns the members whose record was written after revision `after`.
pub fn changed(view: &View, after: Revision) -> Vec<Member> {
    let records = view.range(keys::MEMBERS, None).filter(|record| record.modified > after);
    records.filter_map(|record| decode(record)).collect()
}

/// Returns whether the members are unchanged since revision `since`, when there were `count` of them.
pub fn are_unchanged(view: &View, since: Revision, count: usize) -> bool {
    let mut seen = 0;
    for record in view.range(keys::MEMBERS, None) {
        if record.modified > since {
            return false;
        }
        seen += 1;
    }

    // A removal leaves no record behind, so only the count shows it.
    seen == count
}

/// Returns the number of member records written after revision `after`.
pub fn count_changed(view: &View, after: Revision) -> usize {
    view.range(keys::MEMBERS, None).filter(|record| record.modified > after).count()
}

/// Returns the number of members.
pub fn count(view: &View) -> usize {
    view.range(keys::MEMBERS, None).count()
}

/// Returns one member.
pub fn member(view: &View, id: NodeId) -> Option<Member> {
    view.get(&keys::member(id)).and_then(|record| decode(record))
}

/// Returns the cluster record, if the cluster has been bootstrapped.
pub fn cluster(view: &View) -> Option<Cluster> {
    view.get(keys::CLUSTER).and_then(|record| decode(record))
}

/// Decodes a JSON membership record.
pub fn decode<T: DeserializeOwned>(record: &Record) -> Option<T> {
    serde_json::from_slice(&record.body.head).ok()
}

/// Returns the operation that stores a value as JSON.
pub fn put<T: Serialize>(key: Key, value: &T) -> Op {
    put_bytes(key, serde_json::to_vec(value).expect("records have string keys and finite numbers"))
}

/// Returns the operation that stores bytes as they are.
pub(crate) fn put_bytes(key: Key, bytes: Vec<u8>) -> Op {
    let body = Body { head: bytes.into(), tail: Default::default() };
    Op::Put { key, body, labels: Vec::new(), fields: Vec::new(), indexes: Vec::new() }
}

/// Returns the precondition that a key is still as in `view`, which includes being absent.
pub(crate) fn unchanged(view: &View, key: Key) -> Guard {
    match view.get(&key) {
        Some(record) => Guard::Unchanged(key, record.modified),
        None => Guard::Absent(key),
    }
}

#[cfg(test)]
mod tests {
    use super::VoterPreference::{self, Auto, Barred, Never, Prefer};

    #[test]
    fn barred_member_cannot_request_vote() {
        for requested in [Auto, Prefer, Never, Barred] {
            assert!(!Barred.with_request(requested).may_vote(), "{requested:?}");
            assert_ne!(Auto.with_request(requested), Barred, "{requested:?}: a member cannot bar itself");
        }
        assert!(Never.with_request(Prefer).may_vote());
    }

    #[test]
    fn cluster_of_an_earlier_release_keeps_its_overlay_format() {
        let stored = r#"{"id":"a","incarnation":0,"podRanges":[],"serviceRanges":[],"nodePrefix":24,"domain":"b"}"#;
        let cluster: super::Cluster = serde_json::from_str(stored).unwrap();

        assert!(!cluster.quic_overlay);
        assert_eq!(serde_json::to_string(&cluster).unwrap(), stored);
    }

    #[test]
    fn stored_preferences_stay_readable() {
        let stored = r#"["auto","prefer","never","barred"]"#;
        assert_eq!(serde_json::from_str::<Vec<VoterPreference>>(stored).unwrap(), [Auto, Prefer, Never, Barred]);
    }
}
