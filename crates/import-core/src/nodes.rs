//! Maps the source's nodes to the target's, and rewrites the pod templates that name them.

use std::collections::BTreeMap;

use api::{condition, meta, selector};
use api_json::Value;
use api_views::{Node, NodeSelector, NodeSelectorRequirement};

use crate::draft::Draft;
use crate::inventory::Inventory;
use crate::model::Severity;
use crate::object::{built_in_id, template_pointer};

/// The label by which pods and volumes usually name a node.
pub(crate) const HOSTNAME: &str = "kubernetes.io/hostname";

/// The labels that Mesh gives its voters when a workload requires them.
pub(crate) const ROLE_LABELS: [&str; 2] = ["node-role.kubernetes.io/control-plane", "node-role.kubernetes.io/master"];

/// The target node's name for each source node's name.
pub(crate) type NodeMap = BTreeMap<String, String>;

/// Maps each node to the user's choice, or else to its namesake, or else to the least used node.
pub(crate) fn assign(draft: &mut Draft<'_>) -> NodeMap {
    for (from, to) in &draft.options.nodes {
        for (cluster, side, name) in [(draft.source, "source", from), (draft.target, "target", to)] {
            let id = built_in_id("Node", "", name);
            if cluster.get(&id).is_none() {
                draft.findings.add(Severity::Blocker, id, format!("does not exist in the {side}; correct --node"));
            }
        }
    }

    let sources: Vec<&str> = draft.source.list("Node").into_iter().map(meta::name).collect();
    let targets = usable(draft.target);

    let mut nodes = draft.options.nodes.clone();
    for &name in sources.iter().filter(|name| targets.contains(name)) {
        nodes.entry(name.to_owned()).or_insert_with(|| name.to_owned());
    }

    for name in sources {
        let least_used = targets.iter().min_by_key(|target| nodes.values().filter(|used| used == *target).count());
        if let Some(&target) = least_used {
            nodes.entry(name.to_owned()).or_insert_with(|| target.to_owned());
        }
    }
    nodes
}

/// Returns the names of the nodes that accept any pod.
pub(crate) fn usable<'a>(cluster: &Inventory<'a>) -> Vec<&'a str> {
    let is_usable = |node: &&Value| {
        let spec = Node::of(node).spec();
        let is_tainted = spec.taints().iter().any(|taint| taint.effect() != "PreferNoSchedule");
        condition::holds(node, "Ready") && !spec.unschedulable() && !is_tainted
    };
    cluster.list("Node").into_iter().filter(is_usable).map(meta::name).collect()
}

/// Returns whether a node exists and is not Ready.
pub(crate) fn is_down(cluster: &Inventory<'_>, name: &str) -> bool {
    cluster.named("Node", "", name).is_some_and(|node| !condition::holds(node, "Ready"))
}

/// Returns a node's hostname label, which can differ from its name.
pub(crate) fn hostname(cluster: &Inventory<'_>, name: &str) -> String {
    cluster.named("Node", "", name).and_then(|node| meta::label(node, HOSTNAME)).unwrap_or(name).to_owned()
}

/// Rewrites every pod template. Old revisions change in the same way, so that they still match their workload.
pub(crate) fn rewrite(draft: &mut Draft<'_>, names: &NodeMap) {
    let hostnames: NodeMap =
        names.iter().map(|(from, to)| (hostname(draft.source, from), hostname(draft.target, to))).collect();

    for moved in draft.moves.values_mut() {
        let template = template_pointer(&moved.object).and_then(|pointer| moved.object.pointer_mut(pointer));
        let Some(spec) = template.and_then(|template| template.get_mut("spec")) else { continue };

        rename(spec.get_mut("nodeName"), names);
        rename(spec.get_mut("nodeSelector").and_then(|selector| selector.get_mut(HOSTNAME)), &hostnames);
        if let Some(affinity) = spec.pointer_mut("/affinity/nodeAffinity") {
            rename_in_requirements(affinity, HOSTNAME, &hostnames);
            rename_in_requirements(affinity, "metadata.name", names);
        }
    }
}

fn rename(value: Option<&mut Value>, names: &NodeMap) {
    if let Some(value) = value
        && let Some(name) = value.as_str().and_then(|name| names.get(name))
    {
        *value = name.as_str().into();
    }
}

/// Renames the values of all requirements with this key, in required and preferred terms.
fn rename_in_requirements(value: &mut Value, key: &str, names: &NodeMap) {
    if value["key"] == key {
        for name in value.get_mut("values").and_then(Value::as_array_mut).into_iter().flatten() {
            rename(Some(name), names);
        }
        return;
    }

    match value {
        Value::Array(items) => items.iter_mut().for_each(|item| rename_in_requirements(item, key, names)),
        Value::Object(fields) => fields.values_mut().for_each(|field| rename_in_requirements(field, key, names)),
        _ => {}
    }
}

/// Returns whether a node may satisfy a selector. A numeric comparison is assumed to hold.
pub(crate) fn matches(node_selector: &NodeSelector, node: &Value) -> bool {
    let holds = |requirement: &NodeSelectorRequirement, value: Option<&str>| {
        selector::from_expression(requirement.as_value()).ok().is_none_or(|parsed| parsed.holds(value))
    };

    node_selector.node_selector_terms().iter().any(|term| {
        term.match_fields().iter().all(|field| holds(field, Some(meta::name(node))))
            && term.match_expressions().iter().all(|label| holds(label, meta::label(node, label.key())))
    })
}
