//! Finds the objects that belong to a set of workloads, by following references. Names are not evidence:
//! `traefik-forward-auth` is no part of Traefik.

use std::collections::BTreeSet;

use api::kinds::read::{items, text};
use api::meta;
use api_json::Value;

use crate::inventory::Inventory;
use crate::object::{ObjectId, built_in_id, called_services, is_custom, selects, template};

/// A Helm release.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Release<'a> {
    pub(super) namespace: &'a str,
    name: &'a str,
}

impl<'a> Release<'a> {
    /// Returns whether an object is the Secret in which Helm stores a revision.
    pub(crate) fn is_record(object: &Value) -> bool {
        object["type"] == "helm.sh/release.v1"
    }

    /// Returns the release that installed an object, or that the object records.
    pub(crate) fn of(object: &'a Value) -> Option<Self> {
        if Self::is_record(object) {
            return Some(Self { namespace: meta::namespace(object), name: meta::label(object, "name")? });
        }

        Some(Self {
            namespace: meta::annotation(object, "meta.helm.sh/release-namespace")?,
            name: meta::annotation(object, "meta.helm.sh/release-name")?,
        })
    }
}

/// Returns the workloads, and the objects that exist only for them.
pub(super) fn of(source: &Inventory<'_>, workloads: &[&Value]) -> BTreeSet<ObjectId> {
    let mut parts: BTreeSet<ObjectId> = workloads.iter().copied().map(ObjectId::of).collect();
    let mut others = source.workloads.clone();
    others.retain(|workload| !parts.contains(&ObjectId::of(workload)));

    let shared: BTreeSet<ObjectId> = others.iter().copied().flat_map(references).collect();
    parts.extend(workloads.iter().copied().flat_map(references).filter(|id| !shared.contains(id)));

    for service in source.list("Service") {
        if workloads.iter().any(|workload| selects(service, workload)) {
            parts.insert(ObjectId::of(service));
        }
    }
    add_rbac(source, &mut parts);

    // A chart that also installs other workloads is an application.
    let mut releases: BTreeSet<Release<'_>> = workloads.iter().copied().filter_map(Release::of).collect();
    for release in others.iter().copied().filter_map(Release::of) {
        releases.remove(&release);
    }

    for (id, object) in source.iter() {
        // Applications can use what a chart defines for them, such as a Middleware or a StorageClass.
        let is_for_applications =
            is_custom(object) || ["CustomResourceDefinition", "Namespace", "StorageClass"].contains(&id.kind.as_str());
        let is_in_release = Release::of(object).is_some_and(|release| releases.contains(&release));

        if !is_for_applications && (is_in_release || called_services(object).iter().any(|id| parts.contains(id))) {
            parts.insert(id.clone());
        }
    }
    parts
}

/// Adds the bindings that name only these ServiceAccounts, and the roles that no other binding names.
fn add_rbac(source: &Inventory<'_>, parts: &mut BTreeSet<ObjectId>) {
    let mut own_roles = BTreeSet::new();
    let mut other_roles = BTreeSet::new();

    for binding in bindings(source) {
        let subjects = subjects(binding);
        if !subjects.is_empty() && subjects.iter().all(|subject| parts.contains(subject)) {
            parts.insert(ObjectId::of(binding));
            own_roles.insert(role_of(binding));
        } else {
            other_roles.insert(role_of(binding));
        }
    }

    parts.extend(own_roles.difference(&other_roles).cloned());
}

/// Returns the ServiceAccount and the ConfigMaps that a workload needs. An optional one, such as `coredns-custom`, is
/// the user's.
fn references(workload: &Value) -> Vec<ObjectId> {
    let mut references = Vec::from_iter(account_of(workload));
    for volume in template(workload).into_iter().flat_map(|template| template.spec().volumes()) {
        if let Some(config_map) = volume.config_map_opt().filter(|config_map| !config_map.optional()) {
            references.push(built_in_id("ConfigMap", meta::namespace(workload), config_map.name()));
        }
    }
    references
}

/// Returns a workload's ServiceAccount, unless it is the namespace's default.
pub(crate) fn account_of(workload: &Value) -> Option<ObjectId> {
    match template(workload)?.spec().service_account_name() {
        "" | "default" => None,
        name => Some(built_in_id("ServiceAccount", meta::namespace(workload), name)),
    }
}

pub(crate) fn bindings<'a>(source: &Inventory<'a>) -> Vec<&'a Value> {
    [source.list("ClusterRoleBinding"), source.list("RoleBinding")].concat()
}

pub(crate) fn subjects(binding: &Value) -> Vec<ObjectId> {
    let id = |subject: &Value| {
        let namespace = subject["namespace"].as_str().unwrap_or(meta::namespace(binding));
        built_in_id(text(subject, "/kind"), namespace, text(subject, "/name"))
    };
    items(binding, "/subjects").iter().map(id).collect()
}

pub(crate) fn role_of(binding: &Value) -> ObjectId {
    let kind = text(binding, "/roleRef/kind");
    let namespace = if kind == "Role" { meta::namespace(binding) } else { "" };
    built_in_id(kind, namespace, text(binding, "/roleRef/name"))
}
