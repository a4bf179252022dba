//! Finds the references between the objects that move and those that stay.

use std::collections::{BTreeMap, BTreeSet};

use api::kinds::read::{entries, items, text};
use api::meta;
use api_json::Value;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::Handover;
use crate::object::{ObjectId, built_in_kind, group, is_custom, selects, template};
use crate::operators::Operators;
use crate::risk::Assessment;
use crate::selection::Release;
use crate::webhooks::{self, Webhook};
use crate::workloads::is_record;

/// The Services that every cluster provides in its own way.
const BUILT_IN_HOSTS: [&str; 2] = ["kubernetes.default", "kube-dns.kube-system"];

/// The starts of the API groups that Mesh serves without their usual controller.
const SERVED_GROUPS: [&str; 2] = [ingress_core::gateway::GROUP, "traefik."];

pub(super) fn check(handover: &Handover<'_>, assessment: &mut Assessment) {
    check_host_names(handover, assessment);
    check_object_references(handover, assessment);
}

/// Reports the objects that name a Service which would run only in the other cluster, where DNS cannot find it.
fn check_host_names(handover: &Handover<'_>, assessment: &mut Assessment) {
    let stopping: Vec<&Value> = handover.stopping_pods().into_values().flatten().collect();
    let destination_pods = handover.to.active_pods();

    let mut leaving = BTreeMap::new();
    let mut staying = BTreeMap::new();
    for service in handover.from.objects.list("Service") {
        let id = ObjectId::of(service);
        let host = format!("{}.{}", id.name, id.namespace);
        let is_served =
            |copy: &Value| copy["spec"]["selector"].is_null() || destination_pods.iter().any(|pod| selects(copy, pod));

        if stopping.iter().any(|pod| selects(service, pod)) {
            leaving.insert(host.clone(), id.clone());
        }
        if !handover.moves.contains(&id) && !handover.to.objects.get(&id).is_some_and(is_served) {
            staying.insert(host, id);
        }
    }
    staying.retain(|host, _| !BUILT_IN_HOSTS.contains(&host.as_str()));

    let in_use: BTreeSet<&str> = handover.other_pods(handover.from).into_iter().map(meta::namespace).collect();
    for (id, object) in handover.from.objects.iter() {
        let (unreachable, place) = if handover.moves.contains(id) {
            (&staying, handover.from.name)
        } else if !handover.includes(&id.namespace) && in_use.contains(id.namespace.as_str()) {
            (&leaving, handover.to.name)
        } else {
            continue;
        };

        for text in configuration(object) {
            for service in service_hosts(&text).filter_map(|host| unreachable.get(host)) {
                let message = format!("uses {service}, which would run only in {place}; move both namespaces together");
                assessment.add(service, object, message);
            }
        }
    }
}

/// Returns the texts with which an object can tell an application where to connect.
fn configuration(object: &Value) -> Vec<String> {
    let settings = match built_in_kind(object) {
        "Secret" if !Release::is_record(object) => {
            let values = entries(object, "/data").filter_map(|(_, value)| STANDARD.decode(value.as_str()?).ok());
            return values.map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).collect();
        }
        "ConfigMap" => &object["data"],
        "Ingress" => &object["metadata"]["annotations"],
        "Pod" if meta::controller_of(object).is_some() => return Vec::new(),
        "" | "Service" => &object["spec"],
        _ if template(object).is_some() && !is_record(object) => &object["spec"],
        _ => return Vec::new(),
    };

    descendants(settings).filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Returns `SERVICE.NAMESPACE` for each word that could be the DNS name of a Service or of one of its pods.
fn service_hosts(text: &str) -> impl Iterator<Item = &str> {
    let words = text.split(|character: char| !character.is_ascii_alphanumeric() && !['-', '.'].contains(&character));
    words.map(|word| {
        let host = word.split_once(".svc.").map_or(word.trim_end_matches(".svc"), |(host, _domain)| host);
        host.rmatch_indices('.').nth(1).map_or(host, |(dot, _)| &host[dot + 1..])
    })
}

/// Returns a value and everything inside it.
fn descendants(root: &Value) -> impl Iterator<Item = &Value> {
    let mut pending = vec![root];
    std::iter::from_fn(move || {
        let value = pending.pop()?;
        match value {
            Value::Array(items) => pending.extend(items.iter()),
            Value::Object(fields) => pending.extend(fields.values()),
            _ => {}
        }
        Some(value)
    })
}

