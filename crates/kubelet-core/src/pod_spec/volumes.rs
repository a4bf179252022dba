//! Properties of a pod's volumes. A volume has one source, which may be an empty object, as in `emptyDir: {}`.

use api::kinds::pod::ephemeral_claim;
use api::quantity::Quantity;
use api_views::{EmptyDirVolumeSource, Volume};

/// Returns whether the kubelet writes the volume's files.
pub(crate) fn has_generated_files(volume: &Volume) -> bool {
    volume.config_map_opt().is_some()
        || volume.secret_opt().is_some()
        || volume.downward_api_opt().is_some()
        || volume.projected_opt().is_some()
}

/// Returns the name of the volume's claim in the pod named `pod`.
pub(crate) fn claim_name(volume: &Volume, pod: &str) -> Option<String> {
    if let Some(source) = volume.persistent_volume_claim_opt() {
        Some(source.claim_name().to_owned())
    } else if volume.ephemeral_opt().is_some() {
        Some(ephemeral_claim(pod, volume.name()))
    } else {
        None
    }
}

/// Returns `sizeLimit` if it is set. Zero means no limit.
pub(crate) fn size_limit(empty_dir: &EmptyDirVolumeSource) -> Option<Quantity> {
    empty_dir.size_limit_opt()?.parse::<Quantity>().ok().filter(|limit| limit.nanos() > 0)
}
