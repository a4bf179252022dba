//! Finds the workloads that serve a webhook without which other workloads cannot stop, such as a policy engine.

use api::meta;
use api_json::Value;
use import_core::ObjectId;

use super::hold::{Hold, Wave};
use crate::cluster::{core, items, text};
use crate::inventory::Inventory;

/// The attributes by which a webhook's rules match a request.
struct Request {
    group: &'static str,
    resource: &'static str,
    operation: &'static str,
}

/// The requests with which the import and the controllers stop a workload.
const STOP_REQUESTS: &[Request] = &[
    Request { group: "", resource: "pods", operation: "DELETE" },
    Request { group: "", resource: "replicationcontrollers", operation: "UPDATE" },
    Request { group: "apps", resource: "daemonsets", operation: "UPDATE" },
    Request { group: "apps", resource: "deployments", operation: "UPDATE" },
    Request { group: "apps", resource: "replicasets", operation: "UPDATE" },
    Request { group: "apps", resource: "statefulsets", operation: "UPDATE" },
    Request { group: "batch", resource: "cronjobs", operation: "UPDATE" },
    Request { group: "batch", resource: "jobs", operation: "UPDATE" },
];

/// One webhook of the source.
struct Webhook<'a> {
    configuration: &'a Value,
    spec: &'a Value,
    service: &'a Value,
}

/// Moves the holds of those servers into the last wave.
pub(crate) fn stop_last(holds: &mut [Hold], source: &Inventory) {
    let mut webhooks = list(source);
    webhooks.retain(Webhook::is_needed_to_stop);

    for hold in holds {
        let Some(workload) = source.get(&hold.resource.id) else { continue };
        if webhooks.iter().any(|webhook| webhook.is_served_by(workload)) {
            hold.wave = Wave::WebhookServers;
        }
    }
}

/// Reports the servers that are also operators. Those would have to stop both before and after their workloads.
pub(crate) fn deadlocks(holds: &[Hold], source: &Inventory) -> Vec<String> {
    let in_wave =
        |wave| holds.iter().filter(move |hold| hold.wave == wave).filter_map(|hold| source.get(&hold.resource.id));
    let webhooks = list(source);
    let mut problems = Vec::new();

    for server in in_wave(Wave::WebhookServers) {
        let served: Vec<&Webhook<'_>> = webhooks.iter().filter(|webhook| webhook.is_served_by(server)).collect();
        let is_managed = |workload: &&Value| served.iter().any(|webhook| webhook.checks_owner_of(workload));
        let Some(managed) = in_wave(Wave::Owned).find(is_managed) else { continue };

        for webhook in served.iter().filter(|webhook| webhook.is_needed_to_stop()) {
            problems.push(format!(
                "{}: {} cannot stop without the webhook {:?}, but its operator serves that and must stop first; set \
                 the webhook's failurePolicy to Ignore in the source, and back to Fail in Mesh after the import",
                ObjectId::of(webhook.configuration),
                ObjectId::of(managed),
                text(&webhook.spec["name"]),
            ));
        }
    }

    problems
}

/// Returns the webhooks that call a Service.
fn list(source: &Inventory) -> Vec<Webhook<'_>> {
    let kinds = ["MutatingWebhookConfiguration", "ValidatingWebhookConfiguration"];
    let mut webhooks = Vec::new();

    for configuration in kinds.into_iter().flat_map(|kind| source.of_kind("admissionregistration.k8s.io", kind)) {
        for spec in items(&configuration["webhooks"]) {
            let reference = &spec["clientConfig"]["service"];
            let id = core("Service", text(&reference["namespace"]), text(&reference["name"])).id;
            webhooks.extend(source.get(&id).map(|service| Webhook { configuration, spec, service }));
        }
    }

    webhooks
}

