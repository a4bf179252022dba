//! Computes a Pod's `.status`. The status of resource claims is not reported.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/pod-v1/#PodStatus>.

use api::kinds::read;
use api_json::{Map, Value, json};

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
    let stored = Phase::parse(read::text(&run.input.pod.status, "/phase"));
    let planned = run.history.last_status.as_ref().and_then(|status| Phase::parse(read::text(status, "/phase")));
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
    for (kind, field) in LISTS {
        let of_kind = views.iter().filter(|view| view.kind == kind);
        let list: Vec<Value> =
            of_kind.map(|view| container::render(run, view, prior(run, field, view.name()))).collect();
        if list.is_empty() {
            status.remove(field);
        } else {
            status.insert(field, list.into());
        }
    }
    if phase.is_terminal() && run.history.ending.is_some() {
        fail_missing(run, status);
    }
    let all = conditions::render(run, phase, status);
    status.insert("conditions", all.into());
}

/// Marks the containers of a terminated pod that never ran as lost, except those that were not yet due to start.
fn fail_missing(run: &PlanRun<'_>, status: &mut Map) {
    let list = |field: &str| status.get(field).and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
    let has_run =
        |one: &Value| one.pointer("/state/waiting").is_none() || one.pointer("/lastState/terminated").is_some();
    let (inits, mains) = (list("initContainerStatuses"), list("containerStatuses"));
    let started = inits.iter().rposition(has_run).map_or(1, |last| last + 1);
    let completed = inits.last().is_some_and(|last| {
        ["/state", "/lastState"].iter().any(|at| last.pointer(&format!("{at}/terminated/exitCode")) == Some(&json!(0)))
    });
    let initialized = run.input.pod.spec.init_containers.is_empty() || completed || mains.iter().any(has_run);
    let turns = [("initContainerStatuses", started), ("containerStatuses", if initialized { mains.len() } else { 0 })];
    for (field, count) in turns {
        let list = status.get_mut(field).and_then(Value::as_array_mut).into_iter().flatten();
        for one in list.take(count).filter(|one| one.pointer("/state/terminated").is_none()) {
            one["state"] = container::lost_state();
        }
    }
}

/// The status field for each kind of container.
const LISTS: [(Kind, &str); 3] = [
    (Kind::Init, "initContainerStatuses"),
    (Kind::Main, "containerStatuses"),
    (Kind::Ephemeral, "ephemeralContainerStatuses"),
];

/// Returns a container's previously reported status.
fn prior<'a>(run: &'a PlanRun<'_>, field: &str, name: &str) -> Option<&'a Value> {
    let known = |status: &'a Value| status.get(field)?.as_array()?.iter().find(|one| one["name"] == name);
    run.history.last_status.as_ref().and_then(known).or_else(|| known(&run.input.pod.status))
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
    let texts = |list: &[std::net::IpAddr]| list.iter().map(ToString::to_string).collect::<Vec<_>>();
    let hosts = texts(&input.node.addresses);
    let own = match &input.observed.network {
        _ if input.pod.spec.host_network => hosts.clone(),
        Some(network) => texts(&network.addresses),
        None => Vec::new(),
    };
    // A pod that has lost its network, such as a terminated one, keeps its last addresses. A pod that never ran has
    // none.
    let sandboxed = run.sandbox().is_some();
    for (one, many, list) in
        [("hostIP", "hostIPs", hosts), ("podIP", "podIPs", if sandboxed { own } else { Vec::new() })]
    {
        if let Some(first) = list.first() {
            status.insert(one, first.as_str().into());
            status.insert(many, list.iter().map(|ip| json!({"ip": ip})).collect());
        }
    }
}
