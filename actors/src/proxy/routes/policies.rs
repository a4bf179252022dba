//! Publishes the cluster-wide network policies. There are few, so any change rereads all of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use api::key::Parts;
use api::kinds::node::NODE;
use api::meta;
use api_json::Value;
use apiserver::object;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use network_policy::cluster;
use store::{Event, Record, View};

/// The currently published policies.
#[derive(Debug, Default)]
pub(super) struct Policies {
    published: BTreeSet<ObjectRef>,
    /// Whether any policy selects nodes by label.
    selects_nodes: bool,
}

impl Policies {
    /// Returns whether an event may change the published policies.
    pub(super) fn is_affected_by(&self, parts: &Parts<'_>, event: &Event) -> bool {
        let is_node = self.selects_nodes && parts.group.is_empty() && parts.plural == NODE.plural;
        parts.group == cluster::GROUP || (is_node && policy_inputs(&event.old) != policy_inputs(&event.new))
    }

    /// Reads all policies, and also returns the previously published set.
    pub(super) fn read(&mut self, view: &View) -> (BTreeMap<ObjectRef, Vec<u8>>, BTreeSet<ObjectRef>) {
        let prefix = format!("{}/", cluster::GROUP);
        let records = view.range(&prefix, None);
        let mut policies: Vec<Value> =
            records.filter_map(|record| cluster::for_nodes(&object::decode(record))).collect();
        self.selects_nodes = policies.iter().any(cluster::names_nodes);
        if self.selects_nodes {
            let prefix = object::prefix(&NODE, "");
            let nodes: Vec<Value> = view.range(&prefix, None).map(|record| object::decode(record)).collect();
            policies.iter_mut().for_each(|policy| cluster::resolve_nodes(policy, &nodes));
        }
        let now = policies.into_iter().map(|policy| {
            let name = format!("{} {}", meta::kind(&policy), meta::name(&policy));
            let object = ObjectRef { kind: ObjectKind::ClusterPolicy, namespace: String::new(), name };
            (object, policy.to_string().into_bytes())
        });
        let now: BTreeMap<_, _> = now.collect();
        let before = std::mem::replace(&mut self.published, now.keys().cloned().collect());
        (now, before)
    }
}

/// Returns the parts of a Node that policies depend on.
fn policy_inputs(record: &Option<Arc<Record>>) -> Option<(Value, Value)> {
    let node = record.as_ref().map(|record| object::decode(record))?;
    Some((node["metadata"]["labels"].clone(), node["status"]["addresses"].clone()))
}
