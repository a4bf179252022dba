//! Recognizes the volumes that are members of an operator's replicated database.
//!
//! An old copy of one member can come back as a replica that is ready but never catches up. The operator builds a new
//! member from the others instead, which loses nothing.

use std::collections::BTreeMap;

use crate::cluster::Cluster;
use crate::policy::Policy;

/// The custom resource that controls a claim.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    /// Its UID.
    pub uid: String,
    /// Its kind and name, as `KIND/NAME`.
    pub name: String,
}

/// The state of the other members of a volume that is left to its operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OtherMembers {
    /// At least one has a ready pod on a reachable node.
    Serving,
    /// None has.
    Down,
}

/// Returns the volumes that are left to their operators. The records' companions must be up to date.
pub(crate) fn members(cluster: &Cluster) -> BTreeMap<String, OtherMembers> {
    let mut by_owner: BTreeMap<&str, Vec<&String>> = BTreeMap::new();
    for (name, volume) in &cluster.volumes {
        if let Some(owner) = &volume.owner {
            by_owner.entry(&owner.uid).or_default().push(name);
        }
    }

    let mut members = BTreeMap::new();
    for names in by_owner.values() {
        for name in names.iter().filter(|name| defers(cluster, name)) {
            // A member can have several volumes, such as one for its write-ahead log.
            let group = cluster.group(name);
            let others: Vec<&String> = names.iter().copied().filter(|other| !group.contains(*other)).collect();

            if others.iter().any(|other| is_serving(cluster, other)) {
                members.insert((*name).clone(), OtherMembers::Serving);
            } else if !others.is_empty() {
                members.insert((*name).clone(), OtherMembers::Down);
            }
        }
    }

    members
}

/// Returns whether a claim has not asked for Mesh's recovery, by a setting or by naming a class that is made for it.
fn defers(cluster: &Cluster, name: &str) -> bool {
    let seen = &cluster.records[name].last_seen;
    let policy = Policy::read(&seen.class, seen.claim.as_ref().unwrap_or(&BTreeMap::new()));

    policy.defers_to_operator.unwrap_or(!cluster.volumes[name].has_failover_class)
}

fn is_serving(cluster: &Cluster, name: &str) -> bool {
    // A pod stays ready for a while after its node has died, and a Job's pod is no member.
    !cluster.is_lost(name) && cluster.volumes[name].pods.iter().any(|pod| pod.is_ready && !pod.is_passing)
}

impl Cluster {
    /// Returns the custom resource whose other members could replace a volume now, as `KIND/NAME`.
    pub(crate) fn serving_operator(&self, name: &str) -> Option<&str> {
        let owner = self.volumes.get(name)?.owner.as_ref()?;
        (self.operator_members.get(name) == Some(&OtherMembers::Serving)).then_some(&owner.name)
    }
}
