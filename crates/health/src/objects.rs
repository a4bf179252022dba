//! Finds the problems of objects that the whole cluster relies on: built-in classes and APIServices.

use api::kinds::Kind;
use api::kinds::api_service::{API_SERVICE, AVAILABLE};
use api::kinds::ingress::INGRESS;
use api::kinds::ingress_class::{BUILT_IN_CLASS, INGRESS_CLASS};
use api::kinds::persistent_volume::fit;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::read::text;
use api::kinds::service_cidr::SERVICE_CIDR;
use api::kinds::storage_class::{FAILOVER_CLASS, LOCAL_CLASS, STORAGE_CLASS, is_default};
use api::{condition, meta};
use api_json::Value;
use apiserver::object;
use node_base::handles::problems::{CLUSTER, Problem};
use store::View;

/// Returns the problems in the stored objects.
pub(crate) fn check(view: &View) -> Vec<Problem> {
    // A new cluster gets its ServiceCIDR after its classes, so nothing is missing before that.
    if list(view, &SERVICE_CIDR).next().is_none() {
        return Vec::new();
    }

    let classes: Vec<Value> = list(view, &STORAGE_CLASS).collect();
    let mut problems = Vec::new();
    for name in [LOCAL_CLASS, FAILOVER_CLASS] {
        problems.extend(missing_class(name, &classes, list(view, &PERSISTENT_VOLUME_CLAIM)));
    }

    problems.extend(missing_ingress_class(list(view, &INGRESS_CLASS), list(view, &INGRESS)));
    problems.extend(list(view, &API_SERVICE).filter_map(|api_service| unavailable_api(&api_service)));
    problems
}

/// Decodes the objects of a kind as the iterator reaches them.
fn list(view: &View, kind: &Kind) -> impl Iterator<Item = Value> + use<> {
    let prefix = object::prefix(kind, "");
    let records: Vec<_> = view.range(&prefix, None).cloned().collect();
    records.into_iter().map(|record| object::decode(&record))
}

/// Reports a built-in class that is missing, unless nothing needs it.
fn missing_class(name: &str, classes: &[Value], mut claims: impl Iterator<Item = Value>) -> Option<Problem> {
    if classes.iter().any(|class| meta::name(class) == name) {
        return None;
    }

    let mut consequences = Vec::new();
    if name == LOCAL_CLASS && !classes.iter().any(is_default) {
        consequences.push("new claims without a class stay Pending");
    }
    if claims.any(|claim| fit::class(&claim) == Some(name)) {
        consequences.push("its claims cannot be provisioned or expanded");
    }
    if consequences.is_empty() {
        return None;
    }

    let message = format!("StorageClass {name} is missing, so {}", consequences.join(", and "));
    let fix = "apply it again (see docs/reference/built-in-objects.md)";
    Some(Problem::warn("storage classes", message, fix).about(name).on(CLUSTER))
}

/// Reports the built-in IngressClass if it is missing, and an Ingress names it. Without such an Ingress, its deletion
/// is the way to turn the built-in proxy off.
fn missing_ingress_class(
    mut classes: impl Iterator<Item = Value>,
    mut ingresses: impl Iterator<Item = Value>,
) -> Option<Problem> {
    if classes.any(|class| meta::name(&class) == BUILT_IN_CLASS) {
        return None;
    }

    let orphan = ingresses.find(|ingress| text(ingress, "/spec/ingressClassName") == BUILT_IN_CLASS)?;
    let message = format!(
        "IngressClass {BUILT_IN_CLASS} is missing, so its Ingresses are not served, such as {}/{}",
        meta::namespace(&orphan),
        meta::name(&orphan)
    );
    let fix = "apply it again (see docs/reference/built-in-objects.md), or give those Ingresses another class";
    Some(Problem::warn("ingress classes", message, fix).about(BUILT_IN_CLASS).on(CLUSTER))
}

/// Reports an APIService whose server does not respond. It only warns, because the cluster itself works.
fn unavailable_api(api_service: &Value) -> Option<Problem> {
    let available = condition::of(api_service, AVAILABLE).filter(|available| text(available, "/status") == "False")?;

    let name = meta::name(api_service);
    let message =
        format!("APIService {name} is unavailable ({}), so requests for its API fail", text(available, "/reason"),);
    let fix = format!(
        "check the pods of Service {}/{}; if its add-on was uninstalled, run `kubectl delete apiservice {name}`",
        text(api_service, "/spec/service/namespace"),
        text(api_service, "/spec/service/name"),
    );
    Some(Problem::warn("api services", message, fix).about(name).on(CLUSTER))
}

#[cfg(test)]
mod tests {
    use api::kinds::storage_class::DEFAULT_ANNOTATION;
    use api_json::json;

    use super::*;

    #[test]
    fn missing_class_is_reported_with_its_consequence() {
        const PENDING: &str = "new claims without a class stay Pending";
        const IN_USE: &str = "its claims cannot be provisioned or expanded";

        for (name, present, is_default, claimed, expected) in [
            ("local", "local", false, "local", None),
            ("local", "fast", true, "fast", None),
            ("local", "fast", false, "fast", Some(PENDING)),
            ("local", "fast", true, "local", Some(IN_USE)),
            ("local-failover", "fast", false, "local", None),
            ("local-failover", "local", true, "local-failover", Some(IN_USE)),
        ] {
            let annotations = json!({ DEFAULT_ANNOTATION: is_default.to_string() });
            let class = json!({ "metadata": { "name": present, "annotations": annotations } });
            let claim = json!({ "spec": { "storageClassName": claimed } });

            let message = missing_class(name, &[class], std::iter::once(claim)).map(|problem| problem.message);
            assert_eq!(message, expected.map(|text| format!("StorageClass {name} is missing, so {text}")));
        }
    }

    #[test]
    fn missing_ingress_class_is_reported_while_an_ingress_names_it() {
        for (present, named, is_reported) in
            [("mesh", "mesh", false), ("other", "other", false), ("other", "mesh", true)]
        {
            let class = json!({ "metadata": { "name": present } });
            let object =
                json!({ "metadata": { "namespace": "a", "name": "web" }, "spec": { "ingressClassName": named } });

            let problem = missing_ingress_class(std::iter::once(class), std::iter::once(object));
            assert_eq!(problem.is_some_and(|problem| problem.message.ends_with("a/web")), is_reported, "{named}");
        }
    }

    #[test]
    fn api_service_is_reported_once_its_probe_has_failed() {
        let mut api_service = json!({
            "metadata": { "name": "v1.notes.test" }, "spec": { "service": { "namespace": "a", "name": "notes" } },
        });
        assert_eq!(unavailable_api(&api_service), None);

        api_service["status"] = json!({ "conditions": [{ "type": AVAILABLE, "status": "True" }] });
        assert_eq!(unavailable_api(&api_service), None);

        api_service["status"] =
            json!({ "conditions": [{ "type": AVAILABLE, "status": "False", "reason": "MissingEndpoints" }] });
        let problem = unavailable_api(&api_service).unwrap();
        assert!(problem.message.starts_with("APIService v1.notes.test is unavailable (MissingEndpoints)"));
        assert!(problem.suggested_fix.contains("Service a/notes"));
    }
}
