//! Finds the faults of a reachable node that keep a ready pod from serving.

use api_views::Pod;

use super::context::Context;
use super::pods::PodState;
use super::types::{Cause, HostFault};
use super::volumes;
use crate::resource_ext::ResourceExt;

/// Returns `None` unless a fault of the pod's node affects it.
pub(super) fn assess(context: &Context<'_>, pod: &Pod) -> Option<PodState> {
    let node = pod.spec().node_name();
    let faults = context.observations.host_faults.get(node)?;

    let cause = |what: &str| Cause::of_node(node, format!("pod {} is on {node}, {what}", pod.name()));
    faults.iter().find_map(|fault| match fault {
        HostFault::HungDisk => volumes::has_local(context, pod).then(|| PodState::Failing(cause("whose disk hangs"))),
        _ if pod.spec().host_network() => None,
        HostFault::BlockedForwarding => Some(PodState::Failing(cause("which does not forward pod traffic"))),
        HostFault::BrokenOverlay => Some(PodState::PartlyServing(cause("which some nodes' pods cannot reach"))),
    })
}
