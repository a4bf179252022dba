//! Maps changes in the cluster to the unschedulable pods that they may help.

use std::collections::BTreeSet;

/// A kind of change after which a filter may accept a node that it rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Hint {
    /// A node was added, changed or deleted.
    Node,
    /// A pod was bound or began to terminate, or the labels of a pod or namespace changed.
    PodPlacement,
    /// A pod left its node, shrank or lost its nomination.
    ResourcesFreed,
    /// A PersistentVolumeClaim, volume, StorageClass or CSI driver changed.
    Storage,
    /// A ResourceClaim, ResourceSlice or DeviceTaintRule changed.
    Devices,
    /// A DeviceClass changed. It can provide an extended resource.
    DeviceClass,
}

impl Hint {
    /// Returns whether a pod that these filters rejected should be retried.
    pub(super) fn may_help(self, rejected_by: &BTreeSet<&'static str>) -> bool {
        let any_of = |filters: &[&str]| filters.iter().any(|filter| rejected_by.contains(filter));
        match self {
            Self::Node => true,
            Self::PodPlacement => any_of(&["InterPodAffinity", "PodTopologySpread", "NominatedPods"]),
            Self::ResourcesFreed => {
                any_of(&["NodePorts", "NodeResourcesFit", "VolumeRestrictions", "NodeVolumeLimits"])
                    || Self::PodPlacement.may_help(rejected_by)
            }
            Self::Storage => any_of(&["VolumeBinding", "VolumeZone", "VolumeRestrictions", "NodeVolumeLimits"]),
            Self::Devices => any_of(&["DynamicResources"]),
            Self::DeviceClass => any_of(&["DynamicResources", "NodeResourcesFit"]),
        }
    }
}
