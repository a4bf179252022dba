//! Creates the PVCs of a StatefulSet's pods and applies the retention policy.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#stable-storage>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#persistentvolumeclaim-retention>.
//!
//! The garbage collector deletes the claims. For `whenDeleted: Delete` the set owns them, and for `whenScaled: Delete`
//! the pod being removed owns them.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::meta;
use api_json::{Value, json};
use api_views::{OwnerReference, PersistentVolumeClaim, Pod, PodSpec, StatefulSet, Volume};

use super::identity::{name_of, ordinal_of};
use super::steps::Set;
use super::{NAME, start};
use crate::Action;
use crate::resource_ext::ResourceExt;
use crate::workload::{PendingEvent, owner_reference};

/// Returns the volume name and claim name for each claim of the pod with this ordinal.
pub(super) fn of(set: &StatefulSet, ordinal: i64) -> impl Iterator<Item = (&str, String)> {
    let templates = set.spec().volume_claim_templates().iter().map(|template| template.metadata().name());
    templates.map(move |template| (template, format!("{template}-{}-{ordinal}", set.name())))
}

/// Returns whether a claim name belongs to one of the set's pods.
pub(super) fn is_of(set: &StatefulSet, claim: &str) -> bool {
    set.spec().volume_claim_templates().iter().any(|template| {
        let prefix = format!("{}-{}-", template.name(), set.name());
        claim.strip_prefix(&prefix).is_some_and(|ordinal| ordinal.parse::<u32>().is_ok())
    })
}

/// Adds volumes for the pod's claims, replacing template volumes with the same names.
pub(super) fn mount(set: &StatefulSet, ordinal: i64, spec: &mut PodSpec) {
    let claims: Vec<(&str, String)> = of(set, ordinal).collect();
    if claims.is_empty() {
        return;
    }

    let claimed =
        claims.iter().map(|(name, claim)| json!({ "name": name, "persistentVolumeClaim": { "claimName": claim } }));
    let others = spec.volumes().iter().filter(|volume| claims.iter().all(|(name, _)| *name != volume.name()));
    let volumes: Vec<Value> = claimed.chain(others.map(Volume::to_value)).collect();
    spec.as_value_mut()["volumes"] = volumes.into();
}

/// Why a pod's claims are not ready.
pub(super) enum ClaimBlocker {
    /// Some claims must be created first.
    Missing(Vec<Action>),
    /// A claim with the same name is still terminating.
    Terminating(String),
    /// A claim is owned by the previous pod with this name and awaits garbage collection.
    Stale,
}

