//! Lists the permissions that a plan needs, and checks them with each cluster.

use std::collections::BTreeSet;
use std::fmt;

use api_json::json;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use import_core::{Action, Plan, Resource};

use crate::Error;
use crate::cluster::{CONCURRENT_REQUESTS, Cluster, SYSTEM_NAMESPACE, core};
use crate::copy::mounts::reader_namespace;
use crate::workloads::Record;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Permission {
    namespace: String,
    group: String,
    plural: String,
    subresource: &'static str,
    verb: &'static str,
}

#[derive(Default)]
pub(super) struct Permissions(BTreeSet<Permission>);

impl Permissions {
    pub(super) fn in_source(record: &Record) -> Self {
        let mut needed = Self::default();
        needed.add(&["get", "create", "patch", "delete"], &core("Secret", SYSTEM_NAMESPACE, ""), "");

        for hold in &record.holds {
            needed.add(&["get", "patch"], &hold.resource, "");
        }
        for volume in &record.volumes {
            needed.add_agent_pod(&reader_namespace(volume));
            needed.add(&["get"], &core("PersistentVolumeClaim", &volume.namespace, ""), "");
        }

        needed
    }

    pub(super) fn in_target(plan: &Plan) -> Self {
        let mut needed = Self::default();
        for step in &plan.steps {
            let resource = &step.resource;
            match step.action {
                Action::Create(_) => needed.add(&["get", "create"], resource, ""),
                Action::Patch(_) | Action::SetOwners(_) => needed.add(&["patch"], resource, ""),
                Action::PatchStatus(_) => needed.add(&["patch"], resource, "status"),
                Action::AwaitEstablished | Action::AwaitEndpoints => needed.add(&["get"], resource, ""),
            }

            // Without these, a user can grant only the user's own permissions.
            if resource.id.group == "rbac.authorization.k8s.io" {
                for plural in ["roles", "clusterroles"] {
                    needed.add(&["bind", "escalate"], &Resource { plural: plural.into(), ..resource.clone() }, "");
                }
            }
        }

        for volume in &plan.volumes {
            needed.add_agent_pod(&volume.namespace);
            needed.add_agent_pod(SYSTEM_NAMESPACE);

            for kind in ["User", "Group"] {
                needed.add(&["impersonate"], &core(kind, "", ""), "");
            }
        }

        needed
    }

    fn add_agent_pod(&mut self, namespace: &str) {
        let pod = core("Pod", namespace, "");
        self.add(&["get", "create", "delete"], &pod, "");
        self.add(&["get", "create"], &pod, "exec");
        self.add(&["get"], &core("ServiceAccount", namespace, ""), "");
    }

    fn add(&mut self, verbs: &[&'static str], resource: &Resource, subresource: &'static str) {
        self.0.extend(verbs.iter().map(|verb| Permission {
            namespace: resource.id.namespace.clone(),
            group: resource.id.group.clone(),
            plural: resource.plural.clone(),
            subresource,
            verb,
        }));
    }

    /// Returns a message for each permission that the user lacks.
    pub(super) async fn missing(&self, cluster: &Cluster) -> Result<Vec<String>, Error> {
        let reviews = stream::iter(&self.0).map(|permission| permission.is_granted(cluster));
        let granted: Vec<bool> = reviews.buffered(CONCURRENT_REQUESTS).try_collect().await?;

        let missing = self.0.iter().zip(granted).filter(|(_, is_granted)| !is_granted);
        Ok(missing.map(|(permission, _)| format!("{} does not allow you to {permission}", cluster.name)).collect())
    }
}

impl Permission {
    async fn is_granted(&self, cluster: &Cluster) -> Result<bool, Error> {
        let review = json!({
            "apiVersion": "authorization.k8s.io/v1",
            "kind": "SelfSubjectAccessReview",
            "spec": { "resourceAttributes": {
                "namespace": self.namespace,
                "group": self.group,
                "resource": self.plural,
                "subresource": self.subresource,
                "verb": self.verb,
            } },
        });

        let review =
            cluster.send(Method::POST, "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await?;
        Ok(review["status"]["allowed"] == true)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} {}", self.verb, self.plural)?;

        for (prefix, part) in [(".", &*self.group), ("/", self.subresource), (" in the namespace ", &self.namespace)] {
            if !part.is_empty() {
                write!(formatter, "{prefix}{part}")?;
            }
        }

        Ok(())
    }
}
