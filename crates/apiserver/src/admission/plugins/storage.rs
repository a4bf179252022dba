//! Admission for PersistentVolumeClaims and PersistentVolumes: defaults, finalizers, size limits and expansion.
//!
//! Implements DefaultStorageClass, StorageObjectInUseProtection, PersistentVolumeClaimResize and LimitRanger. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/>.

use api::kinds::limit_range::LIMIT_RANGE;
use api::kinds::persistent_volume::{self, fit};
use api::kinds::persistent_volume_claim::{self, PERSISTENT_VOLUME_CLAIM};
use api::kinds::read::{is_true, text};
use api::kinds::storage_class::{self, STORAGE_CLASS};
use api::kinds::volume_attributes_class;
use api::quantity::Quantity;
use api::{limits, meta};
use api_json::Value;
use store::{Guard, View};

use crate::object;
use crate::status::ApiError;

type Guards = Result<Vec<Guard>, ApiError>;

/// Adds the protection finalizer to a claim, and sets the default StorageClass if the claim has no class.
///
/// # Errors
/// Never fails. A claim without a class waits for one.
pub(super) fn complete_claim(view: &View, claim: &mut Value) -> Guards {
    if fit::class(claim).is_none() {
        let prefix = object::prefix(&STORAGE_CLASS, "");
        let classes = view.range(&prefix, None).map(|record| object::decode(record));
        if let Some(class) = storage_class::default_of(classes) {
            claim["spec"]["storageClassName"] = meta::name(&class).into();
        }
    }
    Ok(Vec::new())
}

/// Adds the finalizer that delays the deletion of a claim while a pod uses it.
pub(super) fn protect_claim(claim: &mut Value) -> Guards {
    protect(claim, persistent_volume_claim::PROTECTION);
    Ok(Vec::new())
}

/// Adds the finalizer that keeps a volume while a claim uses it.
///
/// # Errors
/// Never fails.
pub(super) fn complete_volume(_: &View, volume: &mut Value) -> Guards {
    protect(volume, persistent_volume::PROTECTION);
    Ok(Vec::new())
}

/// Adds the finalizer that keeps a VolumeAttributesClass while a claim or volume uses it.
///
/// # Errors
/// Never fails.
pub(super) fn complete_attributes(_: &View, class: &mut Value) -> Guards {
    protect(class, volume_attributes_class::PROTECTION);
    Ok(Vec::new())
}

fn protect(object: &mut Value, finalizer: &str) {
    let mut all: Vec<Value> = meta::finalizers(object).map(Value::from).collect();
    if all.iter().all(|one| one != finalizer) {
        all.push(finalizer.into());
        meta::set(object, "finalizers", Some(all.into()));
    }
}

/// Checks a claim against the LimitRanges of its namespace.
///
/// # Errors
/// 403 if it violates one.
pub(super) fn check_limit_ranges(view: &View, claim: &Value) -> Guards {
    let prefix = object::prefix(&LIMIT_RANGE, meta::namespace(claim));
    let check = |record: &std::sync::Arc<store::Record>| {
        limits::check_claim(&object::decode(record), claim).map_err(|why| forbidden(claim, &why))?;
        Ok(Guard::Unchanged(record.key.clone(), record.modified))
    };
    view.range(&prefix, None).map(check).collect()
}

fn forbidden(claim: &Value, why: &str) -> ApiError {
    ApiError::forbidden(&PERSISTENT_VOLUME_CLAIM, meta::name(claim), why)
}

/// Checks an updated claim against the LimitRanges, and allows expansion only if its StorageClass does.
///
/// # Errors
/// 403 if the update is not allowed.
pub(super) fn check_claim_update(view: &View, old: &Value, new: &Value) -> Guards {
    let size = |claim: &Value| Quantity::from_json(claim.pointer("/spec/resources/requests/storage")?).ok();
    let grows = size(new) > size(old);

    // A new limit must not block the removal of finalizers. But a deleted claim lasts for as long as a pod uses it, and
    // its volume would still grow.
    if meta::is_being_deleted(old) && !grows {
        return Ok(Vec::new());
    }

    let mut guards = check_limit_ranges(view, new)?;
    if !grows {
        return Ok(guards);
    }

    if text(old, "/status/phase") != "Bound" {
        return Err(forbidden(new, "Only bound persistent volume claims can be expanded"));
    }
    let class = Some(fit::class(new).unwrap_or_default()).filter(|class| fit::class(old) == Some(class));
    let key = object::key(&STORAGE_CLASS, "", class.unwrap_or_default());
    let record = view.get(&key).filter(|record| is_true(&object::decode(record), "/allowVolumeExpansion"));
    let Some(record) = record else {
        const WHY: &str = "only dynamically provisioned pvc can be resized and the storageclass that provisions the pvc must support resize";
        return Err(forbidden(new, WHY));
    };
    guards.push(Guard::Unchanged(key, record.modified));
    Ok(guards)
}
