//! Admission for PersistentVolumeClaims and PersistentVolumes: defaults, finalizers, size limits and expansion.
//!
//! Implements DefaultStorageClass, StorageObjectInUseProtection, PersistentVolumeClaimResize and LimitRanger. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>.

use api::kinds::limit_range::LIMIT_RANGE;
use api::kinds::persistent_volume::{self, fit};
use api::kinds::persistent_volume_claim::{self, PERSISTENT_VOLUME_CLAIM};
use api::kinds::storage_class::{self, STORAGE_CLASS};
use api::kinds::volume_attributes_class;
use api::quantity::Quantity;
use api::{limits, meta};
use api_json::Value;
use api_views::{PersistentVolumeClaim, StorageClass};
use store::{Guard, View};

use crate::object;
use crate::status::ApiError;

type Guards = Result<Vec<Guard>, ApiError>;

/// Sets the default StorageClass on a claim that has no class. If there is no default, the claim waits for one.
pub(super) fn set_default_class(view: &View, claim: &mut PersistentVolumeClaim) {
    if fit::class(claim.as_value()).is_some() {
        return;
    }

    let prefix = object::prefix(&STORAGE_CLASS, "");
    let classes = view.range(&prefix, None).map(|record| object::decode(record));
    if let Some(class) = storage_class::default_of(classes) {
        claim.spec_mut().set_storage_class_name(meta::name(&class));
    }
}

/// Adds the finalizer that delays the deletion of a claim while a pod uses it.
pub(super) fn protect_claim(claim: &mut Value) -> Guards {
    protect(claim, persistent_volume_claim::PROTECTION);
    Ok(Vec::new())
}

/// Adds the finalizer that keeps a volume while a claim uses it.
pub(super) fn protect_volume(volume: &mut Value) -> Guards {
    protect(volume, persistent_volume::PROTECTION);
    Ok(Vec::new())
}

/// Adds the finalizer that keeps a VolumeAttributesClass while a claim or volume uses it.
pub(super) fn protect_attributes_class(class: &mut Value) -> Guards {
    protect(class, volume_attributes_class::PROTECTION);
    Ok(Vec::new())
}

fn protect(object: &mut Value, finalizer: &str) {
    let mut finalizers: Vec<Value> = meta::finalizers(object).map(Value::from).collect();
    if finalizers.iter().all(|existing| existing != finalizer) {
        finalizers.push(finalizer.into());
        meta::set(object, "finalizers", Some(finalizers.into()));
    }
}

/// Checks a claim against the LimitRanges of its namespace.
///
/// # Errors
/// 403 if it violates one.
pub(super) fn check_limit_ranges(view: &View, claim: &PersistentVolumeClaim) -> Guards {
    let prefix = object::prefix(&LIMIT_RANGE, claim.metadata().namespace());
    let mut guards = Vec::new();
    for record in view.range(&prefix, None) {
        limits::check_claim(&object::decode(record), claim.as_value()).map_err(|why| forbidden(claim, &why))?;
        guards.push(Guard::Unchanged(record.key.clone(), record.modified));
    }
    Ok(guards)
}

fn forbidden(claim: &PersistentVolumeClaim, why: &str) -> ApiError {
    ApiError::forbidden(&PERSISTENT_VOLUME_CLAIM, claim.metadata().name(), why)
}

/// Checks an updated claim against the LimitRanges, and allows expansion only if its StorageClass does.
///
/// # Errors
/// 403 if the update is not allowed.
pub(super) fn check_claim_update(view: &View, old: &PersistentVolumeClaim, new: &PersistentVolumeClaim) -> Guards {
    let size =
        |claim: &PersistentVolumeClaim| Quantity::from_json(claim.spec().resources().requests().get("storage")?).ok();
    let grows = size(new) > size(old);

    // A new limit must not block the removal of finalizers. But a deleted claim lasts for as long as a pod uses it, and
    // its volume would still grow.
    if meta::is_being_deleted(old.as_value()) && !grows {
        return Ok(Vec::new());
    }

    let mut guards = check_limit_ranges(view, new)?;
    if !grows {
        return Ok(guards);
    }

    if old.status().phase() != "Bound" {
        return Err(forbidden(new, "Only bound persistent volume claims can be expanded"));
    }

    let Some(class_guard) = expandable_class(view, old, new) else {
        const WHY: &str = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        return Err(forbidden(new, WHY));
    };
    guards.push(class_guard);
    Ok(guards)
}

/// Returns a precondition on the claim's StorageClass, if the claim keeps its class and the class allows expansion.
fn expandable_class(view: &View, old: &PersistentVolumeClaim, new: &PersistentVolumeClaim) -> Option<Guard> {
    let name = fit::class(new.as_value())?;
    if fit::class(old.as_value()) != Some(name) {
        return None;
    }

    let key = object::key(&STORAGE_CLASS, "", name);
    let record = view.get(&key)?;
    let class = StorageClass::from(object::decode(record));
    class.allow_volume_expansion().then_some(Guard::Unchanged(key, record.modified))
}
