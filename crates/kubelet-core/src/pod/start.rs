//! Pod startup: volumes, devices, network and sandbox, then the init containers in order, then the main containers.
//!
//! See <https://kubernetes.io/docs/concepts/workloads/pods/init-containers/> and
//! <https://kubernetes.io/docs/concepts/workloads/pods/sidecar-containers/>.

use std::time::Duration;

use container_types::{Namespaces, PodRef, SandboxSpec};

use super::launch::{launch, pod_ips};
use super::run::PlanRun;
use super::view::{AttemptState, View};
use crate::env::Sources;
use crate::event::PodEvent;
use crate::model::{Kind, Pod};
use crate::node::sysctls;
use crate::observed::{ContainerState, Sandbox, Volumes};
use crate::resources;
use crate::step::{SequenceKey, Step};
use crate::volume::{self, Source, VolumeError, VolumeSet};

/// Maximum interval between Events about a volume's missing object, as upstream.
const MISSING_MAX: Duration = Duration::from_secs(122);

/// Plans the next steps of a pod that should be running.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    let sandbox = run.sandbox().filter(|sandbox| sandbox.ready);
    let attached = run.input.pod.spec.host_network || run.input.observed.network.is_some();
    match sandbox.filter(|_| attached) {
        Some(sandbox) => {
            refresh(run);
            containers(run, sandbox);
        }
        None => prepare(run),
    }
}

/// Returns the desired state of the pod's volumes, and reports missing objects.
fn volumes(run: &mut PlanRun<'_>) -> Option<VolumeSet> {
    let (input, ips) = (run.input, pod_ips(run));
    let sources = Sources { pod: input.pod, pod_ips: &ips, references: input.references, node: input.node };
    match volume::plan(&sources, input.observed, input.now) {
        Ok((set, refresh)) => {
            run.succeeded("missing");
            if let Some(at) = refresh {
                run.wake(at.max(crate::text::later(input.now, Duration::from_secs(1))));
            }
            Some(set)
        }
        Err((_, VolumeError::Waiting(_))) => None,
        Err((name, VolumeError::Failed(why))) => {
            // The backoff limits only the Events. The missing object is used as soon as it appears.
            if !run.must_wait("missing") {
                let message = format!("MountVolume.SetUp failed for volume {} : {why}", api::gotext::quote(&name));
                run.event(PodEvent::of_pod(true, "FailedMount", message.clone()));
                run.failed_for("missing", &message, MISSING_MAX);
                run.must_wait("missing");
            }
            None
        }
    }
}

fn stale(run: &PlanRun<'_>, set: &VolumeSet) -> bool {
    run.input.observed.volumes != Volumes::Ready { fingerprint: set.fingerprint }
}

/// Keeps the files in volumes in sync with their source objects.
fn refresh(run: &mut PlanRun<'_>) {
    let Some(mut set) = volumes(run).filter(|set| stale(run, set)) else { return };
    // Directory volumes need no update while the pod runs.
    set.volumes.retain(|one| match &one.source {
        Source::Files { .. } => true,
        Source::Csi(volume) => volume.expansion.is_some(),
        _ => false,
    });
    if !set.volumes.is_empty() && !run.must_wait("volumes") {
        run.add_steps(SequenceKey::Refresh, vec![Step::PrepareVolumes(set)]);
    }
}

/// Plans the volumes, the network and then the sandbox.
fn prepare(run: &mut PlanRun<'_>) {
    if run.in_flight(&SequenceKey::Pod) {
        return;
    }
    let Some(set) = volumes(run) else { return };
    if run.must_wait("volumes") || run.must_wait("sandbox") {
        return;
    }
    let mut steps = Vec::new();
    let old = run.sandbox();
    steps.extend(
        old.filter(|old| old.ready || has_live_containers(run, old))
            .map(|old| Step::StopSandbox { id: old.id.clone() }),
    );
    if stale(run, &set) {
        steps.push(Step::PrepareVolumes(set));
    }
    let pod = run.input.pod;
    if !pod.spec.resource_claims.is_empty() || pod.status.get("extendedResourceClaimStatus").is_some() {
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

fn containers(run: &mut PlanRun<'_>, sandbox: &Sandbox) {
    let views = run.views();
    for view in views.iter().filter(|view| view.kind == Kind::Ephemeral) {
        if matches!(view.state, AttemptState::Absent | AttemptState::Created) {
            launch(run, view, sandbox);
        }
    }
    if !is_initialized(run, &views, sandbox) {
        if !initialize(run, &views, sandbox) {
            return;
        }
        run.history.initialized = Some(sandbox.attempt);
    }
    for view in views.iter().filter(|view| view.kind == Kind::Main || view.is_sidecar()) {
        if should_start(run, view, sandbox) {
            launch(run, view, sandbox);
        }
    }
}

fn is_initialized(run: &PlanRun<'_>, views: &[View<'_>], sandbox: &Sandbox) -> bool {
    let main = views.iter().any(|view| view.kind == Kind::Main && view.is_in(sandbox));
    main || run.history.initialized == Some(sandbox.attempt)
}

/// Returns whether a container needs to be started.
fn should_start(run: &PlanRun<'_>, view: &View<'_>, sandbox: &Sandbox) -> bool {
    match (view.state, view.exit_code()) {
        (AttemptState::Absent, _) => true,
        (AttemptState::Created, _) => true,
        (AttemptState::Running(_) | AttemptState::Reading(_), _) => false,
        // A container that completed in an earlier sandbox stays completed.
        (_, Some(code)) => view.restarts(run.input.pod, code) || (view.is_sidecar() && !view.is_in(sandbox)),
        (_, None) => false,
    }
}

/// Runs the init containers in order. Returns whether all are done.
fn initialize(run: &mut PlanRun<'_>, views: &[View<'_>], sandbox: &Sandbox) -> bool {
    for view in views.iter().filter(|view| view.kind == Kind::Init) {
        let runs = matches!(view.state, AttemptState::Running(_) | AttemptState::Reading(_)) && view.is_in(sandbox);
        let done = if view.is_sidecar() {
            runs && view.started(&run.input, &run.history)
        } else {
            view.is_in(sandbox) && view.exit_code() == Some(0)
        };
        if done {
            continue;
        }
        // A failed init container restarts only if its policy allows it. One from an earlier sandbox must run again in
        // this one.
        let failed_permanently =
            view.is_in(sandbox) && view.exit_code().is_some_and(|code| !view.restarts(run.input.pod, code));
        if !runs && !failed_permanently {
            launch(run, view, sandbox);
        }
        return false;
    }
    true
}
