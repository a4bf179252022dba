//! Pod startup: volumes, devices, network and sandbox. [`order`] then starts the containers.

use container_types::{Namespaces, PodRef, SandboxSpec};

use super::run::PlanRun;
use super::{order, volumes};
use crate::model::Pod;
use crate::node::sysctls;
use crate::observed::{ContainerState, Sandbox};
use crate::resources;
use crate::step::{SequenceKey, Step};
use crate::volume;

/// Plans the next steps of a pod that should be running.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    let has_volumes = volumes::reconcile(run);

    let sandbox = run.sandbox().filter(|sandbox| sandbox.ready);
    let attached = run.input.pod.spec.host_network || run.input.observed.network.is_some();
    match sandbox.filter(|_| attached) {
        Some(sandbox) => order::advance(run, sandbox),
        None if has_volumes => prepare(run),
        None => {}
    }
}

/// Plans the network and then the sandbox.
fn prepare(run: &mut PlanRun<'_>) {
    if run.in_flight(&SequenceKey::Pod) || run.must_wait("sandbox") {
        return;
    }

    let mut steps = Vec::new();
    let old = run.sandbox();
    steps.extend(
        old.filter(|old| old.ready || has_live_containers(run, old))
            .map(|old| Step::StopSandbox { id: old.id.clone() }),
    );
    let pod = run.input.pod;
    if !pod.spec.resource_claims.is_empty() || pod.stored_status().extended_resource_claim_status_opt().is_some() {
        steps.push(Step::PrepareClaims);
    }
    let network = run.input.observed.network.as_ref().map(|network| network.namespace.clone());
    if network.is_none() && !run.input.pod.spec.host_network {
        // The IP addresses and namespace path are known only in the next plan.
        steps.push(Step::AttachNetwork);
    } else {
        let spec = sandbox_spec(run, run.history.sandboxes, network);
        let (cgroup, resources) = (spec.cgroup_parent.clone(), spec.resources.clone());
        let runtime_class = pod.spec.runtime_class_name.clone();
        steps.extend([
            Step::SetPodResources { cgroup, resources },
            Step::RunSandbox { spec: Box::new(spec), runtime_class },
        ]);
    }
    run.add_steps(SequenceKey::Pod, steps);
}

fn has_live_containers(run: &PlanRun<'_>, sandbox: &Sandbox) -> bool {
    let alive = |state: &ContainerState| !matches!(state, ContainerState::Exited(_));
    run.input.observed.containers.iter().any(|one| one.sandbox == sandbox.id && alive(&one.state))
}

fn sandbox_spec(run: &PlanRun<'_>, attempt: u32, network: Option<std::path::PathBuf>) -> SandboxSpec {
    let (pod, node) = (run.input.pod, run.input.node);
    let meta = &pod.metadata;
    let requested = pod.spec.security_context.sysctls.iter().map(|one| (sysctls::dotted(&one.name), one.value.clone()));
    SandboxSpec {
        pod: PodRef { uid: meta.uid.clone(), namespace: meta.namespace.clone(), name: meta.name.clone() },
        attempt,
        hostname: volume::hostname(pod, node).0,
        namespaces: Namespaces {
            network: network.filter(|_| !pod.spec.host_network),
            host_ipc: pod.spec.host_ipc,
            host_pid: pod.spec.host_pid,
            shared_pid: pod.spec.share_process_namespace,
            users: None,
        },
        selinux_level: pod.spec.security_context.se_linux_options.level.clone(),
        handler: String::new(),
        sysctls: default_sysctls(pod).chain(requested).collect(),
        cgroup_parent: resources::cgroup_parent(&node.cgroup_root, pod),
        resources: resources::pod_resources(pod),
        annotations: meta.annotations.clone(),
        labels: Default::default(),
    }
}

/// Returns the sysctls that containerd sets by default, which let any process bind any port and use ping.
fn default_sysctls(pod: &Pod) -> impl Iterator<Item = (String, String)> {
    let usual = [("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];
    let own = !pod.spec.host_network;
    usual.into_iter().filter(move |_| own).map(|(name, value)| (name.to_owned(), value.to_owned()))
}
