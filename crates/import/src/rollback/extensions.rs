//! Deletes the imported webhook configurations and APIServices whose servers a rollback stops in Mesh.
//!
//! Without its server, a webhook would reject requests, including the rollback's own. An APIService would keep every
//! namespace from being deleted.

use api::meta;
use api_json::Value;
use http::{Method, StatusCode};
use import_core::{IMPORTED_FROM, ObjectId, Resource, called_services, selects};

use crate::Console;
use crate::cluster::{Cluster, collection_in, core, path};
use crate::error::{Error, unless};
use crate::workloads::Record;

/// A kind of object that makes the API server call a Service.
struct Kind {
    api_version: &'static str,
    name: &'static str,
    plural: &'static str,
}

const KINDS: &[Kind] = &[
    Kind {
        api_version: "admissionregistration.k8s.io/v1",
        name: "MutatingWebhookConfiguration",
        plural: "mutatingwebhookconfigurations",
    },
    Kind {
        api_version: "admissionregistration.k8s.io/v1",
        name: "ValidatingWebhookConfiguration",
        plural: "validatingwebhookconfigurations",
    },
    Kind { api_version: "apiregistration.k8s.io/v1", name: "APIService", plural: "apiservices" },
];

/// Mesh's imported objects that lose their servers in the rollback of one import.
#[derive(Default)]
pub(super) struct Extensions {
    to_delete: Vec<Resource>,
    /// The source no longer has these, so Mesh's copy is the only one.
    to_keep: Vec<Resource>,
}

impl Extensions {
    /// Finds the imported extensions that the stopping workloads serve. Only those that the source still has are
    /// deleted.
    pub(super) async fn find(source: &Cluster, target: &Cluster, record: &Record) -> Result<Self, Error> {
        let mut workloads = Vec::new();
        for resource in &record.started {
            workloads.extend(find_copy(source, target, resource).await?);
        }

        let mut extensions = Self::default();
        for kind in KINDS {
            for object in kind.list(target).await? {
                let is_imported = meta::annotation(&object, IMPORTED_FROM) == Some(&source.uid);
                if !is_imported || !is_served_by(source, target, &object, &workloads).await? {
                    continue;
                }

                let resource = kind.resource(&object);
                if source.find(&resource).await?.is_some() {
                    extensions.to_delete.push(resource);
                } else {
                    extensions.to_keep.push(resource);
                }
            }
        }

        Ok(extensions)
    }

    pub(super) fn print(&self, console: &dyn Console) {
        for resource in &self.to_delete {
            console.print(&format!("{resource} will be deleted in Mesh, because its server stops."));
        }

        for resource in &self.to_keep {
            console.print(&format!(
                "warning: {resource} stays in Mesh, because the source no longer has it; requests that need its \
                 server can fail until you save and delete it"
            ));
        }
    }

    pub(super) async fn delete(&self, target: &Cluster) -> Result<(), Error> {
        for resource in &self.to_delete {
            unless(StatusCode::NOT_FOUND, target.send(Method::DELETE, &path(resource), &Value::Null).await)?;
        }

        Ok(())
    }
}

impl Kind {
    async fn list(&self, cluster: &Cluster) -> Result<Vec<Value>, Error> {
        let mut objects = cluster.list(&collection_in("", self.api_version, self.plural), "").await?;

        // The items of a list lack these.
        for object in &mut objects {
            object["apiVersion"] = self.api_version.into();
            object["kind"] = self.name.into();
        }

        Ok(objects)
    }

    fn resource(&self, object: &Value) -> Resource {
        Resource { id: ObjectId::of(object), api_version: self.api_version.into(), plural: self.plural.into() }
    }
}

/// Returns whether an object calls Services, and each of them selects one of the workloads.
async fn is_served_by(source: &Cluster, target: &Cluster, object: &Value, workloads: &[Value]) -> Result<bool, Error> {
    let services = called_services(object);

    for id in &services {
        let resource = core("Service", &id.namespace, &id.name);
        let Some(service) = find_copy(source, target, &resource).await? else { return Ok(false) };
        if !workloads.iter().any(|workload| selects(&service, workload)) {
            return Ok(false);
        }
    }

    Ok(!services.is_empty())
}

/// Returns Mesh's copy of an object, or else the source's, because the user may already have deleted it in Mesh.
async fn find_copy(source: &Cluster, target: &Cluster, resource: &Resource) -> Result<Option<Value>, Error> {
    match target.find(resource).await? {
        Some(object) => Ok(Some(object)),
        None => source.find(resource).await,
    }
}
