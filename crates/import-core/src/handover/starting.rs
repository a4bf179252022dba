//! Finds the running pods that would not start in the other cluster, by running the scheduler on their replacements.

use std::collections::BTreeSet;
use std::sync::Arc;

use api::kinds::read::items;
use api::{condition, meta};
use api_json::{Value, json};
use api_views::Pod;
use scheduler::{ClusterSnapshot, PreemptionStatus};

use super::{Handover, Side, mounts};
use crate::nodes::{self, HOSTNAME, ROLE_LABELS};
use crate::object::{ObjectId, built_in_id, built_in_kind, merge, remove, template};
use crate::risk::Assessment;
use crate::volumes::{bound_volume, pinned_node};

/// A pod that must find a node.
struct Replacement<'a> {
    workload: &'a Value,
    pod: scheduler::Pod,
    /// The number of nodes that its selectors, tolerations and volumes allow.
    choices: usize,
}

/// Reports the stopped pods whose replacements would lack a required object or a node, and lists their mounts for
/// testing.
pub(super) fn check(handover: &Handover<'_>, assessment: &mut Assessment) {
    let to = handover.to;
    let snapshot = snapshot(handover);
    let mut stopping = handover.stopping_pods();
    let mut replacements = Vec::new();

    for id in &handover.stops {
        let mut running = stopping.remove(id).unwrap_or_default();
        running.retain(|pod| pod["status"]["phase"] == "Running" && !meta::is_being_deleted(pod));

        let Some(workload) = to.objects.get(id) else {
            // A CronJob prunes its own Jobs.
            if let Some(pod) = running.first().filter(|_| id.kind != "Job") {
                assessment.add(id, pod, format!("{id} no longer exists in {}; create it there again", to.name));
            }
            continue;
        };

        // A rollout has extra pods, and a rollback restores the earlier number.
        if let Some(replicas) = workload["spec"]["replicas"].as_i64() {
            running.truncate(usize::try_from(replicas).unwrap_or(0));
        }

        // A CronJob needs its volumes at its next run.
        let originals = if running.is_empty() { vec![None] } else { running.into_iter().map(Some).collect() };
        for original in originals {
            let Some(object) = new_pod(workload, original) else { continue };
            let Some(pod) = schedulable(to, &object) else { continue };
            let nodes = allowed_nodes(&pod, &snapshot);
            mounts::add_tests(to, workload, Pod::of(&object).spec(), &nodes, assessment);
            if original.is_none() {
                continue;
            }

            check_required_objects(to, workload, &object, assessment);

            // A DaemonSet has as many pods as the cluster has nodes for it, so only having none is a problem.
            if built_in_kind(workload) != "DaemonSet" || nodes.is_empty() {
                replacements.push(Replacement { workload, pod, choices: nodes.len() });
            }
        }
    }

    mounts::add_unused_claims(handover, assessment);
    schedule(to, snapshot, replacements, assessment);
}

/// Returns the Ready nodes of the cluster that takes over, with the pods that they already run.
fn snapshot(handover: &Handover<'_>) -> ClusterSnapshot {
    let cluster = handover.to.objects;
    let mut snapshot = ClusterSnapshot::default();

    let ready = cluster.list("Node").into_iter().filter(|node| condition::holds(node, "Ready"));
    for node in ready.flat_map(scheduler::Node::read) {
        snapshot.set_node(node);
    }
    for pod in handover.other_pods(handover.to).into_iter().flat_map(scheduler::Pod::read) {
        snapshot.set_pod(pod);
    }
    for namespace in cluster.list("Namespace") {
        let labels = meta::labels(namespace).map(|(key, value)| (key.to_owned(), value.to_owned()));
        snapshot.set_namespace(meta::name(namespace), labels.collect());
    }

    snapshot
}

/// Returns the pod that a workload's controller creates in place of `original`.
fn new_pod(workload: &Value, original: Option<&Value>) -> Option<Value> {
    let name = meta::name(original.unwrap_or(workload));
    let mut pod = template(workload)?.as_value().clone();
    merge(&mut pod, json!({ "metadata": { "namespace": meta::namespace(workload), "name": name, "uid": name } }));

    let mut volumes = items(&pod, "/spec/volumes").to_vec();
    for claim in items(workload, "/spec/volumeClaimTemplates").iter().map(meta::name) {
        volumes.retain(|volume| volume["name"] != claim);
        volumes.push(json!({ "name": claim, "persistentVolumeClaim": { "claimName": format!("{claim}-{name}") } }));
    }
    pod["spec"]["volumes"] = volumes.into();

    // Only a pod gets requests from its limits, and host ports from `hostNetwork`.
    (api::kinds::pod::POD.hooks().default)(&mut pod);
    Some(pod)
}

