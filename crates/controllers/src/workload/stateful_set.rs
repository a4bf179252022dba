//! The StatefulSet controller: creates and deletes pods with stable names, in order.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/>.
//!
//! A pod is created only once the previous pod with its name is fully deleted, so a pod on an unreachable node is never
//! duplicated. A run finds the revisions, plans the next steps (`steps`) for the pods (`identity`) and their PVCs
//! (`claims`), and computes the status (`status`).

use api::kinds::controller_revision::CONTROLLER_REVISION;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api::kinds::stateful_set::STATEFUL_SET;
use api_json::Value;
use api_views::{ControllerRevision, Pod, StatefulSet};
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::adoption::{Adoption, Claimed, Ownership};
use crate::workload::controller_revision::{CurrentRevision, History, collided, delete_revision};
use crate::workload::write_status;
use crate::{Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod claims;
mod identity;
mod status;
mod steps;
#[cfg(test)]
mod tests;

use identity::revision_of;
use steps::Set;

/// The StatefulSet controller.
pub const CONTROLLER: Controller = Controller {
    name: NAME,
    account: NAME,
    watches: &[
        Watch { kinds: Kinds::One(&STATEFUL_SET), keys: change::itself },
        Watch { kinds: Kinds::One(&POD), keys: |change, keys| ADOPTION.enqueue(change, keys) },
        Watch { kinds: Kinds::One(&CONTROLLER_REVISION), keys: |change, keys| ADOPTION.enqueue(change, keys) },
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: of_claims },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile: |view, key, now| ADOPTION.reconcile(view, key, |set| sync(view, StatefulSet::of(set), now)),
};

const NAME: &str = "statefulset-controller";

const ADOPTION: Adoption = Adoption { kind: &STATEFUL_SET, dependents: &[&POD, &CONTROLLER_REVISION], rule: ownership };

/// The label that holds a revision's hash.
const HASH_LABEL: &str = "controller.kubernetes.io/hash";

/// A StatefulSet owns only the pods named `<set>-<ordinal>`. That includes terminal ones, because it must delete them
/// to reuse their names.
fn ownership(set: &Value, dependent: &Value) -> Ownership {
    let is_pod = api::meta::kind(dependent) == POD.kind();
    if is_pod && identity::ordinal_of(StatefulSet::of(set), Pod::of(dependent)).is_none() {
        return Ownership::Excluded;
    }
    Ownership::BySelector
}

/// Enqueues the sets that may be waiting for a PVC's deletion.
fn of_claims(change: &dyn Change, keys: &mut Vec<Key>) {
    if change.removed() {
        let sets = change.list::<StatefulSet>().into_iter().filter(|set| claims::is_of(set, change.name()));
        keys.extend(sets.map(|set| Key::new(change.namespace(), set.name())));
    }
}

fn sync(view: &dyn View, set: &StatefulSet, now: Timestamp) -> Plan {
    let Claimed { owned: pods, mut actions } = ADOPTION.claim::<Pod>(view, set.as_value());

    let mut history = History::of(view, set.as_value(), HASH_LABEL);
    let update = history.current();
    actions.append(&mut history.actions);
    let update = match update {
        CurrentRevision::Found(update) => update,
        _ if set.is_being_deleted() => return Plan { actions, wake_at: None },
        CurrentRevision::Missing(create) => {
            actions.push(*create);
            return Plan { actions, wake_at: None };
        }
        CurrentRevision::Collision => {
            actions.extend(write_status(&STATEFUL_SET, set, collided(set.as_value())));
            return Plan { actions, wake_at: None };
        }
    };

    let relabelings = history.relabel_equivalent_pods(&update, &pods, |revision| revision.metadata().name());

    // Until the view shows the new labels, these pods look outdated, and the rollout would replace them.
    if !relabelings.is_empty() {
        actions.extend(relabelings);
        return Plan { actions, wake_at: None };
    }

    let current = history.named(set.status().current_revision()).unwrap_or_else(|| update.clone());
    actions.extend(prune_revisions(&history, &current, &update, &pods));

    let run = Set { view, set, now, current: &current, update: &update, pods: &pods };
    let plan = run.plan();
    actions.extend(plan.actions);
    actions.extend(write_status(&STATEFUL_SET, set, run.status()));
    Plan { actions, wake_at: plan.wake_at }
}

/// Deletes the revisions beyond the history limit that are not in use, oldest first.
fn prune_revisions(
    history: &History<'_>,
    current: &ControllerRevision,
    update: &ControllerRevision,
    pods: &[Pod],
) -> Vec<crate::Action> {
    let is_used = |name: &str| name == current.name() || pods.iter().any(|pod| revision_of(pod) == name);
    let unused: Vec<_> = history.except(update.name()).filter(|revision| !is_used(revision.name())).collect();

    let surplus = unused.len().saturating_sub(history.limit());
    unused.into_iter().take(surplus).map(delete_revision).collect()
}

/// Returns the first ordinal.
fn start(set: &StatefulSet) -> i64 {
    set.spec().ordinals().start()
}
