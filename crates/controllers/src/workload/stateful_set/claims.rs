//! Creates the PVCs of a StatefulSet's pods and applies the retention policy.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#stable-storage>,
//! <https://kubernetes.io/docs/concepts/workloads/controllers/statefulset/#persistentvolumeclaim-retention>.
//!
//! The garbage collector deletes the claims. For `whenDeleted: Delete` the set owns them, and for `whenScaled: Delete`
//! the pod being removed owns them.

use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::read::entries;
use api::meta;
use api_json::{Value, json};
use api_views::{OwnerReference, PersistentVolumeClaim, Pod, PodSpec, StatefulSet, Volume};

use super::identity::{name_of, ordinal_of};
use super::steps::Set;
use super::{NAME, start};
use crate::Action;
use crate::lister::owners_of;
use crate::workload::{PendingEvent, owner_reference};

/// Returns the volume name and claim name for each claim of the pod with this ordinal.
pub(super) fn of(set: &StatefulSet, ordinal: i64) -> impl Iterator<Item = (&str, String)> {
    let templates = set.spec().volume_claim_templates().iter().map(|template| template.metadata().name());
    templates.map(move |template| (template, format!("{template}-{}-{ordinal}", meta::name(set))))
}

/// Returns whether a claim name belongs to one of the set's pods.
pub(super) fn is_of(set: &StatefulSet, claim: &str) -> bool {
    let start = |template: &Value| format!("{}-{}-", meta::name(template), meta::name(set));
    let number =
        |template: &PersistentVolumeClaim| claim.strip_prefix(&start(template)).map(|end| end.parse::<u32>().is_ok());
    set.spec().volume_claim_templates().iter().filter_map(number).any(|is_number| is_number)
}

