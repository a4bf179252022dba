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
use api_views::Deployment;
use jiff::Timestamp;

use crate::resource_ext::ResourceExt;
use crate::workload::adoption::{Adoption, Ownership};
use crate::{Controller, Kinds, Plan, View, Watch, change};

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
        // Pods are not watched, because a ReplicaSet's status shows when its last pod is deleted.
        Watch { kinds: Kinds::One(&REPLICA_SET), keys: |change, keys| ADOPTION.enqueue(change, keys) },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile: |view, key, now| ADOPTION.reconcile(view, key, |deployment| sync(view, Deployment::of(deployment), now)),
};

const NAME: &str = "deployment-controller";

const ADOPTION: Adoption =
    Adoption { kind: &DEPLOYMENT, dependents: &[&REPLICA_SET], rule: |_, _| Ownership::BySelector };

fn sync(view: &dyn View, deployment: &Deployment, now: Timestamp) -> Plan {
    let mut rollout = Rollout::new(view, deployment, now);
    if deployment.is_being_deleted() {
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
