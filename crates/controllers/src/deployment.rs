//! The Deployment controller: keeps one ReplicaSet per template, and scales them so that the newest replaces the
//! others.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/deployment/>.
//!
//! A run works on a model of all the ReplicaSets (`sets`). It finds or creates the newest (`newest`), computes replica
//! counts (`scale`, `rollout`), prunes old revisions (`history`) and computes the status (`status`). The plan is the
//! difference between the model and the stored objects.
//!
//! Rollback by annotation is not implemented, because no current client uses it.

use api::kinds::deployment::DEPLOYMENT;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::workload::selector;
use api::meta;
use api_views::{Deployment, ReplicaSet};
use jiff::Timestamp;

use crate::lister::controller_of;
use crate::workload::adoption::adopt_all;
use crate::workload::{adopt, labels};
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod conditions;
mod history;
mod newest;
mod rollout;
mod scale;
mod sets;
mod status;
#[cfg(test)]
mod tests;

use sets::Rollout;

/// The Deployment controller.
pub const CONTROLLER: Controller = Controller {
    name: NAME,
    account: "deployment-controller",
    watches: &[
        Watch { kinds: Kinds::One(&DEPLOYMENT), keys: change::itself },
        Watch { kinds: Kinds::One(&REPLICA_SET), keys: of_sets },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

const NAME: &str = "deployment-controller";

/// The key prefix for an orphaned ReplicaSet. No object name can start with it.
const ORPHAN: &str = "orphan/";

/// Enqueues the ReplicaSet's Deployment, or the ReplicaSet itself if it is an orphan that may now be adopted. Pods are
/// not watched, because the ReplicaSet's status shows when its last pod is deleted.
fn of_sets(change: &dyn Change, keys: &mut Vec<Key>) {
    let (old, new) = (change.before_as::<ReplicaSet>(), change.after_as::<ReplicaSet>());
    for set in [&old, &new].into_iter().flatten() {
        let owner = controller_of(set).filter(|owner| owner.kind() == "Deployment");
        keys.extend(owner.map(|owner| Key::new(change.namespace(), owner.name())));
    }
    let Some(set) = new.filter(|set| controller_of(set).is_none()) else { return };
    let same = |old: &ReplicaSet| labels(old) == labels(&set) && controller_of(old).is_none();
    if !old.is_some_and(|old| same(&old)) && !labels(&set).is_empty() {
        keys.push(Key::new(change.namespace(), format!("{ORPHAN}{}", change.name())));
    }
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    if let Some(set) = key.name.strip_prefix(ORPHAN) {
        return Plan { actions: adopt_orphan(view, &key.namespace, set), wake_at: None };
    }
    match view.deployments().get(&key.namespace, &key.name) {
        Some(deployment) => sync_deployment(view, deployment, now),
        None => Plan::default(),
    }
}

/// Lets a Deployment whose selector matches adopt the orphan.
fn adopt_orphan(view: &dyn View, namespace: &str, set: &str) -> Vec<Action> {
    let orphan = |set: &ReplicaSet| !meta::is_being_deleted(set) && controller_of(set).is_none();
    let Some(set) = view.replica_sets().get(namespace, set).filter(orphan) else { return Vec::new() };
    let wants = |one: &Deployment| !meta::is_being_deleted(one) && selector(one).matches(&labels(&set));
    view.deployments().list(namespace).find(wants).map(|one| adopt(&REPLICA_SET, &set, &one)).into_iter().collect()
}

fn sync_deployment(view: &dyn View, deployment: Deployment, now: Timestamp) -> Plan {
    let adopted = adopt_all(view, &REPLICA_SET, &deployment, |_| true);
    if !adopted.is_empty() {
        return Plan { actions: adopted, wake_at: None };
    }
    let mut rollout = Rollout::new(view, &deployment, now);
    if meta::is_being_deleted(&deployment) {
        rollout.find_newest();
        rollout.update_status();
        return rollout.plan();
    }
    rollout.update_paused_condition();
    if rollout.is_paused() || rollout.is_scaling_event() {
        rollout.sync();
    } else if rollout.recreates() {
        rollout.recreate();
    } else {
        rollout.roll();
    }
    rollout.plan()
}
