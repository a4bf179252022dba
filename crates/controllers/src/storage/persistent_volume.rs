//! Binds PersistentVolumeClaims to PersistentVolumes, provisions missing volumes and reclaims released ones.
//! Spec: <https://kubernetes.io/docs/concepts/storage/persistent-volumes/#lifecycle-of-a-volume-and-claim>.
//!
//! A binding is written to both objects, the volume first (`bind`). The next run completes a partial binding, whether
//! this controller, the scheduler or a user chose the volume. `claims` and `volumes` reconcile the two kinds.
//! `provision` selects the provisioner, and `local` is the built-in one. Indexes find a claim's volumes, a class's free
//! volumes and the pending claims.
//!
//! Volume expansion and in-tree driver migration are not implemented here.

use std::collections::BTreeSet;

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume::index::{self, unclaimed_class};
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::persistent_volume_claim::index::UNBOUND;
use api::kinds::pod::POD;
use api::kinds::storage_class::{STORAGE_CLASS, is_default};
use api_json::Value;
use api_views::{PersistentVolume, PersistentVolumeClaim, StorageClass};
use jiff::{SignedDuration, Timestamp};

use crate::workload::{PendingEvent, sooner};
use crate::{Action, Change, Controller, Key, Kinds, Plan, View, Watch, change};

mod bind;
mod claims;
mod first_use;
mod local;
mod provision;
mod reapplied;
mod reclaim;
#[cfg(test)]
mod tests;
mod volumes;

pub use local::{EPHEMERAL, is_ephemeral, unsupported as unsupported_by_local};

/// The PersistentVolume controller.
pub const CONTROLLER: Controller = Controller {
    name: COMPONENT,
    account: "persistent-volume-binder",
    watches: &[
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME), keys: of_volume },
        Watch { kinds: Kinds::One(&PERSISTENT_VOLUME_CLAIM), keys: of_claim },
        Watch { kinds: Kinds::One(&STORAGE_CLASS), keys: of_class },
        Watch { kinds: Kinds::One(&POD), keys: first_use::of_pod },
    ],
    on_cluster_change: change::ignore_cluster,
    reconcile,
};

/// The controller's name, also used as the Event source.
const COMPONENT: &str = "persistentvolume-controller";

/// The maximum number of actions per run over pending claims. The key is requeued if there are more.
const BURST: usize = 500;

/// The retry delay after provisioning fails. No watch reports when the cause is fixed.
const RETRY_DELAY: SignedDuration = SignedDuration::from_secs(15);

/// Returns the key for the claims that wait for a volume of this class.
fn class_key(class: &str) -> Key {
    Key::new("", format!("class/{class}"))
}

/// Enqueues the volume, its old and new claim, the claims that name it and, if it is free, the claims of its class.
fn of_volume(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(Key::new("", change.name()));
    keys.push(Key::new("", format!("volume/{}", change.name())));

    let old = change.before_as::<PersistentVolume>();
    let new = change.after_as::<PersistentVolume>();
    let claims = [&old, &new].into_iter().flatten().filter_map(|volume| index::claim(volume.as_value()));
    keys.extend(claims.map(|(namespace, name)| Key::new(namespace, name)));
    keys.extend(new.iter().filter_map(|volume| unclaimed_class(volume.as_value())).map(class_key));
}

/// Enqueues the claim and its old and new volume.
fn of_claim(change: &dyn Change, keys: &mut Vec<Key>) {
    change::itself(change, keys);

    let old = change.before_as::<PersistentVolumeClaim>();
    let new = change.after_as::<PersistentVolumeClaim>();
    let volumes = [&old, &new].into_iter().flatten().map(|claim| claim.spec().volume_name());
    keys.extend(volumes.filter(|name| !name.is_empty()).map(|name| Key::new("", name)));
}

/// Enqueues the class's pending claims. A default class also enqueues claims without a class.
fn of_class(change: &dyn Change, keys: &mut Vec<Key>) {
    keys.push(class_key(change.name()));
    if change.after_as::<StorageClass>().is_some_and(|class| is_default(class.as_value())) {
        keys.push(class_key(""));
    }
}

/// The state of one reconciliation.
struct Run<'a> {
    view: &'a dyn View,
    now: Timestamp,
    /// The names of the free volumes that this run has bound.
    taken: BTreeSet<String>,
}

fn reconcile(view: &dyn View, key: &Key, now: Timestamp) -> Plan {
    let mut run = Run { view, now, taken: BTreeSet::new() };
    match (key.namespace.as_str(), key.name.as_str()) {
        // The keys `class/NAME` and `volume/NAME` stand for the claims that wait for that class or volume.
        ("", awaited) if awaited.contains('/') => run.sync_pending(awaited),
        ("", name) => {
            view.persistent_volumes().get("", name).map(|volume| plan(run.volume(&volume))).unwrap_or_default()
        }
        (namespace, name) => {
            let mut plan = run.claim(namespace, name);
            plan.actions.extend(first_use::record(view, namespace, name));
            plan
        }
    }
}

impl Run<'_> {
    /// Reconciles the claims that wait for a volume or class, oldest first. Drops their Events, which were already
    /// recorded.
    fn sync_pending(&mut self, awaited: &str) -> Plan {
        let mut claims: Vec<PersistentVolumeClaim> =
            self.view.persistent_volume_claims().by_index(UNBOUND, awaited).collect();
        claims.sort_by_cached_key(|claim| claim.metadata().creation_timestamp().to_owned());

        let mut combined = Plan::default();
        for claim in claims {
            let Plan { actions, wake_at } = self.sync_claim(&claim);
            combined.actions.extend(actions.into_iter().filter(|action| !matches!(action, Action::Event(_))));
            combined.wake_at = sooner(combined.wake_at, wake_at);
            if combined.actions.len() >= BURST {
                return Plan { wake_at: Some(self.now), ..combined };
            }
        }
        combined
    }
}

fn plan(actions: Vec<Action>) -> Plan {
    Plan { actions, wake_at: None }
}

fn normal(about: &impl AsRef<Value>, reason: &'static str, message: impl Into<String>) -> Action {
    PendingEvent::normal(reason, message.into()).record(about, COMPONENT)
}

fn warning(about: &impl AsRef<Value>, reason: &'static str, message: impl Into<String>) -> Action {
    PendingEvent::warning(reason, message.into()).record(about, COMPONENT)
}

/// Sets a claim to Pending and records an Event with the reason.
fn pending(claim: &PersistentVolumeClaim, event: Action) -> Vec<Action> {
    bind::claim_phase(claim, "Pending", None).into_iter().chain([event]).collect()
}