/// Reports the Gateways, issuers, Middlewares and similar objects that stay outside the chosen namespaces.
fn check_object_references(handover: &Handover<'_>, assessment: &mut Assessment) {
    let is_missing = |id: &&ObjectId| !handover.includes(&id.namespace) && handover.to.objects.get(id).is_none();
    let missing: Vec<&ObjectId> = handover.from.objects.iter().map(|(id, _)| id).filter(is_missing).collect();

    for object in handover.moves.iter().filter_map(|id| handover.from.objects.get(id)) {
        let mut needed: Vec<&ObjectId> = Vec::new();
        if is_custom(object) {
            for reference in descendants(&object["spec"]).filter(|value| value["name"].is_string()) {
                needed.extend(missing.iter().copied().find(|id| is_named_by_field(id, reference)));
            }
        } else if built_in_kind(object) == "Ingress" {
            for entry in meta::annotations(object).flat_map(|(_, value)| value.split(',')) {
                needed.extend(missing.iter().copied().find(|id| is_named_by_annotation(id, entry.trim())));
            }
        }

        for id in needed {
            let message = format!("refers to {id}, which {} would not have; move that too", handover.to.name);
            assessment.add(id, object, message);
        }
    }
}

/// By convention, a reference to another namespace has `namespace`, and one to a cluster-scoped object has `kind`.
fn is_named_by_field(id: &ObjectId, reference: &Value) -> bool {
    if reference["name"] != id.name.as_str() || reference["namespace"].as_str().unwrap_or_default() != id.namespace {
        return false;
    }

    match reference["kind"].as_str() {
        Some(kind) => kind == id.kind,
        None => ["ConfigMap", "Gateway", "Middleware", "Secret", "Service", "TLSOption"].contains(&id.kind.as_str()),
    }
}

/// Recognizes the notations of Traefik and ingress-nginx.
fn is_named_by_annotation(id: &ObjectId, entry: &str) -> bool {
    match entry.strip_suffix("@kubernetescrd") {
        Some(name) => id.group.starts_with("traefik.") && name == format!("{}-{}", id.namespace, id.name),
        None => id.kind == "Secret" && entry.split_once('/') == Some((&id.namespace, &id.name)),
    }
}

/// An operator that stays would start its workloads again in the source, and nothing would manage them in Mesh.
pub(super) fn check_operators(handover: &Handover<'_>, assessment: &mut Assessment) {
    let before = Operators::of(handover.from.objects);
    let after = Operators::of(handover.to.objects);

    for object in handover.moves.iter().filter_map(|id| handover.from.objects.get(id)) {
        let Some(definition) = handover.from.objects.definition(object) else { continue };
        if SERVED_GROUPS.iter().any(|served| group(object).starts_with(served)) {
            continue;
        }

        let plural = text(definition, "/spec/names/plural");
        if let Some(operator) = before.manager(group(object), plural)
            && after.manager(group(object), plural).is_none()
        {
            let message = format!("the operator {operator} does not move; import its namespace too");
            assessment.add(operator, object, message);
        }
    }
}

/// A webhook that fails closed rejects pods in a cluster in which its server does not run.
pub(super) fn check_webhooks(handover: &Handover<'_>, assessment: &mut Assessment) {
    let cluster = handover.from.objects;
    let stopping: Vec<&Value> = handover.stopping_pods().into_values().flatten().collect();
    let mut staying = handover.other_pods(handover.from);
    staying.retain(|pod| !handover.includes(meta::namespace(pod)));

    for configuration in handover.moves.iter().filter_map(|id| cluster.get(id)) {
        for webhook in items(configuration, "/webhooks").iter().map(Webhook).filter(Webhook::fails_closed) {
            let Some(id) = webhook.service() else { continue };
            let Some(service) = cluster.get(&id).filter(|service| handover.is_moving(service)) else { continue };
            let admits = |pod: &&Value| webhook.admits_pods_of(pod, cluster);

            let message = if !webhooks::has_server(service, cluster) && stopping.iter().any(admits) {
                format!("would reject new pods in both clusters, because {id} has no ready pod; start its server")
            } else if stopping.iter().any(|pod| selects(service, pod)) && staying.iter().any(admits) {
                format!("would reject the new pods of the source's other namespaces once {id} stops; move them too")
            } else {
                continue;
            };
            assessment.add(ObjectId::of(configuration), configuration, message);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_short_text_yields_at_most_two_labels() {
        const PIECES: [&str; 6] = ["a", ".", ".svc", "é", ":", ""];

        for number in 0..PIECES.len().pow(6) {
            let text: String = (0..6).map(|digit| PIECES[number / PIECES.len().pow(digit) % PIECES.len()]).collect();
            assert!(service_hosts(&text).all(|host| host.matches('.').count() < 2), "{text}");
        }
    }
}