impl Set<'_> {
    fn claim(&self, name: &str) -> Option<PersistentVolumeClaim> {
        self.view.persistent_volume_claims().get(self.set.namespace(), name)
    }

    /// Returns what a new pod must wait for, if anything.
    pub(super) fn claim_blocker(&self, ordinal: i64) -> Option<ClaimBlocker> {
        let claims: Vec<PersistentVolumeClaim> =
            of(self.set, ordinal).filter_map(|(_, name)| self.claim(&name)).collect();

        let pod = name_of(self.set, ordinal);
        let is_owned = |claim: &PersistentVolumeClaim| {
            claim.metadata().owner_references().iter().any(|owner| refers_to(owner, "Pod", &pod))
        };
        if deletes_when_scaled(self.set) && claims.iter().any(is_owned) {
            return Some(ClaimBlocker::Stale);
        }

        let missing = self.missing(ordinal);
        if !missing.is_empty() {
            return Some(ClaimBlocker::Missing(missing));
        }

        let terminating = claims.iter().find(|claim| claim.is_being_deleted());
        terminating.map(|claim| ClaimBlocker::Terminating(format!("pvc {} is being deleted", claim.name())))
    }

    /// Creates a pod's missing claims and reports an earlier failure to create them.
    pub(super) fn missing(&self, ordinal: i64) -> Vec<Action> {
        let mut actions = Vec::new();
        for (template, (_, name)) in self.set.spec().volume_claim_templates().iter().zip(of(self.set, ordinal)) {
            if self.claim(&name).is_none() {
                self.create_claim(template, name, ordinal, &mut actions);
            }
        }
        actions
    }

    fn create_claim(&self, template: &PersistentVolumeClaim, name: String, ordinal: i64, actions: &mut Vec<Action>) {
        let pod = name_of(self.set, ordinal);
        let set = self.set.name();
        if let Some(error) = self.view.failure() {
            let message = format!("create Claim {name} for Pod {pod} in StatefulSet {set} failed error: {error}");
            actions.push(PendingEvent::warning("FailedCreate", message).record(self.set, NAME));
        }

        let message = format!("create Claim {name} Pod {pod} in StatefulSet {set} success");
        let create = Action::Create {
            kind: PERSISTENT_VOLUME_CLAIM.clone(),
            namespace: self.set.namespace().to_owned(),
            object: from_template(self.set, template, name),
        };
        actions.push(create.then(PendingEvent::normal("SuccessfulCreate", message).record(self.set, NAME)));
    }

    /// Sets the owners of a pod's claims according to the retention policy.
    pub(super) fn own_claims(&self, pod: &Pod) -> Vec<Action> {
        let Some(ordinal) = ordinal_of(self.set, pod) else { return Vec::new() };
        let desired = start(self.set)..start(self.set) + self.desired_replicas();
        let owner = if deletes_when_scaled(self.set) && !desired.contains(&ordinal) {
            Some(pod.as_value())
        } else if deletes_with_set(self.set) {
            Some(self.set.as_value())
        } else {
            None
        };

        let claims = of(self.set, ordinal).filter_map(|(_, name)| self.claim(&name));
        claims.flat_map(|claim| self.set_owner(&claim, pod, owner)).collect()
    }

    /// Makes `owner` the claim's controller, unless it has another controller or a stale reference.
    fn set_owner(&self, claim: &PersistentVolumeClaim, pod: &Pod, owner: Option<&Value>) -> Vec<Action> {
        // The retention policy manages the references to the set and to the pod.
        let candidates = [self.set.as_value(), pod.as_value()];
        let mut managed = Vec::new();
        let mut others = Vec::new();
        for reference in claim.metadata().owner_references() {
            match candidates.iter().find(|owner| refers_to(reference, meta::kind(owner), meta::name(owner))) {
                // The reference is to an earlier object of the same name. As upstream, the claim is left to the garbage
                // collector.
                Some(owner) if meta::uid(owner) != reference.uid() => return Vec::new(),
                Some(_) => managed.push(reference),
                None => others.push(reference),
            }
        }

        let deletes_claims = deletes_when_scaled(self.set) || deletes_with_set(self.set);
        let has_conflict = deletes_claims && others.iter().any(|reference| reference.controller());
        let owner = if has_conflict { None } else { owner };

        let is_up_to_date = match (managed.as_slice(), owner) {
            ([], None) => true,
            ([reference], Some(owner)) => reference.uid() == meta::uid(owner) && reference.controller(),
            _ => false,
        };
        if is_up_to_date {
            return Vec::new();
        }

        let references: Vec<Value> =
            others.into_iter().map(OwnerReference::to_value).chain(owner.map(owner_reference)).collect();
        let mut object = claim.to_value();
        meta::set(&mut object, "ownerReferences", (!references.is_empty()).then(|| references.into()));

        let update = Action::Update { kind: PERSISTENT_VOLUME_CLAIM.clone(), part: "", object };
        if has_conflict { vec![self.conflict_event(claim), update] } else { vec![update] }
    }

    fn conflict_event(&self, claim: &PersistentVolumeClaim) -> Action {
        let message = format!(
            "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a managing controller, the retention \
             policy is ignored for this claim",
            claim.name()
        );
        PendingEvent::warning("ConflictingController", message).record(self.set, NAME)
    }
}

/// Builds a claim from a template, adding the set's selector labels.
fn from_template(set: &StatefulSet, template: &PersistentVolumeClaim, name: String) -> Value {
    let mut labels = json!({});
    for (key, value) in template.metadata().labels().iter().chain(set.spec().selector().match_labels()) {
        labels[key] = value.clone();
    }

    let mut metadata = json!({ "name": name, "labels": labels });
    for field in ["annotations", "finalizers", "ownerReferences"] {
        if let Some(value) = template.metadata().as_value().get(field) {
            metadata[field] = value.clone();
        }
    }
    json!({ "metadata": metadata, "spec": template.spec() })
}

/// Returns whether an owner reference has this kind and name, regardless of UID.
fn refers_to(reference: &OwnerReference, kind: &str, name: &str) -> bool {
    reference.kind() == kind && reference.name() == name
}

fn deletes_when_scaled(set: &StatefulSet) -> bool {
    set.spec().persistent_volume_claim_retention_policy().when_scaled() == "Delete"
}

fn deletes_with_set(set: &StatefulSet) -> bool {
    set.spec().persistent_volume_claim_retention_policy().when_deleted() == "Delete"
}

/// Returns whether an action writes a claim. Such writes trigger no watch, so the key must be requeued.
pub(super) fn writes_claim(action: &Action) -> bool {
    match action {
        Action::Create { kind, .. } | Action::Update { kind, .. } => kind.is(&PERSISTENT_VOLUME_CLAIM),
        Action::Then(first, _) => writes_claim(first),
        _ => false,
    }
}
