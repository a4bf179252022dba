//! Applies in-place resizes to running containers.

use api::kinds::read::plain;
use serde_json::{Map, Value, json};

use super::launch;
use super::run::PlanRun;
use super::view::View;
use crate::event::PodEvent;
use crate::model::{Container, Kind, Resources};
use crate::step::{SequenceKey, Step};
use crate::{resize, resources};

/// The backoff key for failed resizes.
pub(crate) const BACKOFF_KEY: &str = "resize";

/// Returns whether a running container's resources differ from its allocated resources.
pub(crate) fn is_due(view: &View<'_>) -> bool {
    let lasting = view.kind == Kind::Main || view.is_sidecar();
    let has = view.newest.and_then(resize::applied);
    lasting && view.running_since().is_some() && has.is_some_and(|has| !resize::same(&has, &view.spec.resources))
}

/// Plans the next steps of a resize. Containers that must restart get their new resources with the restart.
pub(super) fn advance(run: &mut PlanRun<'_>) {
    let due: Vec<View<'_>> = run.views().into_iter().filter(is_due).collect();
    let generation = run.input.pod.metadata.generation;
    if due.is_empty() {
        if run.history.resizing.take().is_some() {
            run.succeeded(BACKOFF_KEY);
            run.event(PodEvent::of_pod(
                false,
                "ResizeCompleted",
                format!("Pod resize completed: {}", resize_summary(run)),
            ));
        }
        return;
    }
    if run.history.resizing.replace(generation) != Some(generation) {
        run.event(PodEvent::of_pod(false, "ResizeStarted", format!("Pod resize started: {}", resize_summary(run))));
    }
    let in_place = due.iter().filter(|view| view.newest.is_some_and(|one| !resize::restarts(one, view.spec)));
    let steps: Vec<Step> = in_place.map(|view| step(run, view)).collect();
    if steps.is_empty() || run.in_flight(&SequenceKey::Resize) || run.must_wait(BACKOFF_KEY) {
        return;
    }
    // A container's limits cannot exceed the pod's, so lift the pod's limits during the change.
    let cgroup = resources::cgroup_parent(&run.input.node.cgroup_root, run.input.pod);
    let bounds = resources::pod_resources(run.input.pod);
    let open =
        container_types::Resources { cpu_quota: None, cpu_period: None, memory_bytes_max: None, ..bounds.clone() };
    let bound = |resources| Step::SetPodResources { cgroup: cgroup.clone(), resources };
    run.add_steps(SequenceKey::Resize, [bound(open)].into_iter().chain(steps).chain([bound(bounds)]).collect());
}

fn step(run: &PlanRun<'_>, view: &View<'_>) -> Step {
    let (pod, node) = (run.input.pod, run.input.node);
    Step::ResizeContainer {
        target: view.target(),
        resources: resources::container_resources(pod, view.spec, node.memory_bytes, node.pids_max),
        label: launch::resources_label(view.spec),
    }
}

/// Returns the pod's target resources in the form used in Events.
fn resize_summary(run: &PlanRun<'_>) -> Value {
    let shown = |resources: &Resources| {
        let lists = [("limits", &resources.limits), ("requests", &resources.requests)];
        let list = |(name, list): (&str, &std::collections::BTreeMap<String, Value>)| {
            let amounts: Map<String, Value> =
                list.iter().map(|(name, one)| (name.clone(), plain(one).into())).collect();
            (!amounts.is_empty()).then(|| (name.to_owned(), amounts.into()))
        };
        Value::Object(lists.into_iter().filter_map(list).collect())
    };
    let one = |one: &Container| json!({ "name": one.name, "resources": shown(&one.resources) });
    let spec = &run.input.pod.spec;
    let mut all = json!({ "containers": spec.containers.iter().map(one).collect::<Vec<_>>() });
    let sidecars: Vec<Value> = spec.init_containers.iter().filter(|one| one.is_sidecar()).map(one).collect();
    if !sidecars.is_empty() {
        all["initContainers"] = sidecars.into();
    }
    if run.input.pod.metadata.generation > 0 {
        all["generation"] = run.input.pod.metadata.generation.into();
    }
    all
}
