//! Deletes the imported webhook configurations and APIServices whose servers a rollback stops in Mesh.
//!
//! Without its server, a webhook would reject requests, including the rollback's own. An APIService would keep every
//! namespace from being deleted.

use api::meta;
use api_json::Value;
use http::{Method, StatusCode};
use import_plan::{IMPORTED_FROM, ObjectId, Resource, called_services};

use crate::Console;
use crate::cluster::{Cluster, collection_in, path};
use crate::error::{Error, unless};
use crate::workloads::Record;

/// The API version, kind and plural of each.
const KINDS: &[(&str, &str, &str)] = &[
    ("admissionregistration.k8s.io/v1", "MutatingWebhookConfiguration", "mutatingwebhookconfigurations"),
    ("admissionregistration.k8s.io/v1", "ValidatingWebhookConfiguration", "validatingwebhookconfigurations"),
    ("apiregistration.k8s.io/v1", "APIService", "apiservices"),
];

pub(super) async fn delete(
    source: &Cluster,
    target: &Cluster,
    record: &Record,
    console: &dyn Console,
) -> Result<(), Error> {
    for &(api_version, kind, plural) in KINDS {
        for mut object in target.list(&collection_in("", api_version, plural), "").await? {
            // The items of a list lack these.
            object["apiVersion"] = api_version.into();
            object["kind"] = kind.into();

            if meta::annotation(&object, IMPORTED_FROM) != Some(&source.uid) || !loses_its_servers(&object, record) {
                continue;
            }

            let resource =
                Resource { id: ObjectId::of(&object), api_version: api_version.into(), plural: plural.into() };
            console.print(&format!("Deleting {resource} in Mesh, because its server stops"));
            unless(StatusCode::NOT_FOUND, target.send(Method::DELETE, &path(&resource), &Value::Null).await)?;
        }
    }

    Ok(())
}

fn loses_its_servers(object: &Value, record: &Record) -> bool {
    let stops = |service: &ObjectId| record.started.iter().any(|workload| workload.id.namespace == service.namespace);
    let services = called_services(object);

    !services.is_empty() && services.iter().all(stops)
}
