//! Computes a pod's resource requests from those of its containers.
//! Spec: <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/#resource-sharing-within-containers>.

use api_views::{Container, PodSpec};

use super::is_sidecar;
use crate::amounts::Amounts;
use crate::devices::ExtendedRequest;

/// The CPU request assumed for scoring if a container has none, so that such pods do not all go to one node.
const DEFAULT_MILLI_CPU: i64 = 100;

/// The memory request in bytes assumed for scoring if a container has none.
const DEFAULT_MEMORY: i64 = 200 << 20;

/// Returns the requests that must fit on a node.
pub(super) fn effective(spec: &PodSpec) -> Amounts {
    total(spec, |container| Amounts::of(container.resources().requests()))
}

/// Returns the requests with defaults for missing CPU and memory.
pub(super) fn for_scoring(spec: &PodSpec) -> Amounts {
    total(spec, with_defaults)
}

/// Returns each container's requests for extended resources.
pub(super) fn extended(spec: &PodSpec) -> Vec<ExtendedRequest> {
    let init_containers = spec.init_containers();

    let mut requests = Vec::new();
    for (index, container) in init_containers.iter().chain(spec.containers()).enumerate() {
        let is_init = index < init_containers.len() && !is_sidecar(container);
        requests.extend(ExtendedRequest::of(index, container, is_init));
    }
    requests
}

fn with_defaults(container: &Container) -> Amounts {
    let requests = container.resources().requests();
    let mut amounts = Amounts::of(requests);

    // As upstream, an explicit request of zero stays zero.
    if !requests.contains_key("cpu") {
        amounts.milli_cpu = DEFAULT_MILLI_CPU;
    }
    if !requests.contains_key("memory") {
        amounts.memory = DEFAULT_MEMORY;
    }
    amounts
}

/// Containers and sidecars run together. Each init container runs alongside the sidecars before it.
fn total(spec: &PodSpec, requests_of: fn(&Container) -> Amounts) -> Amounts {
    let mut total = Amounts::default();
    for container in spec.containers() {
        total.add(&requests_of(container));
    }

    let mut sidecars = Amounts::default();
    let mut init_peak = Amounts::default();
    for container in spec.init_containers() {
        let requests = requests_of(container);
        if is_sidecar(container) {
            total.add(&requests);
            sidecars.add(&requests);
            init_peak.raise_to(&sidecars);
        } else {
            let mut with_sidecars = sidecars.clone();
            with_sidecars.add(&requests);
            init_peak.raise_to(&with_sidecars);
        }
    }

    total.raise_to(&init_peak);
    apply_pod_level(spec, &mut total);
    total.add(&Amounts::of(spec.overhead()));
    total
}

/// Pod-level requests replace the sum over the containers.
fn apply_pod_level(spec: &PodSpec, total: &mut Amounts) {
    let pod_level = spec.resources().requests();
    let amounts = Amounts::of(pod_level);

    if pod_level.contains_key("cpu") {
        total.milli_cpu = amounts.milli_cpu;
    }
    if pod_level.contains_key("memory") {
        total.memory = amounts.memory;
    }
    total.extended.extend(amounts.extended);
}