/// Converts a pod for the scheduler. Its claims may not be bound yet, so their nodes become node selectors.
fn schedulable(cluster: Side<'_>, object: &Value) -> Option<scheduler::Pod> {
    let mut object = object.clone();
    ignore_role_labels(&mut object);
    let mut pod = scheduler::Pod::read(&object).ok()?;

    let named_node = std::mem::take(&mut pod.node);
    let claims = std::mem::take(&mut pod.claims);
    let volumes = claims.iter().filter_map(|(claim, _)| bound_volume(cluster.objects, &pod.namespace, claim));
    let holders = volumes.filter_map(|volume| pinned_node(cluster.objects, volume));

    for node in holders.chain([named_node.as_str()]).filter(|node| !node.is_empty()) {
        pod.node_selector.push((HOSTNAME.to_owned(), nodes::hostname(cluster.objects, node)));
    }
    Some(pod)
}

/// Mesh labels its voters only once a workload requires that.
fn ignore_role_labels(pod: &mut Value) {
    remove(pod, "/spec/nodeSelector", &ROLE_LABELS);

    let terms = "/spec/affinity/nodeAffinity/requiredDuringSchedulingIgnoredDuringExecution/nodeSelectorTerms";
    for term in pod.pointer_mut(terms).and_then(Value::as_array_mut).into_iter().flatten() {
        for requirement in term.get_mut("matchExpressions").and_then(Value::as_array_mut).into_iter().flatten() {
            if ROLE_LABELS.iter().any(|label| requirement["key"] == *label) {
                *requirement = json!({ "key": HOSTNAME, "operator": "Exists" });
            }
        }
    }
}

fn allowed_nodes(pod: &scheduler::Pod, snapshot: &ClusterSnapshot) -> BTreeSet<String> {
    let nodes = snapshot.nodes().map(|(_, node)| node);
    let allowed = nodes.filter(|node| pod.matches_node(node) && pod.untolerated_taint(node).is_none());
    allowed.map(|node| node.name.clone()).collect()
}

/// Places the replacements one after another, and reports the workloads of those that fit no node.
fn schedule(
    cluster: Side<'_>,
    mut snapshot: ClusterSnapshot,
    mut replacements: Vec<Replacement<'_>>,
    assessment: &mut Assessment,
) {
    // A pod with an affinity needs the others in place.
    replacements.sort_by_key(|replacement| (!replacement.pod.pod_affinity.is_empty(), replacement.choices));

    for Replacement { workload, pod, .. } in replacements {
        match scheduler::place(&pod, &snapshot) {
            Ok(placement) => snapshot.assume(Arc::new(pod), &placement.node),
            Err(mut reason) => {
                // This leaves preemption out of the text.
                reason.preemption = PreemptionStatus::Done;
                let message = format!(
                    "a pod fits no Ready node in {} ({reason}); check the nodes' labels, taints and capacity, and \
                     which node has its volumes",
                    cluster.name
                );
                assessment.add(ObjectId::of(workload), workload, message);
            }
        }
    }
}

/// A running pod does not notice that one of these was deleted, but a new pod cannot start without it.
fn check_required_objects(cluster: Side<'_>, workload: &Value, pod: &Value, assessment: &mut Assessment) {
    for id in required_objects(pod) {
        // A namespace's controllers create these.
        let is_automatic =
            [("ServiceAccount", "default"), ("ConfigMap", "kube-root-ca.crt")].contains(&(&id.kind, &id.name));

        if !is_automatic && cluster.objects.get(&id).is_none_or(meta::is_being_deleted) {
            assessment.add(&id, workload, format!("needs {id}, which {} would not have; create it", cluster.name));
        }
    }
}

/// Returns the ServiceAccount, claims, ConfigMaps and Secrets without which a pod cannot start.
fn required_objects(pod: &Value) -> Vec<ObjectId> {
    let spec = Pod::of(pod).spec();
    let mut required = Vec::new();
    let mut add = |kind: &str, name: &str, is_optional: bool| {
        if !name.is_empty() && !is_optional {
            required.push(built_in_id(kind, meta::namespace(pod), name));
        }
    };

    add("ServiceAccount", spec.service_account_name(), false);
    for volume in spec.volumes() {
        add("PersistentVolumeClaim", volume.persistent_volume_claim().claim_name(), false);
        add("ConfigMap", volume.config_map().name(), volume.config_map().optional());
        add("Secret", volume.secret().secret_name(), volume.secret().optional());

        for source in volume.projected().sources() {
            add("ConfigMap", source.config_map().name(), source.config_map().optional());
            add("Secret", source.secret().name(), source.secret().optional());
        }
    }

    for container in spec.containers().iter().chain(spec.init_containers()) {
        for source in container.env_from() {
            add("ConfigMap", source.config_map_ref().name(), source.config_map_ref().optional());
            add("Secret", source.secret_ref().name(), source.secret_ref().optional());
        }
        for source in container.env().iter().map(|variable| variable.value_from()) {
            add("ConfigMap", source.config_map_key_ref().name(), source.config_map_key_ref().optional());
            add("Secret", source.secret_key_ref().name(), source.secret_key_ref().optional());
        }
    }

    required
}
