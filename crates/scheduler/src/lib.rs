//! The scheduler: selects a node for a pod.
//! Spec: <https://kubernetes.io/docs/concepts/scheduling-eviction/kube-scheduler/>.
//!
//! [`place`] is a pure function of a [`Pod`] and a [`ClusterSnapshot`]. Ties are broken by a hash of the pod's UID. The
//! snapshot is updated incrementally and caches the sums that scheduling needs, so the cost per node is a small
//! constant. If no node fits, [`preempt`] selects lower-priority victims.
//!
//! To add a plugin, add one file and one table entry. A filter in `filters/` decides whether a node is feasible
//! (`check`) and why not (`explain`). A score in `scores/` ranks the feasible nodes.
//!
//! The caller's queue orders pending pods by priority.

mod amounts;
mod delta;
mod devices;
mod filters;
mod labels;
mod node;
mod place;
mod pod;
mod preempt;
mod relocation;
mod scores;
mod snapshot;
mod storage;
mod terms;
mod unschedulable;

pub use amounts::Amounts;
pub use devices::{BindingFailure, Devices, GeneratedClaim, Grant};
pub use labels::Labels;
pub use node::{Node, NodeError, Taint};
pub use place::{Placement, place, reaches};
pub use pod::{DeviceClaim, HostPort, PREEMPTED, Pod, PodError};
pub use preempt::{Preemption, preempt};
pub use relocation::{Relocation, RelocationError, reserve_replacement};
pub use snapshot::{Budget, ClusterSnapshot, NodeState};
pub use storage::{Choice, Storage};
pub use terms::{NodeTerm, PodTerm, Preference, Spread, Toleration};
pub use unschedulable::{PreemptionStatus, Unschedulable};

#[cfg(test)]
mod tests;
