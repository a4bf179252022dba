//! The replicated records: what the cluster and each member are. Stored as JSON; unknown fields are kept out.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use store::{Body, Key, Op, Record, Revision, View};

use crate::id::{KeyFingerprint, NodeId, Role};
use crate::keys;

/// Port of pods' endpoints unless set otherwise (UDP).
const PODS_PORT: u16 = 7444;

/// Facts about the cluster, written when it is founded. Addresses are lists: one entry a family.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Cluster {
    /// Random id; certificates and gossip carry it, so that two clusters never mix.
    pub id: String,
    /// Raised by recover and restore; members of an older one are refused.
    pub incarnation: u64,
    /// Ranges that nodes' pod ranges are cut from.
    pub pod_ranges: Vec<IpNet>,
    /// Ranges that Services' addresses are taken from.
    pub service_ranges: Vec<IpNet>,
    /// Prefix length of one node's IPv4 pod range; IPv6 ranges are /64.
    pub node_prefix: u8,
    /// Suffix of every Service's DNS name.
    pub domain: String,
}

/// Whether a member may vote.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum VoterPreference {
    /// As the quorum needs.
    #[default]
    Auto,
    /// Before those that say auto.
    Prefer,
    /// Never.
    Never,
    /// It has no right to, whatever it wishes: its join token makes workers. Known from [`features::TRUST`] on.
    ///
    /// [`features::TRUST`]: crate::features::TRUST
    Barred,
}

impl VoterPreference {
    /// Whether it may be given a vote, and with it the log and the cluster key.
    pub fn may_vote(self) -> bool {
        matches!(self, Self::Auto | Self::Prefer)
    }

    /// What becomes of it where the member itself wishes for something else. Who has no right gets none by asking, and
    /// nobody takes it from itself.
    pub fn wishing(self, wish: Self) -> Self {
        match (self, wish) {
            (Self::Barred, _) => Self::Barred,
            (_, Self::Barred) => Self::Never,
            (_, wish) => wish,
        }
    }
}

/// One member. Only what is here is believed; gossip is a hint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Member {
    /// Its identity.
    pub id: NodeId,
    /// Its label: the name of its Node object.
    pub name: String,
    /// The key that proves the identity.
    pub key: KeyFingerprint,
    /// Where its control endpoint listens.
    pub addresses: Vec<SocketAddr>,
    /// Where its API endpoint listens.
    pub api_addresses: Vec<SocketAddr>,
    /// Where its pods' endpoint listens; the node itself says so once it is up. Until then see [`Member::pods_endpoints`].
    #[serde(default)]
    pub pod_addresses: Vec<SocketAddr>,
    /// Its part in the quorum.
    pub role: Role,
    /// Whether it may vote.
    #[serde(default)]
    pub voter: VoterPreference,
    /// Failure zone; voters are spread over zones.
    #[serde(default)]
    pub zone: String,
    /// Addresses of its pods, one range a family.
    #[serde(default)]
    pub pod_ranges: Vec<IpNet>,
    /// Whether it asked to leave; it then gets no role and is removed next.
    #[serde(default)]
    pub leaving: bool,
    /// Labels for its Node object, given at join.
    #[serde(default)]
    pub labels: BTreeMap<String, String>,
}

impl Member {
    /// Where its pods' endpoint listens; at the usual port, where the node has not said yet.
    pub fn pods_endpoints(&self) -> Vec<SocketAddr> {
        if self.pod_addresses.is_empty() {
            return self.addresses.iter().map(|address| SocketAddr::new(address.ip(), PODS_PORT)).collect();
        }
        self.pod_addresses.clone()
    }
}

/// All members, by id.
pub fn members(view: &View) -> Vec<Member> {
    changed(view, Revision(0))
}

/// Those whose record was written after that revision.
pub fn changed(view: &View, after: Revision) -> Vec<Member> {
    let records = view.range(keys::MEMBERS, None).filter(|record| record.modified > after);
    records.filter_map(|record| decode(record)).collect()
}

/// Whether they are as they were at that revision, when there were so many.
pub fn are_unchanged(view: &View, since: Revision, count: usize) -> bool {
    let mut seen = 0;
    let mut records = view.range(keys::MEMBERS, None).inspect(|_| seen += 1);
    records.all(|record| record.modified <= since) && seen == count
}

/// How many were written after that revision.
pub fn count_changed(view: &View, after: Revision) -> usize {
    view.range(keys::MEMBERS, None).filter(|record| record.modified > after).count()
}

/// How many there are.
pub fn count(view: &View) -> usize {
    view.range(keys::MEMBERS, None).count()
}

/// One member.
pub fn member(view: &View, id: NodeId) -> Option<Member> {
    view.get(&keys::member(id)).and_then(|record| decode(record))
}

/// The cluster's facts, once it is founded.
pub fn cluster(view: &View) -> Option<Cluster> {
    view.get(keys::CLUSTER).and_then(|record| decode(record))
}

/// Decodes one of our JSON records.
pub fn decode<T: DeserializeOwned>(record: &Record) -> Option<T> {
    serde_json::from_slice(&record.body.head).ok()
}

/// The operation that stores a value as JSON under a key.
pub fn put<T: Serialize>(key: Key, value: &T) -> Op {
    let head = serde_json::to_vec(value).expect("records have string keys and finite numbers");
    let body = Body { head: head.into(), tail: Default::default() };
    Op::Put { key, body, labels: Vec::new(), fields: Vec::new(), indexes: Vec::new() }
}

#[cfg(test)]
mod tests {
    use super::VoterPreference::{self, Auto, Barred, Never, Prefer};

    #[test]
    fn who_has_no_right_to_vote_gets_none_by_asking() {
        for wish in [Auto, Prefer, Never, Barred] {
            assert!(!Barred.wishing(wish).may_vote(), "{wish:?}");
            assert_ne!(Auto.wishing(wish), Barred, "{wish:?}: nobody gives up the right itself");
        }
        assert!(Never.wishing(Prefer).may_vote());
    }

    #[test]
    fn stored_preferences_are_read_for_ever() {
        let stored = r#"["auto","prefer","never","barred"]"#;
        assert_eq!(serde_json::from_str::<Vec<VoterPreference>>(stored).unwrap(), [Auto, Prefer, Never, Barred]);
    }
}
