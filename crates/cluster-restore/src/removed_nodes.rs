//! Replaces the Nodes of the members that a restore or a recovery removes with records of their settings.

use api::kinds::node::NODE;
use api::meta;
use apiserver::object;
use apiserver::saved_nodes::{self, SavedNode};
use membership_core::member;
use membership_core::recover::Recovery;
use store::{Op, View};

/// Extends the recovery's transaction, so that a node that rejoins under its name gets its labels and taints back.
pub(crate) fn save_settings(view: &View, recovery: &mut Recovery) {
    let ops = &mut recovery.command.ops;
    for removed in &recovery.forgotten {
        let node_key = object::key(&NODE, "", &removed.name);
        // If the member has not registered since an earlier recovery, the record from then stays valid.
        let Some(record) = view.get(&node_key) else { continue };
        let node = object::decode(record);

        let saved_key = saved_nodes::key(&removed.name);
        ops.push(match SavedNode::of(&node, removed.voter.may_vote()) {
            Some(saved) => member::put(saved_key, &saved),
            None => Op::Delete(saved_key),
        });

        // A new kubelet could otherwise adopt the Node before the node controller deletes it, and leave the record
        // unused. Finalizers need a deletion through the API, which the controller does.
        if meta::finalizers(&node).next().is_none() {
            ops.push(Op::Delete(node_key));
        }
    }
}
