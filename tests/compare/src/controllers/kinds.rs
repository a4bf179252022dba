//! The kinds that scenarios can use and that are compared.

use anyhow::{Context, Result};

use crate::api::session::api_path;

#[derive(Debug)]
pub(super) struct Kind {
    pub(super) api_version: &'static str,
    pub(super) name: &'static str,
    plural: &'static str,
    is_namespaced: bool,
}

const fn namespaced(api_version: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { api_version, name, plural, is_namespaced: true }
}

const fn cluster_scoped(api_version: &'static str, name: &'static str, plural: &'static str) -> Kind {
    Kind { api_version, name, plural, is_namespaced: false }
}

/// In the order in which backup tools restore them: an object comes before those that use or own it.
pub(super) const KINDS: &[Kind] = &[
    cluster_scoped("v1", "Namespace", "namespaces"),
    cluster_scoped("v1", "Node", "nodes"),
    cluster_scoped("storage.k8s.io/v1", "StorageClass", "storageclasses"),
    cluster_scoped("v1", "PersistentVolume", "persistentvolumes"),
    namespaced("v1", "PersistentVolumeClaim", "persistentvolumeclaims"),
    cluster_scoped("rbac.authorization.k8s.io/v1", "ClusterRole", "clusterroles"),
    namespaced("v1", "ServiceAccount", "serviceaccounts"),
    namespaced("v1", "Secret", "secrets"),
    namespaced("v1", "ConfigMap", "configmaps"),
    namespaced("v1", "Pod", "pods"),
    namespaced("apps/v1", "ReplicaSet", "replicasets"),
    namespaced("v1", "Endpoints", "endpoints"),
    namespaced("v1", "Service", "services"),
    namespaced("apps/v1", "ControllerRevision", "controllerrevisions"),
    namespaced("apps/v1", "DaemonSet", "daemonsets"),
    namespaced("apps/v1", "Deployment", "deployments"),
    namespaced("discovery.k8s.io/v1", "EndpointSlice", "endpointslices"),
    cluster_scoped("networking.k8s.io/v1", "IPAddress", "ipaddresses"),
    namespaced("batch/v1", "Job", "jobs"),
    namespaced("policy/v1", "PodDisruptionBudget", "poddisruptionbudgets"),
    namespaced("v1", "ReplicationController", "replicationcontrollers"),
    namespaced("v1", "ResourceQuota", "resourcequotas"),
    namespaced("apps/v1", "StatefulSet", "statefulsets"),
    namespaced("example.com/v1", "Widget", "widgets"),
];

impl Kind {
    pub(super) fn named(name: &str) -> Result<&'static Self> {
        KINDS.iter().find(|kind| kind.name == name).with_context(|| format!("the kind {name:?} is not compared"))
    }

    /// Returns the path of the collection. An empty `namespace` stands for all.
    pub(super) fn collection(&self, namespace: &str) -> String {
        let api = api_path(self.api_version);
        if self.is_namespaced && !namespace.is_empty() {
            format!("{api}/namespaces/{namespace}/{}", self.plural)
        } else {
            format!("{api}/{}", self.plural)
        }
    }
}
