//! The reasons not to stop a cluster's workloads. None of them prevents a copy.

use std::collections::{BTreeMap, BTreeSet};

use api_json::Value;
use serde::{Deserialize, Serialize};

use crate::object::ObjectId;

/// Something that is not shown to survive the stop.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Risk {
    /// The value of `--accept` that waives the risk, or `None` if the stop could never finish.
    pub name: Option<String>,
    /// The cause and the next step. It can contain any text from the source.
    pub message: String,
    /// The affected object.
    pub object: ObjectId,
}

impl Risk {
    /// Returns whether the user has waived this risk.
    #[must_use]
    pub fn is_accepted(&self, accepted: &BTreeSet<String>) -> bool {
        self.name.as_ref().is_some_and(|name| accepted.contains(name))
    }
}

/// A volume that is not copied, and that only a pod can show to be mountable.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MountTest {
    /// The value of `--accept` that waives the test.
    pub name: String,
    /// The namespace of the workloads.
    pub namespace: String,
    /// An entry of `spec.volumes`, without its name.
    pub volume: Value,
    /// Whether a read-only export fails the test.
    pub needs_write: bool,
    /// The nodes on which the workloads may run.
    pub nodes: BTreeSet<String>,
    /// The workloads that mount the volume.
    pub workloads: BTreeSet<ObjectId>,
}

/// The result of accounting for every running pod and every mount.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Assessment {
    /// The risks, including those that the user has accepted.
    pub risks: BTreeSet<Risk>,
    /// The mounts to try before the stop, by namespace and volume.
    pub mount_tests: BTreeMap<String, MountTest>,
    /// The UIDs of the pods that will not stop. Each has a risk, so a stop that the user allows need not wait for them.
    pub unstoppable_pods: BTreeSet<String>,
}

impl Assessment {
    pub(crate) fn add(&mut self, name: impl ToString, object: &Value, message: impl Into<String>) {
        self.risks.insert(Risk { name: Some(name.to_string()), message: message.into(), object: ObjectId::of(object) });
    }
}
