//! Protects local volumes that were applied from exported YAML.
//!
//! Their `claimRef` has the UID of a claim that no longer exists. Upstream takes that for a deleted claim, and erases
//! the volume. Here the UID is dropped instead, which reserves the volume for a claim of the same name.

use api::kinds::persistent_volume::{PERSISTENT_VOLUME, index};
use api_views::PersistentVolume;

use super::{bind, local, normal, reclaim};
use crate::resource_ext::ResourceExt;
use crate::{Action, View};

/// Returns the write that drops the claim's UID, if a user's write and not the claim's deletion made it outdated.
pub(super) fn reserve(view: &dyn View, volume: &PersistentVolume) -> Option<Action> {
    if !reclaim::is_local(volume) || volume.is_being_deleted() {
        return None;
    }

    let (namespace, name) = index::claim(volume.as_value())?;
    let claim = view.persistent_volume_claims().get(namespace, name);
    let is_reapplied = match volume.status().phase() {
        "Released" | "Failed" => false,
        // The YAML was applied again, over the repaired volume.
        "Bound" => claim.is_some_and(|claim| claim.spec().volume_name() == volume.name()),
        // The API server resets the status of a new object, so this one was never bound.
        _ => volume.annotation(local::UNUSED).is_none(),
    };
    if !is_reapplied {
        return None;
    }

    let mut new = volume.clone();
    new.spec_mut().claim_ref_mut().as_value_mut().as_object_mut()?.remove("uid");

    let message = format!("claimRef had an outdated UID; the data is kept, and reserved for claim {namespace}/{name}");
    let update = bind::changed(&PERSISTENT_VOLUME, volume.as_value(), new.into())?;
    Some(update.then(normal(volume, "VolumeReserved", message)))
}
