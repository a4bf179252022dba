//! Decides which pods an admission webhook checks, and whether its server runs.

use api::kinds::read::items;
use api::selector::Labels;
use api::{condition, meta};
use api_json::Value;
use api_views::Service;

use crate::inventory::Inventory;
use crate::object::{ObjectId, built_in_id, selects, template};
use crate::operators::has_any;

/// An entry of a mutating or validating configuration.
pub(crate) struct Webhook<'a>(pub(crate) &'a Value);

impl Webhook<'_> {
    pub(crate) fn fails_closed(&self) -> bool {
        self.0["failurePolicy"] != "Ignore"
    }

    pub(crate) fn service(&self) -> Option<ObjectId> {
        let service = &self.0["clientConfig"]["service"];
        Some(built_in_id("Service", service["namespace"].as_str()?, service["name"].as_str()?))
    }

    /// Returns whether the webhook is called for a workload's new pods. Match conditions are assumed to hold.
    pub(crate) fn admits_pods_of(&self, workload: &Value, cluster: &Inventory<'_>) -> bool {
        let Some(pod) = template(workload) else { return false };
        let namespace = cluster.named("Namespace", "", meta::namespace(workload)).unwrap_or(&Value::Null);
        let covers_new_pods = |rule: &Value| {
            has_any(rule, "/apiGroups", &["", "*"])
                && has_any(rule, "/resources", &["pods", "pods/*", "*", "*/*"])
                && has_any(rule, "/operations", &["CREATE", "*"])
        };

        items(self.0, "/rules").iter().any(covers_new_pods)
            && may_select(&self.0["namespaceSelector"], namespace)
            && may_select(&self.0["objectSelector"], pod.as_value())
    }
}

fn may_select(selector: &Value, object: &Value) -> bool {
    let labels: Vec<_> = meta::labels(object).collect();
    selector.is_null() || Labels::from_object(selector).ok().is_none_or(|selector| selector.matches(&labels))
}

/// Returns whether a Service has a ready pod, or leads to a server outside the cluster.
pub(crate) fn has_server(service: &Value, cluster: &Inventory<'_>) -> bool {
    let is_server = |pod: &Value| selects(service, pod) && condition::holds(pod, "Ready");
    Service::of(service).spec().selector().is_empty() || cluster.list("Pod").into_iter().any(is_server)
}
