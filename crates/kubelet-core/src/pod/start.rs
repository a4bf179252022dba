//! Pod startup: volumes, devices, network and sandbox. [`order`] then starts the containers.

use api_views::Pod;
use container_types::{Namespaces, PodRef, SandboxSpec};

use super::run::PlanRun;
use super::{fence, order, volumes};
use crate::node::sysctls;
use crate::observed::{ContainerState, Sandbox};
use crate::pod_spec::string_map;
use crate::resources;
use crate::step::{SequenceKey, Step};
use crate::volume;

/// The sysctls that containerd sets by default, which let any process bind any port and use ping.
const DEFAULT_SYSCTLS: &[(&str, &str)] =
    &[("net.ipv4.ip_unprivileged_port_start", "0"), ("net.ipv4.ping_group_range", "0 2147483647")];

/// Plans the next steps of a pod that should be running.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    if let Some(message) = &run.input.observed.fence {
        return fence::wait(run, message);
    }
    fence::clear(run);

    let has_volumes = volumes::reconcile(run);

    if let Some(sandbox) = run.usable_sandbox() {
        order::advance(run, sandbox);
    } else if has_volumes {
        prepare(run);
    }
}

/// Plans the network and then the sandbox.
fn prepare(run: &mut PlanRun<'_>) {
    if run.in_flight(&SequenceKey::Pod) || run.must_wait("sandbox") {
        return;
    }

    let mut steps = Vec::new();
    if let Some(previous) = run.sandbox()
        && (previous.ready || has_live_containers(run, previous))
    {
        steps.push(Step::StopSandbox { id: previous.id.clone() });
    }

    let pod = run.input.pod;
    if !pod.spec().resource_claims().is_empty() || pod.status().extended_resource_claim_status_opt().is_some() {
        steps.push(Step::PrepareClaims);
    }

    if run.has_network() {
        let spec = sandbox_spec(run);
        let runtime_class = pod.spec().runtime_class_name().to_owned();
        steps.push(Step::SetPodResources { cgroup: spec.cgroup_parent.clone(), resources: spec.resources.clone() });
        steps.push(Step::RunSandbox { spec: Box::new(spec), runtime_class });
    } else {
        // The IP addresses and namespace path are known only in the next plan.
        steps.push(Step::AttachNetwork);
    }

    run.add_steps(SequenceKey::Pod, steps);
}

fn has_live_containers(run: &PlanRun<'_>, sandbox: &Sandbox) -> bool {
    let alive = |state: &ContainerState| !matches!(state, ContainerState::Exited(_));
    run.input.observed.containers.iter().any(|container| container.sandbox == sandbox.id && alive(&container.state))
}

fn sandbox_spec(run: &PlanRun<'_>) -> SandboxSpec {
    let pod = run.input.pod;
    let node = run.input.node;
    let meta = pod.metadata();
    let network = if pod.spec().host_network() { None } else { run.input.observed.network.as_ref() };

    SandboxSpec {
        pod: PodRef {
            uid: meta.uid().to_owned(),
            namespace: meta.namespace().to_owned(),
            name: meta.name().to_owned(),
        },
        attempt: run.history.sandboxes,
        hostname: volume::hostname(pod, node),
        namespaces: Namespaces {
            network: network.map(|network| network.namespace.clone()),
            host_ipc: pod.spec().host_ipc(),
            host_pid: pod.spec().host_pid(),
            shared_pid: pod.spec().share_process_namespace(),
            users: None,
        },
        selinux_level: pod.spec().security_context().se_linux_options().level().to_owned(),
        handler: String::new(),
        sysctls: pod_sysctls(pod).collect(),
        cgroup_parent: resources::cgroup_parent(&node.cgroup_root, pod),
        resources: resources::pod_resources(pod),
        annotations: string_map(meta.annotations()),
        labels: Default::default(),
    }
}

/// Returns the default sysctls, followed by those of the spec.
fn pod_sysctls(pod: &Pod) -> impl Iterator<Item = (String, String)> {
    let defaults = if pod.spec().host_network() { &[] } else { DEFAULT_SYSCTLS };
    let defaults = defaults.iter().map(|&(name, value)| (name.to_owned(), value.to_owned()));

    let requested = pod.spec().security_context().sysctls().iter();
    defaults.chain(requested.map(|sysctl| (sysctls::dotted(sysctl.name()), sysctl.value().to_owned())))
}
