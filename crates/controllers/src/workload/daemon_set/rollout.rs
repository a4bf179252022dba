//! Rolling updates of DaemonSets.
//! Spec: <https://kubernetes.io/docs/tasks/manage-daemon/update-daemon-set/>.
//!
//! Without surge, the old pod is deleted first, and at most `maxUnavailable` nodes lack an available pod. With surge,
//! the new pod is created first, on at most `maxSurge` nodes at a time. An unavailable old pod is replaced at once.

use api_views::Pod;

use super::manage::{NewPod, PodChanges};
use super::nodes::Daemons;
use crate::resource_ext::ResourceExt;

/// The non-terminating pods on one node: at most one up-to-date pod and one outdated pod.
struct Pair<'a> {
    new: Option<&'a Pod>,
    old: Option<&'a Pod>,
}

impl Daemons<'_> {
    /// Selects the old pods to delete and the nodes that get a surge pod.
    pub(super) fn roll<'s>(&'s self, changes: &mut PodChanges<'s>) {
        let limits = self.rolling_limits(self.desired_count());
        if limits.max_surge == 0 {
            self.roll_in_place(usize::try_from(limits.max_unavailable).unwrap_or_default(), changes);
        } else {
            self.roll_with_surge(usize::try_from(limits.max_surge).unwrap_or_default(), changes);
        }
    }

    /// Iterates over the nodes that have or need pods. Yields `None` for a node with duplicates, which a later run
    /// prunes.
    fn pairs(&self) -> impl Iterator<Item = (&str, Option<Pair<'_>>)> {
        let without_pods = self
            .nodes
            .iter()
            .filter(|(node, eligibility)| eligibility.should_run && self.on(node).is_empty())
            .map(|(node, _)| node);
        self.pods.keys().chain(without_pods).map(|node| (node.as_str(), self.pair(node)))
    }

    /// Returns a node's up-to-date and outdated pod, or `None` if it has several of either.
    fn pair(&self, node: &str) -> Option<Pair<'_>> {
        let mut pair = Pair { new: None, old: None };
        for pod in self.on(node).iter().filter(|pod| !pod.is_being_deleted()) {
            let slot = if self.is_new(pod) { &mut pair.new } else { &mut pair.old };
            if slot.is_some() {
                return None;
            }
            *slot = Some(pod);
        }
        Some(pair)
    }

    /// Deletes old pods so that at most `max` nodes lack an available pod.
    fn roll_in_place<'s>(&'s self, max: usize, changes: &mut PodChanges<'s>) {
        let mut unavailable = 0;
        let mut candidates = Vec::new();
        for (_, pair) in self.pairs() {
            match pair {
                Some(Pair { new: Some(new), old: None }) if self.is_available(new) => {}
                Some(Pair { new: None, old: Some(old) }) if self.is_available(old) => candidates.push(old),
                Some(Pair { new: None, old: Some(old) }) => {
                    changes.delete.push(old);
                    unavailable += 1;
                }
                // As upstream, a node with no pod, with several, or with an unavailable new one uses up the budget.
                _ => unavailable += 1,
            }
        }

        changes.delete.extend(candidates.into_iter().take(max.saturating_sub(unavailable)));
    }

    /// Creates new pods beside the old ones, on at most `max` nodes at a time. An old pod is deleted once the new one
    /// is available.
    fn roll_with_surge<'s>(&'s self, max: usize, changes: &mut PodChanges<'s>) {
        let mut surging = 0;
        let mut available = 0usize;
        let mut candidates = Vec::new();
        let mut leaving = Vec::new();

        for (node, pair) in self.pairs() {
            let Some(Pair { new, old }) = pair else {
                surging += 1;
                continue;
            };
            available += usize::from(old.or(new).is_some_and(|pod| self.is_available(pod)));

            let Some(old) = old else { continue };
            let should_run = self.nodes.get(node).is_some_and(|eligibility| eligibility.should_run);
            match new {
                Some(new) if self.is_available(new) => changes.delete.push(old),
                Some(_) => surging += 1,
                None if self.is_available(old) && should_run => candidates.push(node),
                None if self.is_available(old) => leaving.push(old),
                // The old pod is unavailable, so there is nothing to wait for.
                None if should_run => changes.create.push(NewPod { node, failures: 0 }),
                None => changes.delete.push(old),
            }
        }

        let allowed = candidates.into_iter().take(max.saturating_sub(surging));
        changes.create.extend(allowed.map(|node| NewPod { node, failures: 0 }));

        // Keep pods on nodes that are no longer eligible until enough other pods are available.
        let needed = usize::try_from(self.desired_count()).unwrap_or_default();
        changes.delete.extend(leaving.into_iter().take(available.saturating_sub(needed)));
    }
}
