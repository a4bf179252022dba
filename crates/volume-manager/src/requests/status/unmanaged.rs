//! Reports the claims on PersistentVolumes that Mesh does not manage, and therefore cannot back up or fail over.

use std::collections::BTreeMap;

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::storage_class::LOCAL;
use api_views::PersistentVolume;
use apiserver::object;
use volume_core::Record;
use volume_core::policy::{PREFIX, parameters};

use super::VolumeStatus;
use crate::inventory::{Inventory, list, node_of, storage_bytes};

/// Returns the state of each such volume that is bound to a claim.
pub(super) fn all(inventory: &Inventory<'_>) -> Vec<VolumeStatus> {
    let prefix = object::prefix(&PERSISTENT_VOLUME, "");
    let volumes = list(&inventory.view, &prefix).map(PersistentVolume::from);
    volumes.filter(|volume| volume.spec().csi().driver() != LOCAL).filter_map(|volume| of(inventory, &volume)).collect()
}

fn of(inventory: &Inventory<'_>, volume: &PersistentVolume) -> Option<VolumeStatus> {
    let claim = inventory.claim(volume)?;
    let mut settings = inventory.class(volume).map(|class| parameters(class.as_value())).unwrap_or_default();
    settings.extend(parameters(claim.as_value()));

    Some(VolumeStatus {
        name: volume.metadata().name().to_owned(),
        node: Some(node_of(volume).to_owned()),
        capacity: storage_bytes(volume.spec().capacity()),
        problems: Vec::from_iter(ignored_request(&settings)),
        unprotected: Some(reason(volume)),
        record: Record {
            namespace: claim.metadata().namespace().to_owned(),
            claim: claim.metadata().name().to_owned(),
            ..Record::default()
        },
        ..VolumeStatus::default()
    })
}

fn reason(volume: &PersistentVolume) -> String {
    let spec = volume.spec();
    if !spec.local().is_null() || !spec.host_path().is_null() {
        return "Mesh does not back up `local` or `hostPath` PersistentVolumes; copy the data to a claim of \
                StorageClass local"
            .into();
    }

    match spec.csi().driver() {
        "" => "Mesh does not back up network volumes; use the storage system's backups".into(),
        driver => format!("Mesh does not back up volumes of CSI driver {driver}; use the storage system's backups"),
    }
}

/// Returns a warning if the settings of such a volume's claim or class request backups or failover.
pub fn ignored_request(settings: &BTreeMap<String, String>) -> Option<String> {
    let (key, _) = settings.iter().find(|(key, value)| is_request(key, value))?;
    Some(format!("{key} has no effect, because it applies only to volumes of provisioner {LOCAL}"))
}

fn is_request(key: &str, value: &str) -> bool {
    match key.strip_prefix(PREFIX) {
        Some("backup") => !value.trim().eq_ignore_ascii_case("none"),
        Some("failover-after" | "restore-after") => !value.trim().eq_ignore_ascii_case("never"),
        _ => false,
    }
}
