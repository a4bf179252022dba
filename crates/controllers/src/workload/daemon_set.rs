//! The DaemonSet controller: runs one pod on each eligible node.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/daemonset/>.
//!
//! A run finds the current revision (`history`) and the eligible nodes (`nodes`), then creates missing pods and deletes
//! excess ones (`manage`). Old pods are replaced (`rollout`) only if there is nothing else to do. The scheduler binds
//! each pod (`pods`) to the node that its affinity names.

use api::kinds::controller_revision::CONTROLLER_REVISION;
use api::kinds::daemon_set::DAEMON_SET;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api_views::{ControllerRevision, DaemonSet, Node, Pod};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::adoption::{Adoption, Claimed, Ownership};
use crate::workload::controller_revision::{CurrentRevision, History, REVISION_LABEL, collided, delete_revision};
use crate::workload::write_status;
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod manage;
mod nodes;
mod pods;
mod rollout;
mod status;
#[cfg(test)]
mod tests;

use nodes::Daemons;

/// The DaemonSet controller.
pub const CONTROLLER: Controller = Controller {
    name: NAME,
    account: "daemon-set-controller",
    watches: &[
        Watch { kinds: Kinds::One(&DAEMON_SET), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: |change, keys| ADOPTION.enqueue(change, keys) },
        Watch { kinds: Kinds::One(&CONTROLLER_REVISION), keys: |change, keys| ADOPTION.enqueue(change, keys) },
        Watch { kinds: Kinds::One(&NODE), keys: of_nodes },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile: |view, key, now| ADOPTION.reconcile(view, key, |set| sync(view, DaemonSet::of(set), now)),
};

/// The Event source, which differs from the ServiceAccount name.
const NAME: &str = "daemonset-controller";

const ADOPTION: Adoption =
    Adoption { kind: &DAEMON_SET, dependents: &[&POD, &CONTROLLER_REVISION], rule: |_, _| Ownership::BySelector };

/// The label on revisions and pods that holds the template hash.
const HASH_LABEL: &str = REVISION_LABEL;

/// Enqueues every DaemonSet when a node is added or removed, or its labels or taints change.
fn of_nodes(change: &dyn Change, keys: &mut Vec<Key>) {
    let relevant_state = |node: &Node| (node.metadata().labels().clone(), node.spec().taints().to_vec());
    let old = change.before_as::<Node>();
    let new = change.after_as::<Node>();
    if old.is_some() && old.as_ref().map(relevant_state) == new.as_ref().map(relevant_state) {
        return;
    }

    let sets = change.list::<DaemonSet>();
    keys.extend(sets.iter().map(|set| Key::new(set.namespace(), set.name())));
}

/// Reconciles one DaemonSet. A terminating one is left to the garbage collector, because its revisions may already be
/// deleted.
fn sync(view: &dyn View, set: &DaemonSet, now: Timestamp) -> Plan {
    if set.is_being_deleted() {
        return Plan::default();
    }

    let Claimed { owned: pods, mut actions } = ADOPTION.claim::<Pod>(view, set.as_value());
    actions.extend(ADOPTION.claim::<ControllerRevision>(view, set.as_value()).actions);

    let mut history = History::of(view, set.as_value(), HASH_LABEL);
    let current = history.current();
    actions.append(&mut history.actions);
    let revision = match current {
        CurrentRevision::Found(revision) => revision,
        CurrentRevision::Missing(create) => {
            actions.push(*create);
            return Plan { actions, wake_at: None };
        }
        CurrentRevision::Collision => {
            actions.extend(write_status(&DAEMON_SET, set, collided(set.as_value())));
            return Plan { actions, wake_at: None };
        }
    };

    let relabelings = history.relabel_equivalent_pods(&revision, &pods, hash_of);

    // Until the view shows the new labels, these pods look outdated, and the rollout would replace them.
    if !relabelings.is_empty() {
        actions.extend(relabelings);
        return Plan { actions, wake_at: None };
    }
    actions.extend(prune_revisions(&history, &revision, &pods));

    let daemons = Daemons::new(view, set, now, hash_of(&revision), pods);
    let plan = daemons.plan();
    actions.extend(plan.actions);
    actions.extend(write_status(&DAEMON_SET, set, daemons.status()));
    Plan { actions, wake_at: plan.wake_at }
}

/// Returns the label value of a revision's pods. An adopted revision may have no hash.
fn hash_of(revision: &ControllerRevision) -> &str {
    revision.label(HASH_LABEL).unwrap_or(revision.name())
}

/// Deletes unused revisions beyond the history limit, oldest first.
fn prune_revisions(history: &History<'_>, current: &ControllerRevision, pods: &[Pod]) -> Vec<Action> {
    let old: Vec<&ControllerRevision> = history.except(current.name()).collect();
    let surplus = old.len().saturating_sub(history.limit());

    let is_used =
        |revision: &ControllerRevision| pods.iter().any(|pod| pod.label(HASH_LABEL) == Some(hash_of(revision)));
    let unused = old.into_iter().filter(|revision| !is_used(revision));
    unused.take(surplus).map(delete_revision).collect()
}
