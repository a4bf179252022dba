//! Computes a Pod's `.status`. The status of resource claims is not reported.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#PodStatus>.

use api_json::{Map, Value, json};
use api_views::{ContainerState, ContainerStatus, PodStatus};

use crate::model::{Kind, without_nulls};
use crate::node::REJECTED;
use crate::pod::run::PlanRun;
use crate::pod::view::{AttemptState, View};
use crate::resources;
use crate::step::SequenceKey;

mod conditions;
mod container;
mod phase;
mod pod_resources;
pub(crate) mod reported;

pub use phase::Phase;

/// Returns whether the pod has completed or a terminal phase was already reported.
pub(crate) fn is_finished(run: &PlanRun<'_>) -> bool {
    is_reported_terminal(run) || phase::of(run, &run.views(), false).is_terminal()
}

/// Returns whether a terminal phase was already reported.
pub(crate) fn is_reported_terminal(run: &PlanRun<'_>) -> bool {
    reported_phase(run).is_some_and(Phase::is_terminal)
}

/// Returns the last reported phase.
fn reported_phase(run: &PlanRun<'_>) -> Option<Phase> {
    let stored = Phase::parse(run.input.pod.stored_status().phase());
    let planned = run.history.last_status.as_ref().and_then(|status| Phase::parse(PodStatus::of(status).phase()));
    // A terminal phase from either source is final.
    planned.filter(|phase| phase.is_terminal()).or(stored).or(planned)
}

/// Returns the current phase.
fn phase(run: &PlanRun<'_>, views: &[View<'_>]) -> Phase {
    let reported_phase = reported_phase(run);
    if let Some(phase) = reported_phase.filter(|phase| phase.is_terminal()) {
        return phase;
    }
    let ending = run.history.ending.is_some();
    let busy = |view: &View<'_>| {
        matches!(view.state, AttemptState::Running(_) | AttemptState::Reading(_))
            || run.in_flight(&SequenceKey::Container(view.name().to_owned()))
    };
    // Another pod may get the devices as soon as a terminal phase is reported.
    if ending && !run.input.observed.has_devices && !views.iter().any(busy) {
        let phase = phase::of(run, views, true);
        let failed = run.history.failure.is_some() || !phase.is_terminal();
        return if failed { Phase::Failed } else { phase };
    }
    // Never report a terminal phase while anything is still running.
    let phase = phase::of(run, views, false);
    if phase.is_terminal() { reported_phase.unwrap_or(Phase::Running) } else { phase }
}

/// Computes the status and stores it in the history. Returns it if it differs from the stored status.
pub(crate) fn render(run: &mut PlanRun<'_>) -> Option<Value> {
    let views = run.views();
    let phase = phase(run, &views);
    let pod = run.input.pod;
    let mut status = pod.status.as_object().cloned().unwrap_or_default();
    status.insert("phase", phase.as_str().into());
    // The API server sets the class, which is immutable.
    status.entry("qosClass").or_insert_with(|| resources::qos(pod).as_str().into());
    status.insert("startTime", run.history.first_seen.map(api::meta::time).into());
    if pod.metadata.generation > 0 {
        status.insert("observedGeneration", pod.metadata.generation.into());
    }
    reasons(run, phase, &mut status);
    // A rejected pod has only a reason and a message, which kubectl shows.
    if !run.history.failure.as_ref().is_some_and(|failure| failure.message.starts_with(REJECTED)) {
        parts(run, &views, phase, &mut status);
    }
    let status = without_nulls(&Value::Object(status));
    run.history.last_status = Some(status.clone());
    (status != without_nulls(&pod.status)).then_some(status)
}

/// Adds the IP addresses, resources, container statuses and conditions.
fn parts(run: &PlanRun<'_>, views: &[View<'_>], phase: Phase, status: &mut Map) {
    addresses(run, status);
    pod_resources::render(run, status);

    let is_initialized = run.is_initialized(views);
    let render = |kind: Kind| -> Vec<ContainerStatus> {
        let of_kind = views.iter().filter(|view| view.kind == kind);
        of_kind.map(|view| container::render(run, view, is_initialized)).collect()
    };
    let mut inits = render(Kind::Init);
    let mut mains = render(Kind::Main);
    let mut ephemerals = render(Kind::Ephemeral);

    if phase.is_terminal() && run.history.ending.is_some() {
        fail_missing(&mut inits, &mut mains);
    }
    status.insert("conditions", conditions::render(run, phase, &inits, &mains).into());

    // Scripts index these lists, and upstream sorts them by name.
    for statuses in [&mut mains, &mut ephemerals] {
        statuses.sort_by(|left, right| left.name().cmp(right.name()));
    }
    for (field, statuses) in
        [("initContainerStatuses", inits), ("containerStatuses", mains), ("ephemeralContainerStatuses", ephemerals)]
    {
        if statuses.is_empty() {
            status.remove(field);
        } else {
            status.insert(field, statuses.into_iter().map(Value::from).collect());
        }
    }
}

/// Marks the containers of a terminated pod that never ran as lost, except those that were not yet due to start.
fn fail_missing(inits: &mut [ContainerStatus], mains: &mut [ContainerStatus]) {
    let succeeded = |state: &ContainerState| state.terminated_opt().is_some_and(|exit| exit.exit_code() == 0);
    let is_initialized = inits.last().is_none_or(|last| succeeded(last.state()) || succeeded(last.last_state()))
        || mains.iter().any(reported::has_run);

    let due_inits = inits.iter().rposition(reported::has_run).map_or(1, |last| last + 1);
    let due_mains = if is_initialized { mains.len() } else { 0 };
    for status in inits.iter_mut().take(due_inits).chain(&mut mains[..due_mains]) {
        if status.state().terminated_opt().is_none() {
            status["state"] = container::lost_state();
        }
    }
}

fn reasons(run: &PlanRun<'_>, phase: Phase, status: &mut Map) {
    let failure = run.history.failure.as_ref().filter(|_| phase == Phase::Failed);
    for (field, text) in [("reason", failure.map(|one| &one.reason)), ("message", failure.map(|one| &one.message))] {
        match text {
            Some(text) => _ = status.insert(field, text.as_str().into()),
            // Keep the reason that another writer gave to a pod that was already terminal.
            None if phase.is_terminal() => {}
            None => _ = status.remove(field),
        }
    }
}

fn addresses(run: &PlanRun<'_>, status: &mut Map) {
    let input = run.input;
    let host_ips = input.node.addresses.as_slice();
    let pod_ips = match &input.observed.network {
        _ if input.pod.spec.host_network => host_ips,
        Some(network) if run.sandbox().is_some() => &network.addresses,
        _ => &[],
    };

    for (primary_field, list_field, ips) in [("hostIP", "hostIPs", host_ips), ("podIP", "podIPs", pod_ips)] {
        // A pod that has lost its network, such as a terminated one, keeps its last addresses.
        let Some(primary) = ips.first() else { continue };
        status.insert(primary_field, primary.to_string().into());
        status.insert(list_field, ips.iter().map(|ip| json!({"ip": ip.to_string()})).collect());
    }
}
