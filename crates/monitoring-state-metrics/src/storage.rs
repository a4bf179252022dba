//! Metrics of PersistentVolumes, claims and StorageClasses.

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::storage_class::{
    LOCAL, LOCAL_LAST_BACKUP, LOCAL_LAST_VERIFIED, LOCAL_PROBLEM, LOCAL_UNPROTECTED, LOCAL_USED_BYTES, STORAGE_CLASS,
};
use api::meta;
use api_json::Value;

use crate::read::{Read, Take, labels, list};
use crate::{Family, KindMetrics};

pub(crate) const CLAIMS: KindMetrics = KindMetrics {
    kind: &PERSISTENT_VOLUME_CLAIM,
    labels: &[("namespace", "/metadata/namespace"), ("persistentvolumeclaim", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_persistentvolumeclaim_info",
            Read::Info(&[
                ("storageclass", "/spec/storageClassName"),
                ("volumename", "/spec/volumeName"),
                ("volumemode", "/spec/volumeMode"),
            ]),
        ),
        Family::of("kube_persistentvolumeclaim_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_persistentvolumeclaim_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_persistentvolumeclaim_labels", Read::By(labels)),
        Family::of("kube_persistentvolumeclaim_access_mode", Read::By(modes)),
        Family::of(
            "kube_persistentvolumeclaim_resource_requests_storage_bytes",
            Read::At("/spec/resources/requests/storage"),
        ),
        Family::of("kube_persistentvolumeclaim_status_condition", Read::Conditions("condition")),
        Family::of(
            "kube_persistentvolumeclaim_status_phase",
            Read::Enum("/status/phase", "phase", &["Lost", "Bound", "Pending"]),
        ),
    ]],
};

pub(crate) const VOLUMES: KindMetrics = KindMetrics {
    kind: &PERSISTENT_VOLUME,
    labels: &[("persistentvolume", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_persistentvolume_info",
            Read::Info(&[
                ("storageclass", "/spec/storageClassName"),
                ("csi_driver", "/spec/csi/driver"),
                ("csi_volume_handle", "/spec/csi/volumeHandle"),
                ("local_path", "/spec/local/path"),
                ("host_path", "/spec/hostPath/path"),
                ("host_path_type", "/spec/hostPath/type"),
                ("nfs_server", "/spec/nfs/server"),
                ("nfs_path", "/spec/nfs/path"),
            ]),
        ),
        Family::of("kube_persistentvolume_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_persistentvolume_deletion_timestamp", Read::At("/metadata/deletionTimestamp")),
        Family::of("kube_persistentvolume_labels", Read::By(labels)),
        Family::of("kube_persistentvolume_access_mode", Read::By(modes)),
        Family::of("kube_persistentvolume_volume_mode", Read::Info(&[("volumemode", "/spec/volumeMode")])),
        Family::of("kube_persistentvolume_capacity_bytes", Read::At("/spec/capacity/storage")),
        Family::of(
            "kube_persistentvolume_claim_ref",
            Read::Info(&[("claim_namespace", "/spec/claimRef/namespace"), ("name", "/spec/claimRef/name")]),
        ),
        Family::of(
            "kube_persistentvolume_status_phase",
            Read::Enum("/status/phase", "phase", &["Pending", "Available", "Bound", "Released", "Failed"]),
        ),
        Family::of("mesh_volume_used_bytes", Read::By(|volume, take| annotation(volume, LOCAL_USED_BYTES, take))),
        Family::of(
            "mesh_volume_last_backup_timestamp_seconds",
            Read::By(|volume, take| annotation(volume, LOCAL_LAST_BACKUP, take)),
        ),
        Family::of(
            "mesh_volume_last_verified_timestamp_seconds",
            Read::By(|volume, take| annotation(volume, LOCAL_LAST_VERIFIED, take)),
        ),
        Family::of("mesh_volume_problem", Read::By(problem)),
        Family::of("mesh_volume_unprotected", Read::By(unprotected)),
    ]],
};

pub(crate) const CLASSES: KindMetrics = KindMetrics {
    kind: &STORAGE_CLASS,
    labels: &[("storageclass", "/metadata/name")],
    families: &[&[
        Family::of(
            "kube_storageclass_info",
            Read::Info(&[
                ("provisioner", "/provisioner"),
                ("reclaim_policy", "/reclaimPolicy"),
                ("volume_binding_mode", "/volumeBindingMode"),
            ]),
        ),
        Family::of("kube_storageclass_created", Read::At("/metadata/creationTimestamp")),
        Family::of("kube_storageclass_labels", Read::By(labels)),
    ]],
};

/// Reads a local volume's annotation, which is a number or a time.
fn annotation(volume: &Value, key: &str, take: &mut Take<'_>) {
    let value = |text: &str| text.parse().ok().or_else(|| Some(meta::parse_time(text)?.as_second() as f64));
    meta::annotation(volume, key).and_then(value).into_iter().for_each(|value| take(&[], value));
}

fn problem(volume: &Value, take: &mut Take<'_>) {
    if volume["spec"]["csi"]["driver"] == LOCAL {
        take(&[], f64::from(meta::annotation(volume, LOCAL_PROBLEM).is_some()));
    }
}

fn unprotected(volume: &Value, take: &mut Take<'_>) {
    if volume["status"]["phase"] == "Bound" {
        let is_unmanaged = volume["spec"]["csi"]["driver"] != LOCAL;
        take(&[], f64::from(is_unmanaged || meta::annotation(volume, LOCAL_UNPROTECTED).is_some()));
    }
}

fn modes(object: &Value, take: &mut Take<'_>) {
    list(object, "/spec/accessModes").filter_map(Value::as_str).for_each(|mode| take(&[("access_mode", mode)], 1.0));
}
