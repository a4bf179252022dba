//! Lists the API objects that a pod references.

use std::collections::BTreeSet;

use crate::model::{Pod, Volume};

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
        for from in &container.env_from {
            names.config_maps.extend(from.config_map_ref.iter().map(|object| object.name.clone()));
            names.secrets.extend(from.secret_ref.iter().map(|object| object.name.clone()));
        }
        for from in container.env.iter().filter_map(|variable| variable.value_from.as_ref()) {
            names.config_maps.extend(from.config_map_key_ref.iter().map(|key_ref| key_ref.name.clone()));
            names.secrets.extend(from.secret_key_ref.iter().map(|key_ref| key_ref.name.clone()));
        }
    }

    for volume in &pod.spec.volumes {
        add_volume_sources(volume, &mut names);
        names.claims.extend(volume.claim_name(&pod.metadata.name));
    }

    names.secrets.extend(pod.spec.image_pull_secrets.iter().map(|secret| secret.name.clone()));
    names.secrets.remove("");
    names
}

fn add_volume_sources(volume: &Volume, names: &mut ReferencedNames) {
    let projections = volume.projected.iter().flat_map(|projected| &projected.sources);

    let maps = projections.clone().filter_map(|source| source.config_map.as_ref()).chain(&volume.config_map);
    names.config_maps.extend(maps.map(|source| source.name.clone()));

    let secrets = projections.filter_map(|source| source.secret.as_ref()).chain(&volume.secret);
    names.secrets.extend(secrets.map(|source| source.secret_name.clone()));
}
