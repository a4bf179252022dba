//! Pod ownership: owners adopt matching orphans and release pods that no longer match.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/replicaset/#non-template-pod-acquisitions>.
//!
//! A new owner searches for orphans, and a changed orphan searches for an owner, so most runs do not list all pods.

use api::kinds::Kind;
use api::kinds::controller_revision::CONTROLLER_REVISION;
use api::kinds::pod::POD;
use api::kinds::workload::{count, selector};
use api::meta;
use api_json::Value;
use api_views::{OwnerReference, Pod};

use super::{adopt, controlled, is_active, labels, release};
use crate::lister::controller_of;
use crate::view::Object;
use crate::{Action, Change, Key, Plan, View};

/// The key prefix for a pod without a controller. No object name can start with it.
const ORPHAN: &str = "orphan/";

/// The adoption rules for owners of one kind.
pub(crate) struct Adoption {
    pub(crate) kind: &'static Kind,
    /// An extra `(owner, pod)` check besides the selector.
    fits: fn(&Value, &Pod) -> bool,
    /// Whether owners also adopt ControllerRevisions.
    keeps_revisions: bool,
}

/// An owner's pods, and the actions that release those that no longer match.
pub(crate) struct OwnedPods {
    pub(crate) pods: Vec<Pod>,
    pub(crate) actions: Vec<Action>,
}

impl Adoption {
    /// Rules for owners that adopt every selected pod.
    pub(crate) const fn any(kind: &'static Kind) -> Self {
        Self::only(kind, |_, _| true)
    }

    /// Rules for owners that adopt only the selected pods that `fits` accepts.
    pub(crate) const fn only(kind: &'static Kind, fits: fn(&Value, &Pod) -> bool) -> Self {
        Self { kind, fits, keeps_revisions: false }
    }

    /// Also adopts ControllerRevisions.
    pub(crate) const fn with_revisions(self) -> Self {
        Self { keeps_revisions: true, ..self }
    }

    fn owns(&self, owner: &OwnerReference) -> bool {
        owner.kind() == self.kind.kind && owner.api_version() == self.kind.api_version()
    }

    /// Enqueues the pod's controller, or the pod itself if it is an orphan that may now be adopted.
    pub(crate) fn of_pods(&self, change: &dyn Change, keys: &mut Vec<Key>) {
        self.of_owned(change, keys);
        let (old, new) = (change.before(), change.after());
        let Some(pod) = new.filter(|pod| controller_of(pod).is_none()) else { return };
        let same = |old: &Object| labels(old) == labels(&pod) && controller_of(old).is_none();
        if !old.is_some_and(|old| same(&old)) && !labels(&pod).is_empty() {
            keys.push(Key::new(change.namespace(), format!("{ORPHAN}{}", change.name())));
        }
    }

    /// Enqueues the controller of any owned object.
    pub(crate) fn of_owned(&self, change: &dyn Change, keys: &mut Vec<Key>) {
        let (old, new) = (change.before(), change.after());
        let owners = [&old, &new].into_iter().flatten().filter_map(|one| controller_of(one));
        let own = owners.filter(|owner| self.owns(owner));
        keys.extend(own.map(|owner| Key::new(change.namespace(), owner.name())));
    }

    /// Handles an orphan's key, or adopts orphans for an owner and otherwise reconciles it.
    pub(crate) fn reconcile(&self, view: &dyn View, key: &Key, sync: impl FnOnce(&Object) -> Plan) -> Plan {
        if let Some(pod) = key.name.strip_prefix(ORPHAN) {
            return Plan { actions: self.adopt_orphan(view, &key.namespace, pod), wake_at: None };
        }
        let Some(owner) = view.get(self.kind, &key.namespace, &key.name) else { return Plan::default() };
        let adopted = self.adopted(view, &owner);
        if adopted.is_empty() { sync(&owner) } else { Plan { actions: adopted, wake_at: None } }
    }

    /// Adopts the matching pods and revisions for a new owner.
    fn adopted(&self, view: &dyn View, owner: &Value) -> Vec<Action> {
        let mut actions =
            adopt_all(view, &POD, owner, |pod| is_active(Pod::of(pod)) && (self.fits)(owner, Pod::of(pod)));
        if self.keeps_revisions {
            actions.extend(adopt_all(view, &CONTROLLER_REVISION, owner, |_| true));
        }
        actions
    }

    /// Lets an owner whose selector matches adopt the orphan.
    fn adopt_orphan(&self, view: &dyn View, namespace: &str, pod: &str) -> Vec<Action> {
        let orphan = view.pods().get(namespace, pod).filter(is_orphan);
        let Some(pod) = orphan else { return Vec::new() };
        let wants = |owner: &Object| !meta::is_being_deleted(owner) && self.selects(owner, &pod);
        view.list(self.kind, namespace).find(wants).map(|owner| adopt(&POD, &pod, &owner)).into_iter().collect()
    }

    fn selects(&self, owner: &Value, pod: &Pod) -> bool {
        selector(owner).matches(&labels(pod)) && (self.fits)(owner, pod)
    }

    /// Returns the owner's pods.
    pub(crate) fn pods(&self, view: &dyn View, owner: &Value) -> OwnedPods {
        let is_deleting = meta::is_being_deleted(owner);
        let selected = |pod: &Pod| is_deleting || self.selects(owner, pod);
        let (pods, others): (Vec<Pod>, Vec<Pod>) = controlled::<Pod>(view, owner).into_iter().partition(selected);
        OwnedPods { pods, actions: others.iter().map(|pod| release(&POD, pod, owner)).collect() }
    }
}

/// Returns whether the owner has not been reconciled yet.
fn is_new(owner: &Value) -> bool {
    count(owner, "/status/observedGeneration") == 0
}

/// Adopts the selected orphans that `mine` accepts, if the owner is new. This must finish first, because a status write marks
/// the scan as done even if an adoption lost a race.
pub(crate) fn adopt_all(
    view: &dyn View,
    kind: &'static Kind,
    owner: &Value,
    mine: impl Fn(&Object) -> bool,
) -> Vec<Action> {
    if !is_new(owner) || meta::is_being_deleted(owner) {
        return Vec::new();
    }
    let free = |one: &Object| controller_of(one).is_none() && !meta::is_being_deleted(one);
    let orphans =
        view.matching(kind, meta::namespace(owner), &selector(owner)).into_iter().filter(|one| free(one) && mine(one));
    orphans.map(|one| adopt(kind, &one, owner)).collect()
}

fn is_orphan(pod: &Pod) -> bool {
    is_active(pod) && controller_of(pod).is_none()
}
