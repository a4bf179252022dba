//! Decides from the members' references which pod addresses can be reused, and behind which fences. Does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use net_cluster::NodeId;

use super::ledger::{Fences, Ledger};

/// For each pod address, what one data plane takes it for: a pod, or an endpoint of a Service.
pub type References = BTreeMap<IpAddr, BTreeSet<String>>;

/// One round of asking members about this node's addresses.
#[derive(Debug)]
pub struct Survey<'a> {
    own: &'a References,
    /// The addresses that leave the quarantine. If there are any, every member must be recorded.
    pub reusable: BTreeSet<IpAddr>,
    /// The fences that must be in place before they do.
    pub fences: Fences,
}

impl<'a> Survey<'a> {
    /// Starts a survey. `own` are this node's references, read after `quarantined`.
    pub fn new(quarantined: &BTreeSet<IpAddr>, fences: Fences, own: &'a References) -> Self {
        // A node cannot be fenced from its own pods.
        let reusable = quarantined.iter().copied().filter(|address| !own.contains_key(address)).collect();

        Self { own, reusable, fences }
    }

    /// Records a member's references, or `None` if it did not respond. A member is fenced from the reusable addresses,
    /// and stays behind its earlier fences, except where its response shows that it has no outdated reference.
    pub fn record(&mut self, member: NodeId, references: Option<&References>) {
        let mut fenced = self.fences.remove(&member).unwrap_or_default();
        fenced.extend(&self.reusable);

        // This node had no reference to an address when it left the quarantine, so its own are about the current pod.
        if let Some(references) = references {
            fenced.retain(|address| match (references.get(address), self.own.get(address)) {
                (None, _) => false,
                (Some(_), None) => true,
                (Some(theirs), Some(own)) => !theirs.is_subset(own),
            });
        }

        if !fenced.is_empty() {
            self.fences.insert(member, fenced);
        }
    }

    /// Stores the fences in the ledger, and takes the reusable addresses out of the quarantine.
    pub(super) fn apply(self, ledger: &mut Ledger) {
        ledger.fences = self.fences;
        ledger.quarantined.retain(|address| !self.reusable.contains(address));
    }
}
