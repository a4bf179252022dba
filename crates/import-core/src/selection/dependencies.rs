//! Finds what must move with some of the source's namespaces.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::read::{items, text};
use api::meta;
use api::selector::Labels;
use api_json::Value;
use api_views::PersistentVolumeClaim;
use ingress_core::{gateway, ingress};

use super::ingress_controllers::{needs_traefik, traefik};
use super::parts::{self, Release, role_of, subjects};
use crate::draft::Draft;
use crate::inventory::Inventory;
use crate::object::{ObjectId, built_in_id, built_in_kind, called_services, is_custom, template};

/// Returns the candidates that belong to the chosen namespaces, and everything that those refer to.
pub(super) fn of_namespaces(draft: &Draft<'_>, candidates: &BTreeMap<ObjectId, &Value>) -> BTreeSet<ObjectId> {
    let chosen = candidates.iter().filter(|(_, object)| belongs(draft, object));
    let mut pending: Vec<ObjectId> = chosen.clone().map(|(id, _)| id.clone()).collect();

    if chosen.into_iter().any(|(_, object)| needs_traefik(object) || ingress::class(object) == "traefik") {
        pending.extend(traefik_parts(draft.source));
    }

    let mut needed = BTreeSet::new();
    while let Some(id) = pending.pop() {
        if let Some(object) = candidates.get(&id)
            && needed.insert(id)
        {
            pending.extend(references(draft.source, object));
        }
    }
    needed
}

/// Whether an object is in one of the chosen namespaces, or is tied to one by its subjects, its Helm release or a
/// Service that it calls.
fn belongs(draft: &Draft<'_>, object: &Value) -> bool {
    let namespace = meta::namespace(object);

    match built_in_kind(object) {
        "Namespace" => draft.includes(meta::name(object)),
        _ if draft.includes(namespace) => true,
        // Operators often keep their leader election in another namespace.
        "ClusterRoleBinding" | "RoleBinding" if subjects(object).iter().any(|id| draft.includes(&id.namespace)) => true,
        _ if !namespace.is_empty() => false,
        _ => {
            Release::of(object).is_some_and(|release| draft.includes(release.namespace))
                || called_services(object).iter().any(|service| draft.includes(&service.namespace))
        }
    }
}

/// Returns the objects for a second Traefik, while the source's serves the other namespaces. One that has a claim or
/// Secrets moves only with its own namespace.
fn traefik_parts(source: &Inventory<'_>) -> BTreeSet<ObjectId> {
    let has_state = |workload: &Value| {
        let Some(pod) = template(workload).map(|template| template.spec()) else { return false };
        let has_volume = pod
            .volumes()
            .iter()
            .any(|volume| volume.persistent_volume_claim_opt().is_some() || volume.secret_opt().is_some());
        let mut variables = pod.containers().iter().flat_map(|container| container.env());

        has_volume
            || variables.any(|variable| variable.value_from().secret_key_ref_opt().is_some())
            || pod.containers().iter().any(|container| !container.env_from().is_empty())
    };

    let mut workloads = traefik(source);
    workloads.retain(|workload| !has_state(workload));
    parts::of(source, &workloads)
}

/// Returns the objects outside an object's namespace that it needs. Some may not exist.
fn references(source: &Inventory<'_>, object: &Value) -> Vec<ObjectId> {
    let global = |kind: &str, name: &str| built_in_id(kind, "", name);

    let mut references = vec![global("Namespace", meta::namespace(object))];
    references.extend(source.definition(object).map(ObjectId::of));
    if let Some(template) = template(object) {
        references.push(global("PriorityClass", template.spec().priority_class_name()));
        references.push(global("RuntimeClass", template.spec().runtime_class_name()));
    }

    match built_in_kind(object) {
        "PersistentVolumeClaim" => {
            let claim = PersistentVolumeClaim::of(object).spec();
            references.push(global("PersistentVolume", claim.volume_name()));
            references.push(global("StorageClass", claim.storage_class_name()));
        }
        "StatefulSet" => {
            let claims = items(object, "/spec/volumeClaimTemplates").iter();
            references.extend(claims.map(|claim| global("StorageClass", text(claim, "/spec/storageClassName"))));
        }
        "Ingress" => references.push(global("IngressClass", ingress::class(object))),
        "ClusterRoleBinding" | "RoleBinding" => references.push(role_of(object)),
        "ClusterRole" | "Role" => references.extend(of_role(source, object).into_iter().map(ObjectId::of)),
        _ if is_custom(object) && meta::kind(object) == "Gateway" => {
            let name = object["spec"]["gatewayClassName"].as_str().unwrap_or_default();
            references.push(ObjectId { group: gateway::GROUP.into(), ..global("GatewayClass", name) });
        }
        _ => {}
    }
    references
}

/// Returns the roles that a role aggregates, and the CRDs that its holder watches. A role that writes the status of a
/// cluster-scoped kind is that of its operator, which takes those objects along.
fn of_role<'a>(source: &Inventory<'a>, role: &Value) -> Vec<&'a Value> {
    let mut needed = Vec::new();

    for selector in items(role, "/aggregationRule/clusterRoleSelectors") {
        let Ok(selector) = Labels::from_object(selector) else { continue };
        let is_selected = |other: &&Value| selector.matches(&meta::labels(other).collect::<Vec<_>>());
        needed.extend(source.list("ClusterRole").into_iter().filter(is_selected));
    }

    for rule in items(role, "/rules") {
        let groups = items(rule, "/apiGroups").iter().filter_map(Value::as_str);
        for definition in groups.flat_map(|group| source.definitions_in(group)) {
            needed.push(definition);

            let status = Value::from(format!("{}/status", text(definition, "/spec/names/plural")));
            if text(definition, "/spec/scope") == "Cluster" && items(rule, "/resources").contains(&status) {
                needed.extend(
                    source.list_in_group(text(definition, "/spec/group"), text(definition, "/spec/names/kind")),
                );
            }
        }
    }
    needed
}
