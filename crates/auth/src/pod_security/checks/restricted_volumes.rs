//! Allows only the volume types that the cluster manages.

use std::collections::BTreeSet;

use api::kinds::read::{items, text};
use api_json::Value;

use super::helpers::{each, given, plural, quoted};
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

fn test(pod: &Value) -> Option<Violation> {
    let has = |volume: &Value, source: &str| given(volume, &format!("/{source}")).is_some();
    let bad = items(pod, "/spec/volumes").iter().filter(|volume| !ALLOWED.iter().any(|source| has(volume, source)));
    let bad: Vec<&Value> = bad.collect();
    let of = |volume: &&Value| OTHERS.into_iter().find(|source| has(volume, source)).unwrap_or("unknown");
    let sources: BTreeSet<&str> = bad.iter().map(of).collect();
    let volumes = quoted(bad.iter().map(|volume| text(volume, "/name")));
    let (volume, uses) = (plural("volume", "volumes", bad.len()), plural("uses", "use", bad.len()));
    let word = plural("restricted volume type", "restricted volume types", sources.len());
    let detail = format!("{volume} {volumes} {uses} {word} {}", each(&sources));
    (!bad.is_empty()).then_some(Violation { reason: "restricted volume types", detail })
}