/// Adds volumes for the pod's claims, replacing template volumes with the same names.
pub(super) fn mount(set: &StatefulSet, ordinal: i64, spec: &mut Value) {
    let own: Vec<(&str, String)> = of(set, ordinal).collect();
    if own.is_empty() {
        return;
    }
    let claimed =
        own.iter().map(|(name, claim)| json!({ "name": name, "persistentVolumeClaim": { "claimName": claim } }));
    let others = PodSpec::of(spec).volumes().iter().filter(|one| own.iter().all(|(name, _)| *name != one.name()));
    let all: Vec<Value> = claimed.chain(others.map(Volume::to_value)).collect();
    spec["volumes"] = all.into();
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
        self.view.persistent_volume_claims().get(meta::namespace(self.set), name)
    }

    /// Returns what a new pod must wait for, if anything.
    pub(super) fn claim_blocker(&self, ordinal: i64) -> Option<ClaimBlocker> {
        let claims: Vec<PersistentVolumeClaim> =
            of(self.set, ordinal).filter_map(|(_, name)| self.claim(&name)).collect();
        let pod = name_of(self.set, ordinal);
        let is_owned = |claim: &PersistentVolumeClaim| owners_of(claim).iter().any(|one| is(one, "Pod", &pod));
        if deletes_when_scaled(self.set) && claims.iter().any(is_owned) {
            return Some(ClaimBlocker::Stale);
        }
        let missing = self.missing(ordinal);
        if !missing.is_empty() {
            return Some(ClaimBlocker::Missing(missing));
        }
        let terminating = claims.iter().find(|claim| meta::is_being_deleted(claim));
        terminating.map(|claim| ClaimBlocker::Terminating(format!("pvc {} is being deleted", meta::name(claim))))
    }

    /// Creates a pod's missing claims and reports an earlier failure to create them.
    pub(super) fn missing(&self, ordinal: i64) -> Vec<Action> {
        let templates = self.set.spec().volume_claim_templates().iter().zip(of(self.set, ordinal));
        let missing = templates.filter(|(_, (_, name))| self.claim(name).is_none());
        missing.flat_map(|(template, (_, name))| self.make_claim(template, name, ordinal)).collect()
    }

    fn make_claim(&self, template: &Value, name: String, ordinal: i64) -> Vec<Action> {
        let (pod, set) = (name_of(self.set, ordinal), meta::name(self.set));
        let to_action = |event: PendingEvent| event.record(self.set, NAME);
        let failure_event = self.view.failure().map(|why| {
            let why = format!("create Claim {name} for Pod {pod} in StatefulSet {set} failed error: {why}");
            to_action(PendingEvent::warning("FailedCreate", why))
        });
        let done = format!("create Claim {name} Pod {pod} in StatefulSet {set} success");
        let namespace = meta::namespace(self.set).to_owned();
        let object = from_template(self.set, template, name);
        let create = Action::Create { kind: &PERSISTENT_VOLUME_CLAIM, namespace, object };
        failure_event
            .into_iter()
            .chain([create.then(to_action(PendingEvent::normal("SuccessfulCreate", done)))])
            .collect()
    }

    /// Sets the owners of a pod's claims according to the retention policy.
    pub(super) fn own_claims(&self, pod: &Pod) -> Vec<Action> {
        let Some(ordinal) = ordinal_of(self.set, pod) else { return Vec::new() };
        let desired = start(self.set)..start(self.set) + self.desired_replicas();
        let owner = match (deletes_when_scaled(self.set) && !desired.contains(&ordinal), deletes_with_set(self.set)) {
            (true, _) => Some(pod.as_ref()),
            (false, true) => Some(self.set.as_ref()),
            (false, false) => None,
        };
        let claims = of(self.set, ordinal).filter_map(|(_, name)| self.claim(&name));
        claims.flat_map(|claim| self.own(&claim, pod, owner)).collect()
    }

    /// Makes `owner` the claim's controller, unless it has another controller or a stale reference.
    fn own(&self, claim: &PersistentVolumeClaim, pod: &Pod, owner: Option<&Value>) -> Vec<Action> {
        let references = owners_of(claim);
        let ours = |one: &OwnerReference| {
            [self.set.as_ref(), pod.as_ref()].into_iter().find(|owner| is(one, meta::kind(owner), meta::name(owner)))
        };
        if references.iter().any(|one| ours(one).is_some_and(|owner| meta::uid(owner) != one.uid())) {
            return Vec::new();
        }
        let (own, mut others): (Vec<&OwnerReference>, Vec<&OwnerReference>) =
            references.iter().partition(|one| ours(one).is_some());
        let follows = deletes_when_scaled(self.set) || deletes_with_set(self.set);
        let foreign = follows && others.iter().any(|one| one.controller());
        let desired = owner.filter(|_| !foreign).map(owner_reference);
        let is_right = |one: &&OwnerReference| {
            desired.as_ref().is_some_and(|desired| one.uid() == OwnerReference::of(desired).uid()) && one.controller()
        };
        if own.len() == usize::from(desired.is_some()) && own.iter().all(is_right) {
            return Vec::new();
        }
        others.extend(desired.as_ref().map(OwnerReference::of));
        let others: Vec<Value> = others.into_iter().map(OwnerReference::to_value).collect();
        let mut new = claim.clone();
        meta::set(&mut new, "ownerReferences", (!others.is_empty()).then(|| others.into()));
        let update = Action::Update { kind: &PERSISTENT_VOLUME_CLAIM, part: "", object: new.into() };
        foreign.then(|| self.ignored(claim)).into_iter().chain([update]).collect()
    }

    fn ignored(&self, claim: &PersistentVolumeClaim) -> Action {
        let message = format!(
            "PersistentVolumeClaim {} has a conflicting OwnerReference that acts as a managing controller, the retention \
             policy is ignored for this claim",
            meta::name(claim)
        );
        PendingEvent::warning("ConflictingController", message).record(self.set, NAME)
    }
}

/// Builds a claim from a template, adding the set's selector labels.
fn from_template(set: &StatefulSet, template: &Value, name: String) -> Value {
    let mut labels = json!({});
    for (key, value) in entries(template, "/metadata/labels").chain(entries(set, "/spec/selector/matchLabels")) {
        labels[key] = value.clone();
    }
    let mut metadata = json!({ "name": name, "labels": labels });
    for field in ["annotations", "finalizers", "ownerReferences"] {
        if let Some(value) = template.pointer(&format!("/metadata/{field}")) {
            metadata[field] = value.clone();
        }
    }
    json!({ "metadata": metadata, "spec": template.get("spec") })
}

/// Returns whether an owner reference has this kind and name, regardless of UID.
fn is(reference: &OwnerReference, kind: &str, name: &str) -> bool {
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
        Action::Create { kind, .. } | Action::Update { kind, .. } => std::ptr::eq(*kind, &PERSISTENT_VOLUME_CLAIM),
        Action::Then(first, _) => writes_claim(first),
        _ => false,
    }
}
