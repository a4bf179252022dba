//! RuntimeClass: adds the overhead and scheduling constraints of a new pod's RuntimeClass.

use api::kinds::read::plain;
use api::kinds::runtime_class::RUNTIME_CLASS;
use api_views::{Pod, RuntimeClass};
use store::View;

use super::pod::{Guards, forbidden, push, read};
use crate::status::ApiError;

/// Applies the overhead and scheduling constraints of the pod's RuntimeClass.
pub(super) fn runtime_class(view: &View, pod: &mut Pod) -> Guards {
    let name = pod.spec().runtime_class_name();
    if name.is_empty() {
        forbid_overhead(pod)?;
        return Ok(Vec::new());
    }
    let Some((class, guard)) = read(view, &RUNTIME_CLASS, "", name) else {
        return Err(forbidden(pod, &format!("pod rejected: RuntimeClass {name:?} not found")));
    };

    set_overhead(pod, &class)?;
    merge_node_selector(pod, &class)?;
    for toleration in class.scheduling().tolerations() {
        if !pod.spec().tolerations().contains(toleration) {
            push(pod.spec_mut().as_value_mut(), "tolerations", toleration.to_value());
        }
    }
    Ok(vec![guard])
}

fn forbid_overhead(pod: &Pod) -> Result<(), ApiError> {
    if pod.spec().overhead().is_empty() {
        return Ok(());
    }
    Err(forbidden(pod, "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"))
}

fn set_overhead(pod: &mut Pod, class: &RuntimeClass) -> Result<(), ApiError> {
    // The accessor does not distinguish an absent map from an empty one.
    if class.overhead().as_value().get("podFixed").is_none() {
        return forbid_overhead(pod);
    }

    let overhead = class.overhead().pod_fixed();
    let given = pod.spec().overhead();
    if !given.is_empty() && given != overhead {
        return Err(forbidden(pod, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"));
    }

    pod.spec_mut().set_overhead(overhead);
    Ok(())
}

fn merge_node_selector(pod: &mut Pod, class: &RuntimeClass) -> Result<(), ApiError> {
    let class_selector = class.scheduling().node_selector();
    if class_selector.is_empty() {
        return Ok(());
    }

    let mut selector = pod.spec().node_selector().clone();
    for (label, required) in class_selector {
        if let Some(given) = selector.get(label)
            && given != required
        {
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{label}] = {}; pod.spec.nodeSelector[{label}] = {}",
                plain(required),
                plain(given)
            );
            return Err(forbidden(pod, &why));
        }
        selector.insert(label, required.clone());
    }

    pod.spec_mut().set_node_selector(selector);
    Ok(())
}
