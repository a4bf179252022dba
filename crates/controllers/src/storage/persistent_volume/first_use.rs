//! Marks a local volume as initialized once a pod has used it.
//!
//! A node creates the volume's directory only before that. The mark is stored in the cluster, because anything on the
//! node could be lost together with the directory.

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::pod::{CLAIM_INDEX, claim_name};
use api::kinds::storage_class::LOCAL_INITIALIZED;
use api::meta;
use api_views::{PersistentVolume, Pod};
use jiff::Timestamp;

use super::{bind, local, reclaim};
use crate::resource_ext::ResourceExt;
use crate::{Action, Change, Key, View};

/// Enqueues a pod's claims when one of its containers starts.
pub(super) fn of_pod(change: &dyn Change, keys: &mut Vec<Key>) {
    if !change.may_have("claimName") && !change.may_have("volumeClaimTemplate") {
        return;
    }

    let Some(pod) = change.after_as::<Pod>() else { return };
    if last_start(&pod) > change.before_as().and_then(|pod| last_start(&pod)) {
        let names = pod.spec().volumes().iter().filter_map(|volume| claim_name(pod.as_value(), volume.as_value()));
        keys.extend(names.map(|name| Key::new(change.namespace(), name)));
    }
}

/// Annotates the local volume of a claim once a pod has started with it.
pub(super) fn record(view: &dyn View, namespace: &str, name: &str) -> Option<Action> {
    let claim = view.persistent_volume_claims().get(namespace, name)?;
    let volume = view.persistent_volumes().get("", claim.spec().volume_name())?;
    if !reclaim::is_local(&volume)
        || volume.annotation(LOCAL_INITIALIZED).is_some()
        || volume.spec().claim_ref().uid() != claim.uid()
    {
        return None;
    }

    let index = format!("{namespace}/{name}");
    if !view.pods().by_index(CLAIM_INDEX, &index).any(|pod| has_mounted(&pod, &volume)) {
        return None;
    }

    let mut new = volume.to_value();
    bind::annotate(&mut new, LOCAL_INITIALIZED, Some("true"));
    bind::changed(&PERSISTENT_VOLUME, volume.as_value(), new)
}

/// Returns whether a pod has started a container with this volume.
fn has_mounted(pod: &Pod, volume: &PersistentVolume) -> bool {
    let Some(started) = last_start(pod) else { return false };

    // A pod that has finished may have used an earlier claim of the same name.
    let has_finished = ["Succeeded", "Failed"].contains(&pod.status().phase());
    local::node_of(volume) == Some(pod.spec().node_name())
        && (!has_finished || Some(started) >= meta::parse_time(volume.metadata().creation_timestamp()))
}

/// Returns the latest start time of the pod's containers. All volumes are mounted before the first container starts.
fn last_start(pod: &Pod) -> Option<Timestamp> {
    let statuses = pod.status().init_container_statuses().iter().chain(pod.status().container_statuses());
    let starts = statuses.flat_map(|status| {
        [
            status.state().running().started_at(),
            status.state().terminated().started_at(),
            status.last_state().terminated().started_at(),
        ]
    });
    starts.filter_map(meta::parse_time).max()
}