impl Webhook<'_> {
    /// Ignores selectors and match conditions, so it can only overestimate.
    fn is_needed_to_stop(&self) -> bool {
        let matches_a_request = |rule: &Value| {
            STOP_REQUESTS.iter().any(|Request { group, resource, operation }| {
                covers(&rule["apiGroups"], group)
                    && covers(&rule["resources"], resource)
                    && covers(&rule["operations"], operation)
            })
        };

        self.spec["failurePolicy"] != "Ignore" && items(&self.spec["rules"]).iter().any(matches_a_request)
    }

    fn is_served_by(&self, workload: &Value) -> bool {
        import_core::selects(self.service, workload)
    }

    /// A server that validates a custom API group is taken to be its operator. Custom groups contain a dot.
    fn checks_owner_of(&self, workload: &Value) -> bool {
        let Some(owner) = meta::owner_references(workload).first() else { return false };
        let Some((group, _version)) = meta::api_version(owner).split_once('/') else { return false };

        let mut groups = items(&self.spec["rules"]).iter().flat_map(|rule| items(&rule["apiGroups"]));
        group.contains('.') && groups.any(|other| *other == group)
    }
}

/// Returns whether a list in a webhook's rule includes a name.
fn covers(list: &Value, name: &str) -> bool {
    items(list).iter().any(|entry| [name, "*", "*/*"].contains(&text(entry)))
}

#[cfg(test)]
mod tests {
    use api_json::json;
    use import_core::Resource;

    use super::*;

    fn source(failure_policy: &str, groups: &[&str], operation: &str) -> Inventory {
        let metadata = json!({ "namespace": "db", "name": "server" });
        let labels = json!({ "app": "server" });
        let owner = json!({ "apiVersion": "example.com/v1", "kind": "Database" });

        Inventory::new(vec![
            json!({
                "apiVersion": "apps/v1",
                "kind": "Deployment",
                "metadata": metadata,
                "spec": { "template": { "metadata": { "labels": labels }, "spec": { "containers": [] } } },
            }),
            json!({
                "apiVersion": "apps/v1",
                "kind": "StatefulSet",
                "metadata": { "namespace": "db", "name": "main", "ownerReferences": [owner] },
            }),
            json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": { "selector": labels } }),
            json!({
                "apiVersion": "admissionregistration.k8s.io/v1",
                "kind": "ValidatingWebhookConfiguration",
                "webhooks": [{
                    "failurePolicy": failure_policy,
                    "clientConfig": { "service": metadata },
                    "rules": [{ "apiGroups": groups, "resources": ["*"], "operations": [operation] }],
                }],
            }),
        ])
    }

    fn hold(object: &Value) -> Hold {
        Hold::new(Resource { id: ObjectId::of(object), api_version: "apps/v1".into(), plural: String::new() }, object)
    }

    #[test]
    fn a_server_stops_after_the_workloads_that_need_it() {
        let cases: [(&str, &[&str], &str, Wave, usize); 6] = [
            ("Fail", &["*"], "*", Wave::WebhookServers, 0),
            ("Fail", &[""], "DELETE", Wave::WebhookServers, 0),
            ("Fail", &["apps"], "CREATE", Wave::Independent, 0),
            ("Fail", &["example.com"], "UPDATE", Wave::Independent, 0),
            ("Fail", &["apps", "example.com"], "UPDATE", Wave::WebhookServers, 1),
            ("Ignore", &["apps", "example.com"], "UPDATE", Wave::Independent, 0),
        ];

        for case @ (failure_policy, groups, operation, wave, deadlock_count) in cases {
            let source = source(failure_policy, groups, operation);
            let mut holds: Vec<Hold> = source.objects[..2].iter().map(hold).collect();
            stop_last(&mut holds, &source);

            assert_eq!([holds[0].wave, holds[1].wave], [wave, Wave::Owned], "{case:?}");
            assert_eq!(deadlocks(&holds, &source).len(), deadlock_count, "{case:?}");
        }
    }
}
