//! The health of members that run release 0.2.0. They publish no summary, so the voters read their Nodes' conditions.

use api::kinds::node::NODE;
use api_views::Node;
use apiserver::object;
use membership::features;
use store::View;

use super::host;
use crate::handles::Members;
use crate::handles::problems::Problem;

pub(super) fn problems(members: &Members, view: &View) -> Vec<Problem> {
    let Some(feed) = members.feed.get() else { return Vec::new() };
    let mut problems = Vec::new();

    for member in &feed.members {
        let publishes = member.id == members.local_id || feed.supports(member.id, features::SIGNED_GOSSIP);
        if publishes || members.liveness.unreachable_for(member.id).is_some() {
            continue;
        }

        if let Some(record) = view.get(&object::key(&NODE, "", &member.name)) {
            problems.extend(host::of_conditions(&member.name, Node::of(&object::decode(record))));
        }
    }
    problems
}
