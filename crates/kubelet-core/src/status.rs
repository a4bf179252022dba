//! Computes a Pod's `.status`. The status of resource claims is not reported.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#PodStatus>.

use std::net::IpAddr;

use api_json::{Value, json};
use api_views::{ContainerState, ContainerStatus, PodStatus};

use crate::node::REJECTED;
use crate::pod::run::PlanRun;
use crate::pod::view::View;
use crate::pod_spec::Kind;
use crate::resources;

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
    let stored = Phase::parse(run.input.pod.status().phase());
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
    let busy = |view: &View<'_>| view.running_since().is_some() || run.in_flight(&view.key());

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

    let mut status = PodStatus::from(Value::Object(pod.status().as_value().as_object().cloned().unwrap_or_default()));
    status.set_phase(phase.as_str());
    // The API server sets the class, which is immutable.
    if status.qos_class_opt().is_none() {
        status.set_qos_class(resources::qos(pod).as_str());
    }
    status.set_start_time(run.history.first_seen.map(api::meta::time));
    if pod.metadata().generation() > 0 {
        status.set_observed_generation(pod.metadata().generation());
    }
    set_reason(run, phase, &mut status);

    // A rejected pod has only a reason and a message, which kubectl shows.
    let is_rejected = run.history.failure.as_ref().is_some_and(|failure| failure.message.starts_with(REJECTED));
    if !is_rejected {
        set_addresses(run, &mut status);
        pod_resources::render(run, &mut status);
        set_containers_and_conditions(run, &views, phase, &mut status);
    }

    // This removes the fields that were cleared by setting them to null.
    let status = without_nulls(status.as_value());
    run.history.last_status = Some(status.clone());
    (status != without_nulls(pod.status().as_value())).then_some(status)
}

/// Removes null fields, which the API treats as absent. Objects without any stay shared.
fn without_nulls(value: &Value) -> Value {
    match value {
        Value::Object(fields) if has_null(value) => {
            let present = fields.iter().filter(|(_, field)| !field.is_null());
            Value::Object(present.map(|(key, field)| (key.clone(), without_nulls(field))).collect())
        }
        Value::Array(items) => Value::Array(items.iter().map(without_nulls).collect()),
        other => other.clone(),
    }
}

fn has_null(value: &Value) -> bool {
    match value {
        Value::Object(fields) => fields.values().any(has_null),
        Value::Array(items) => items.iter().any(has_null),
        other => other.is_null(),
    }
}

fn set_containers_and_conditions(run: &PlanRun<'_>, views: &[View<'_>], phase: Phase, status: &mut PodStatus) {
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
    status.set_conditions(conditions::render(run, phase, &inits, &mains));

    // Scripts index these lists, and upstream sorts them by name.
    for statuses in [&mut mains, &mut ephemerals] {
        statuses.sort_by(|left, right| left.name().cmp(right.name()));
    }

    let non_empty = |statuses: Vec<ContainerStatus>| (!statuses.is_empty()).then_some(statuses);
    status.set_init_container_statuses(non_empty(inits));
    status.set_container_statuses(non_empty(mains));
    status.set_ephemeral_container_statuses(non_empty(ephemerals));
}

/// Marks the containers of a terminated pod that never ran as lost, except those that were not yet due to start.
fn fail_missing(inits: &mut [ContainerStatus], mains: &mut [ContainerStatus]) {
    let succeeded = |state: &ContainerState| state.terminated_opt().is_some_and(|exit| exit.exit_code() == 0);
    let is_initialized = inits.last().is_none_or(|last| succeeded(last.state()) || succeeded(last.last_state()))
        || mains.iter().any(reported::has_run);

    // The init containers up to the last one that ran were due. If none ran, the first was.
    let due_inits = inits.iter().rposition(reported::has_run).map_or(1, |last| last + 1);
    let due_mains = if is_initialized { mains.len() } else { 0 };
    for status in inits.iter_mut().take(due_inits).chain(&mut mains[..due_mains]) {
        if status.state().terminated_opt().is_none() {
            status.set_state(container::lost_state());
        }
    }
}

/// Sets the pod's `reason` and `message` if the kubelet failed it, and clears them while it is not terminal.
fn set_reason(run: &PlanRun<'_>, phase: Phase, status: &mut PodStatus) {
    if phase == Phase::Failed
        && let Some(failure) = &run.history.failure
    {
        status.set_reason(&failure.reason);
        status.set_message(&failure.message);
    }

    // A pod that was already terminal keeps the reason that another writer gave it.
    if !phase.is_terminal() {
        status.set_reason(Value::Null);
        status.set_message(Value::Null);
    }
}

fn set_addresses(run: &PlanRun<'_>, status: &mut PodStatus) {
    let input = run.input;
    let host_ips = input.node.addresses.as_slice();
    let pod_ips = match &input.observed.network {
        _ if input.pod.spec().host_network() => host_ips,
        Some(network) if run.sandbox().is_some() => &network.addresses,
        _ => &[],
    };

    let entries = |ips: &[IpAddr]| -> Value { ips.iter().map(|ip| json!({"ip": ip.to_string()})).collect() };
    if let Some(primary) = host_ips.first() {
        status.set_host_ip(primary.to_string());
        status.set_host_ips(entries(host_ips));
    }

    // A pod that has lost its network, such as a terminated one, keeps its last addresses.
    if let Some(primary) = pod_ips.first() {
        status.set_pod_ip(primary.to_string());
        status.set_pod_ips(entries(pod_ips));
    }
}
