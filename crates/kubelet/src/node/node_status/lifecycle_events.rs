//! Decides on the Events for a node's start, reboot and cordon. Alerts match upstream's reasons and messages.

use api_views::Node;

/// An Event about this node.
pub(super) struct NodeEvent {
    pub(super) severity: &'static str,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

/// Returns the Event for the kubelet's start, or for a Node that was deleted, cordoned or uncordoned. `previous` is the
/// Node as this process last observed it.
pub(super) fn on_observed(previous: Option<&Node>, node: &Node) -> Option<NodeEvent> {
    let Some(previous) = previous else {
        return Some(NodeEvent { severity: "Normal", reason: "Starting", message: "Starting kubelet.".to_owned() });
    };
    if previous.metadata().uid() != node.metadata().uid() && node.spec().unschedulable() {
        let name = node.metadata().name();
        let message = format!(
            "Node {name} was deleted while its machine was still a member, and has returned cordoned. Run `mesh leave` \
             on the machine to remove it, or `kubectl uncordon {name}` to keep it."
        );
        return Some(NodeEvent { severity: "Warning", reason: "NodeStillMember", message });
    }
    if previous.spec().unschedulable() == node.spec().unschedulable() {
        return None;
    }

    let reason = if node.spec().unschedulable() { "NodeNotSchedulable" } else { "NodeSchedulable" };
    let message = format!("Node {} status is now: {reason}", node.metadata().name());
    Some(NodeEvent { severity: "Normal", reason, message })
}

/// Reports a reboot once, when the new boot ID replaces the stored one.
pub(super) fn on_status_written(old: &Node, new: &Node) -> Option<NodeEvent> {
    let old_id = old.status().node_info().boot_id();
    let new_id = new.status().node_info().boot_id();
    if old_id.is_empty() || old_id == new_id {
        return None;
    }

    let message = format!("Node {} has been rebooted, boot id: {new_id}", new.metadata().name());
    Some(NodeEvent { severity: "Warning", reason: "Rebooted", message })
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn reports_start_and_cordon() {
        let node = |is_cordoned: bool| Node::from(json!({ "spec": { "unschedulable": is_cordoned } }));
        let cases = [
            (None, false, Some("Starting")),
            (Some(false), true, Some("NodeNotSchedulable")),
            (Some(true), true, None),
            (Some(true), false, Some("NodeSchedulable")),
        ];

        for (before, after, expected) in cases {
            assert_eq!(on_observed(before.map(node).as_ref(), &node(after)).map(|event| event.reason), expected);
        }
    }

    #[test]
    fn reports_the_return_of_a_deleted_node() {
        let node = |uid: &str| Node::from(json!({ "metadata": { "uid": uid }, "spec": { "unschedulable": true } }));
        assert_eq!(on_observed(Some(&node("1")), &node("2")).map(|event| event.reason), Some("NodeStillMember"));
    }

    #[test]
    fn reports_only_a_changed_boot_id() {
        let node = |id: &str| Node::from(json!({ "status": { "nodeInfo": { "bootID": id } } }));

        for (before, expected) in [("", None), ("new", None), ("old", Some("Rebooted"))] {
            assert_eq!(on_status_written(&node(before), &node("new")).map(|event| event.reason), expected);
        }
    }
}
