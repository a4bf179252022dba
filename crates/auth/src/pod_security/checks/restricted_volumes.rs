//! Allows only the volume types that the cluster manages.

use std::collections::BTreeSet;

use api_views::Pod;

use super::helpers::{plural, quoted};
use super::{Check, Violation, host_path_volumes};

pub(super) const CHECK: Check =
    Check { id: "restrictedVolumes", since: &[(0, test)], overrides: host_path_volumes::ID };

const ALLOWED: [&str; 9] = [
    "configMap",
    "csi",
    "downwardAPI",
    "emptyDir",
    "ephemeral",
    "image",
    "persistentVolumeClaim",
    "projected",
    "secret",
];

/// The other volume types, in the order in which upstream checks them.
const OTHERS: [&str; 21] = [
    "hostPath",
    "gcePersistentDisk",
    "awsElasticBlockStore",
    "gitRepo",
    "nfs",
    "iscsi",
    "glusterfs",
    "rbd",
    "flexVolume",
    "cinder",
    "cephfs",
    "flocker",
    "fc",
    "azureFile",
    "vsphereVolume",
    "quobyte",
    "azureDisk",
    "photonPersistentDisk",
    "portworxVolume",
    "scaleIO",
    "storageos",
];

fn test(pod: &Pod) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let mut offenders = Vec::new();
    for volume in pod.spec().volumes() {
        let has_type = |name: &str| !volume.as_value()[name].is_null();
        if !ALLOWED.into_iter().any(has_type) {
            types.insert(OTHERS.into_iter().find(|name| has_type(name)).unwrap_or("unknown"));
            offenders.push(volume.name());
        }
    }
    if offenders.is_empty() {
        return None;
    }

    let volume = plural("volume", "volumes", offenders.len());
    let uses = plural("uses", "use", offenders.len());
    let noun = plural("restricted volume type", "restricted volume types", types.len());
    let detail = format!("{volume} {} {uses} {noun} {}", quoted(offenders), quoted(types));
    Some(Violation { reason: "restricted volume types", detail })
}
