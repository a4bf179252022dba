//! Extends a trace beyond the network: to the sockets of the pods, and to the verdicts of their workloads.

use std::net::IpAddr;

use controllers::verdict::sockets::{Listener, Transport};
use futures::future::join_all;

use super::trace::{ConnectionTrace, PodEndpoint, Step, TraceInputs, TracePath, parse_key};
use crate::applications::{Applications, Verdict};

/// Maximum number of endpoints whose sockets are read. Replicas rarely differ, and the verdict covers all of them.
const ENDPOINTS_MAX: usize = 100;

/// Adds a last step to each path that reaches a pod.
pub(super) async fn check_listeners(applications: &Applications, trace: &mut ConnectionTrace, protocol: &str) {
    let Some(transport) = Transport::of(&protocol.to_uppercase()) else { return };

    let arriving = trace.paths.iter_mut().filter(|path| path.reached).take(ENDPOINTS_MAX);
    let checks: Vec<_> = arriving.map(|path| check_listener(applications, path, transport)).collect();
    join_all(checks).await;

    trace.reached &= trace.paths.iter().all(|path| path.reached);
}

async fn check_listener(applications: &Applications, path: &mut TracePath, transport: Transport) {
    let Some(PodEndpoint { pod, node, address }) = &path.endpoint else { return };
    let at = format!("socket of {pod}");

    let step = match applications.listener(*node, transport, *address).await {
        Some(Listener::Open) => Step::new(&at, true, Listener::Open.describe(transport, address.port())),
        Some(listener) => Step::new(&at, false, format!("{}: refused", listener.describe(transport, address.port()))),
        None => Step::new(&at, true, "assumed open: the pod's node did not report its sockets"),
    };

    path.reached = step.passes;
    path.steps.push(step);
}

/// Returns the failing workloads behind the target of a trace.
pub(super) fn behind(inputs: &TraceInputs, from: &str, to: &str, mut failing: Vec<Verdict>) -> Vec<Verdict> {
    let host = to.rsplit_once(':').map_or(to, |(host, _)| host);
    let target = match host.trim_matches(['[', ']']).parse::<IpAddr>() {
        Ok(address) => {
            let service = inputs.services.iter().find(|(_, service)| service.cluster_ips.contains(&address));
            let pod = inputs.pods.iter().find(|(_, pod)| pod.addresses.contains(&address));
            service.map(|(key, _)| key).or(pod.map(|(key, _)| key)).cloned()
        }
        Err(_) => Some(inputs.key_of(host, &parse_key(from, "default").namespace)),
    };
    let Some(target) = target else { return Vec::new() };

    if inputs.services.contains_key(&target) {
        failing.retain(|verdict| verdict.id.namespace == target.namespace && verdict.services.contains(&target.name));
    } else {
        let pod = format!("Pod {target}");
        failing
            .retain(|verdict| verdict.id.to_string() == pod || verdict.cause.iter().any(|cause| cause.object == pod));
    }
    failing
}
