//! Chooses the node that a volume moves to or is restored on.

use api::kinds::job::JOB;
use api::kinds::node::NODE;
use api::kinds::read::{is_true, items, text};
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::stateful_set::STATEFUL_SET;
use api::{condition, meta};
use api_json::Value;
use volume_plan::Placement;

use super::inventory::{Inventory, node_of};

impl Placement for Inventory<'_> {
    /// Returns `requested` if the volume's pods can run there, and otherwise the reason. Without a request, prefers the
    /// node of the pods' other volumes, then the same site, then the node with the fewest volumes.
    fn choose_node(&self, name: &str, requested: Option<&str>) -> Result<String, String> {
        let group = self.cluster.group(name);
        let current = self.volumes.get(name).map_or("", node_of);
        let pods: Vec<Value> = group.iter().flat_map(|name| self.pods(name)).collect();
        if let Some(pod) = pods.iter().find(|pod| self.is_pinned(pod)) {
            return Err(format!("the template of pod {} sets nodeName, so the pod cannot follow", meta::name(pod)));
        }

        let check = |node: &str| self.check_node(node, name, &pods).map_err(|why| format!("node {node} {why}"));
        if let Some(node) = requested {
            return check(node).map(|()| node.to_owned());
        }

        let site = self.cluster.nodes.iter().find(|node| node.name == current).map(|node| &node.site);
        let mut candidates: Vec<_> = self.cluster.nodes.iter().filter(|node| node.name != current).collect();
        candidates.sort_by_cached_key(|node| {
            let count = self.volumes.keys().filter(|name| self.destination(name) == node.name).count();
            (
                !group.iter().any(|name| self.destination(name) == node.name),
                Some(&node.site) != site,
                count,
                node.name.clone(),
            )
        });
        let mut first_reason = None;
        for node in candidates {
            match check(&node.name) {
                Ok(()) => return Ok(node.name.clone()),
                Err(why) => first_reason = first_reason.or(Some(why)),
            }
        }
        Err(first_reason.map_or("there is no other node".into(), |why| {
            format!("no other node can run its pods; for example, {why}")
        }))
    }
}

impl Inventory<'_> {
    /// Returns where a volume will be once its operation is over.
    fn destination(&self, name: &str) -> &str {
        self.cluster.records[name]
            .operation
            .as_ref()
            .map_or_else(|| self.volumes.get(name).map_or("", node_of), |operation| &operation.to)
    }

    fn is_pinned(&self, pod: &Value) -> bool {
        let Some(owner) = meta::controller_of(pod) else { return false };
        let kind = [&REPLICA_SET, &STATEFUL_SET, &JOB].into_iter().find(|kind| owner["kind"] == kind.kind);
        let owner = kind.and_then(|kind| self.get(kind, meta::namespace(pod), text(owner, "/name")));
        owner.is_some_and(|owner| !text(&owner, "/spec/template/spec/nodeName").is_empty())
    }

    /// Checks the constraints that do not depend on other pods. Free CPU and memory are left to the scheduler.
    fn check_node(&self, name: &str, volume: &str, pods: &[Value]) -> Result<(), String> {
        let member = self.cluster.nodes.iter().find(|node| node.name == name).ok_or("is not a member")?;
        let object = self.get(&NODE, "", name).ok_or("runs no pods")?;
        if member.down_for.is_some() || !condition::holds(&object, "Ready") {
            return Err("is not ready".into());
        }
        if member.is_leaving {
            return Err("is leaving".into());
        }
        if is_true(&object, "/spec/unschedulable") {
            return Err("is cordoned".into());
        }

        let class = self.volumes.get(volume).and_then(|volume| self.class(volume)).unwrap_or_default();
        let has = |one: &Value| {
            meta::label(&object, text(one, "/key"))
                .is_some_and(|label| items(one, "/values").iter().any(|value| value == label))
        };
        let topologies = items(&class, "/allowedTopologies");
        if !topologies.is_empty()
            && !topologies.iter().any(|topology| items(topology, "/matchLabelExpressions").iter().all(has))
        {
            return Err("is outside the allowedTopologies of the StorageClass".into());
        }

        let node = scheduler::Node::read(&object).map_err(|error| format!("is invalid: {error}"))?;
        let fits = |pod: &Value| {
            scheduler::Pod::read(pod).is_ok_and(|pod| pod.matches_node(&node) && pod.untolerated_taint(&node).is_none())
        };
        let unfit = pods.iter().find(|pod| !fits(pod));
        unfit.map_or(Ok(()), |pod| {
            Err(format!("does not match the node selector, affinity or tolerations of pod {}", meta::name(pod)))
        })
    }
}
