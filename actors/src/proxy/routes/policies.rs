//! Publishes the cluster-wide network policies. There are few, so any change rereads all of them.

use std::collections::{BTreeMap, BTreeSet};

use api::key::Parts;
use api::kinds::node::NODE;
use api::meta;
use api_json::Value;
use api_views::Node;
use apiserver::object;
use net_pod::dataplane::ObjectKind;
use net_pod::dataplane::wire::ObjectRef;
use network_policy::cluster;
use store::{Event, View};

/// The currently published policies.
#[derive(Debug, Default)]
pub(super) struct Policies {
    published: BTreeSet<ObjectRef>,
    /// Whether any policy selects nodes by label.
    selects_nodes: bool,
}

/// The result of reading all policies.
pub(super) struct PolicyUpdate {
    /// Each policy as JSON.
    pub(super) current: BTreeMap<ObjectRef, Vec<u8>>,
    pub(super) removed: BTreeSet<ObjectRef>,
}

impl Policies {
    /// Returns whether an event may change the published policies.
    pub(super) fn is_affected_by(&self, parts: &Parts<'_>, event: &Event) -> bool {
        let is_node = self.selects_nodes && parts.group.is_empty() && parts.plural == NODE.plural();
        parts.group == cluster::GROUP || (is_node && changes_labels_or_addresses(event))
    }

    pub(super) fn read(&mut self, view: &View) -> PolicyUpdate {
        let prefix = format!("{}/", cluster::GROUP);
        let records = view.range(&prefix, None);
        let mut policies: Vec<Value> =
            records.filter_map(|record| cluster::for_nodes(&object::decode(record))).collect();

        self.selects_nodes = policies.iter().any(cluster::names_nodes);
        if self.selects_nodes {
            let prefix = object::prefix(&NODE, "");
            let nodes: Vec<Value> = view.range(&prefix, None).map(|record| object::decode(record)).collect();
            for policy in &mut policies {
                cluster::resolve_nodes(policy, &nodes);
            }
        }

        let mut current = BTreeMap::new();
        for policy in policies {
            let name = format!("{} {}", meta::kind(&policy), meta::name(&policy));
            let object = ObjectRef { kind: ObjectKind::ClusterPolicy, namespace: String::new(), name };
            current.insert(object, policy.to_string().into_bytes());
        }

        let before = std::mem::replace(&mut self.published, current.keys().cloned().collect());
        PolicyUpdate { current, removed: &before - &self.published }
    }
}

/// Returns whether an event changes the parts of a Node that policies depend on.
fn changes_labels_or_addresses(event: &Event) -> bool {
    let (Some(old), Some(new)) = (&event.old, &event.new) else { return true };
    let old = Node::from(object::decode(old));
    let new = Node::from(object::decode(new));

    old.metadata().labels() != new.metadata().labels() || old.status().addresses() != new.status().addresses()
}
