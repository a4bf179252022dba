//! RuntimeClass: adds the overhead and scheduling constraints of a new pod's RuntimeClass.

use api::kinds::{
    read::{entries, items, plain, text},
    runtime_class::RUNTIME_CLASS,
};
use serde_json::{Value, json};
use store::View;

use super::pod::{Guards, push, read, refused};

/// Applies the overhead and scheduling constraints of the pod's RuntimeClass.
pub(super) fn runtime_class(view: &View, pod: &mut Value) -> Guards {
    let name = text(pod, "/spec/runtimeClassName").to_owned();
    let found = read(view, &RUNTIME_CLASS, "", &name);
    let own = pod.pointer("/spec/overhead").filter(|own| own.as_object().is_some_and(|all| !all.is_empty())).cloned();
    let Some((class, guard)) = found else {
        return match (name.is_empty(), own) {
            (false, _) => Err(refused(pod, &format!("pod rejected: RuntimeClass {name:?} not found"))),
            (true, Some(_)) => {
                Err(refused(pod, "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead"))
            }
            (true, None) => Ok(Vec::new()),
        };
    };
    match (class.pointer("/overhead/podFixed"), own) {
        (Some(costs), Some(own)) if *costs != own => {
            return Err(refused(pod, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"));
        }
        (None, Some(_)) => {
            let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
            return Err(refused(pod, why));
        }
        (Some(costs), _) => pod["spec"]["overhead"] = costs.clone(),
        (None, None) => {}
    }
    for (label, wanted) in entries(&class, "/scheduling/nodeSelector") {
        let own = pod.pointer("/spec/nodeSelector").and_then(|all| all.get(label));
        if own.is_some_and(|own| own != wanted) {
            let (class, own) = (plain(wanted), own.map(plain).unwrap_or_default());
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{label}] = {class}; pod.spec.nodeSelector[{label}] = {own}"
            );
            return Err(refused(pod, &why));
        }
        if !pod["spec"]["nodeSelector"].is_object() {
            pod["spec"]["nodeSelector"] = json!({});
        }
        pod["spec"]["nodeSelector"][label] = wanted.clone();
    }
    for toleration in items(&class, "/scheduling/tolerations") {
        if !items(pod, "/spec/tolerations").contains(toleration) {
            push(&mut pod["spec"], "tolerations", toleration.clone());
        }
    }
    Ok(vec![guard])
}
