//! RuntimeClass: adds the overhead and scheduling constraints of a new pod's RuntimeClass.

use api::kinds::read::{entries, items, plain, text};
use api::kinds::runtime_class::RUNTIME_CLASS;
use api_json::{Value, json};
use store::View;

use super::pod::{Guards, forbidden, push, read};

/// Applies the overhead and scheduling constraints of the pod's RuntimeClass.
pub(super) fn runtime_class(view: &View, pod: &mut Value) -> Guards {
    let name = text(pod, "/spec/runtimeClassName").to_owned();
    let found = read(view, &RUNTIME_CLASS, "", &name);
    let own = pod.pointer("/spec/overhead").filter(|own| own.as_object().is_some_and(|all| !all.is_empty())).cloned();
    let Some((class, guard)) = found else {
        return match (name.is_empty(), own) {
            (false, _) => Err(forbidden(pod, &format!("pod rejected: RuntimeClass {name:?} not found"))),
            (true, Some(_)) => Err(forbidden(
                pod,
                "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead",
            )),
            (true, None) => Ok(Vec::new()),
        };
    };
    match (class.pointer("/overhead/podFixed"), own) {
        (Some(overhead), Some(own)) if *overhead != own => {
            return Err(forbidden(pod, "pod rejected: Pod's Overhead doesn't match RuntimeClass's defined Overhead"));
        }
        (None, Some(_)) => {
            let why = "pod rejected: Pod Overhead set without corresponding RuntimeClass defined Overhead";
            return Err(forbidden(pod, why));
        }
        (Some(overhead), _) => pod["spec"]["overhead"] = overhead.clone(),
        (None, None) => {}
    }
    for (label, required) in entries(&class, "/scheduling/nodeSelector") {
        let own = pod.pointer("/spec/nodeSelector").and_then(|all| all.get(label));
        if own.is_some_and(|own| own != required) {
            let (class, own) = (plain(required), own.map(plain).unwrap_or_default());
            let why = format!(
                "conflict: runtimeClass.scheduling.nodeSelector[{label}] = {class}; pod.spec.nodeSelector[{label}] = {own}"
            );
            return Err(forbidden(pod, &why));
        }
        if !pod["spec"]["nodeSelector"].is_object() {
            pod["spec"]["nodeSelector"] = json!({});
        }
        pod["spec"]["nodeSelector"][label] = required.clone();
    }
    for toleration in items(&class, "/scheduling/tolerations") {
        if !items(pod, "/spec/tolerations").contains(toleration) {
            push(&mut pod["spec"], "tolerations", toleration.clone());
        }
    }
    Ok(vec![guard])
}
