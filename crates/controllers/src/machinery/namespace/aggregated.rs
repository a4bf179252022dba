//! Finds the aggregated APIs that can have objects in a namespace.

use api::kinds::api_service::{API_SERVICE, AVAILABLE, is_remote};
use api::kinds::read::text;
use api::{condition, meta};

use crate::View;
use crate::resource_ext::ResourceExt;

/// The metrics APIs are read-only, so a namespace can be deleted while their adapter is down.
const READ_ONLY_GROUPS: [&str; 3] = ["metrics.k8s.io", "custom.metrics.k8s.io", "external.metrics.k8s.io"];

/// The names of APIServices, by their `Available` condition.
#[derive(Debug, Default)]
pub(super) struct AggregatedApis {
    pub(super) available: Vec<String>,
    pub(super) unavailable: Vec<String>,
}

impl AggregatedApis {
    pub(super) fn of(view: &dyn View) -> Self {
        let mut apis = Self::default();

        for api_service in view.list(&API_SERVICE, "") {
            if !is_remote(&api_service) || READ_ONLY_GROUPS.contains(&text(&api_service, "/spec/group")) {
                continue;
            }

            // A server that is deleted with its namespace never responds again.
            let home = view.namespaces().get("", text(&api_service, "/spec/service/namespace"));
            if home.is_none_or(|namespace| namespace.is_being_deleted()) {
                continue;
            }

            let is_available = condition::holds(&api_service, AVAILABLE);
            let names = if is_available { &mut apis.available } else { &mut apis.unavailable };
            names.push(meta::name(&api_service).to_owned());
        }

        apis
    }
}
