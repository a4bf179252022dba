//! Lists the API objects that a pod references.

use std::collections::BTreeSet;

use api_views::{Pod, Volume};

use crate::pod_spec::{PodContainers, claim_name};

/// The names of the objects in its namespace that a pod's containers and volumes reference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReferencedNames {
    /// ConfigMaps.
    pub config_maps: BTreeSet<String>,
    /// Secrets, including `imagePullSecrets`.
    pub secrets: BTreeSet<String>,
    /// PersistentVolumeClaims.
    pub claims: BTreeSet<String>,
}

/// Returns the names of the objects that a pod references.
#[must_use]
pub fn references(pod: &Pod) -> ReferencedNames {
    let mut names = ReferencedNames::default();

    for (_, container) in pod.all_containers() {
        for from in container.env_from() {
            names.config_maps.extend(from.config_map_ref_opt().map(|object| object.name().to_owned()));
            names.secrets.extend(from.secret_ref_opt().map(|object| object.name().to_owned()));
        }
        for from in container.env().iter().filter_map(|variable| variable.value_from_opt()) {
            names.config_maps.extend(from.config_map_key_ref_opt().map(|key_ref| key_ref.name().to_owned()));
            names.secrets.extend(from.secret_key_ref_opt().map(|key_ref| key_ref.name().to_owned()));
        }
    }

    for volume in pod.spec().volumes() {
        add_volume_sources(volume, &mut names);
        names.claims.extend(claim_name(volume, pod.metadata().name()));
    }

    names.secrets.extend(pod.spec().image_pull_secrets().iter().map(|secret| secret.name().to_owned()));
    names.secrets.remove("");
    names
}

fn add_volume_sources(volume: &Volume, names: &mut ReferencedNames) {
    names.config_maps.extend(volume.config_map_opt().map(|source| source.name().to_owned()));
    names.secrets.extend(volume.secret_opt().map(|source| source.secret_name().to_owned()));

    for projection in volume.projected().sources() {
        names.config_maps.extend(projection.config_map_opt().map(|source| source.name().to_owned()));
        names.secrets.extend(projection.secret_opt().map(|source| source.name().to_owned()));
    }
}
