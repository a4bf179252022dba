//! Rolling updates of DaemonSets.
//! Spec: <https://kubernetes.io/docs/tasks/manage-daemon/update-daemon-set/>.
//!
//! Without surge, the old pod is deleted first, and at most `maxUnavailable` nodes lack an available pod. With surge,
//! the new pod is created first, on at most `maxSurge` nodes at a time. An unavailable old pod is replaced at once.

use api::meta;
use api_views::Pod;

use super::manage::PodChanges;
use super::nodes::Daemons;

/// The non-terminating pods on one node: at most one up-to-date pod and one outdated pod.
struct Pair<'a> {
    new: Option<&'a Pod>,
    old: Option<&'a Pod>,
}

impl Daemons<'_> {
    /// Selects the old pods to delete and the nodes that get a surge pod.
    pub(super) fn roll<'s>(&'s self, changes: &mut PodChanges<'s>) {
        let (surge, unavailable) = self.bounds(self.desired_count());
        let limit = |bound: i64| usize::try_from(bound).unwrap_or_default();
        if surge == 0 {
            self.roll_in_place(limit(unavailable), changes);
        } else {
            self.roll_with_surge(limit(surge), changes);
        }
    }

    /// Iterates over the nodes that have or need pods. Yields `None` for a node with duplicates, which a later run
    /// prunes.
    fn pairs(&self) -> impl Iterator<Item = (&str, Option<Pair<'_>>)> {
        let bare = self
            .nodes
            .iter()
            .filter(|(node, eligibility)| eligibility.should_run && self.on(node).is_empty())
            .map(|(node, _)| node);
        self.pods.keys().chain(bare).map(|node| (node.as_str(), self.pair(node)))
    }

    fn pair(&self, node: &str) -> Option<Pair<'_>> {
        let living = || self.on(node).iter().filter(|pod| !meta::is_being_deleted(pod));
        let mut new = living().filter(|pod| self.is_new(pod));
        let mut old = living().filter(|pod| !self.is_new(pod));
        let pair = Pair { new: new.next(), old: old.next() };
        (new.next().is_none() && old.next().is_none()).then_some(pair)
    }

    fn roll_in_place<'s>(&'s self, max: usize, changes: &mut PodChanges<'s>) {
        let (mut unavailable, mut candidates) = (0, Vec::new());
        for (_, pair) in self.pairs() {
            match pair {
                Some(Pair { new: Some(new), old: None }) if self.is_available(new) => {}
                Some(Pair { new: None, old: Some(old) }) if self.is_available(old) => candidates.push(old),
                Some(Pair { new: None, old: Some(old) }) => {
                    changes.delete.push(old);
                    unavailable += 1;
                }
                _ => unavailable += 1,
            }
        }
        changes.delete.extend(candidates.into_iter().take(max.saturating_sub(unavailable)));
    }

    fn roll_with_surge<'s>(&'s self, max: usize, changes: &mut PodChanges<'s>) {
        let (mut surging, mut available) = (0, 0usize);
        let (mut candidates, mut leaving) = (Vec::new(), Vec::new());
        for (node, pair) in self.pairs() {
            let Some(Pair { new, old }) = pair else {
                surging += 1;
                continue;
            };
            available += usize::from(old.or(new).is_some_and(|pod| self.is_available(pod)));
            let Some(old) = old else { continue };
            let runs = self.nodes.get(node).is_some_and(|eligibility| eligibility.should_run);
            match (new, self.is_available(old)) {
                (Some(new), _) if self.is_available(new) => changes.delete.push(old),
                (Some(_), _) => surging += 1,
                (None, false) if runs => changes.create.push((node, 0)),
                (None, false) => changes.delete.push(old),
                (None, true) if runs => candidates.push(node),
                (None, true) => leaving.push(old),
            }
        }
        changes.create.extend(candidates.into_iter().take(max.saturating_sub(surging)).map(|node| (node, 0)));
        // Keep pods on nodes that are no longer eligible until enough other pods are available.
        let needed = usize::try_from(self.desired_count()).unwrap_or_default();
        changes.delete.extend(leaving.into_iter().take(available.saturating_sub(needed)));
    }
}
