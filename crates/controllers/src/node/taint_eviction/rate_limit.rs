//! Rate-limits evictions from unhealthy nodes. Nodes are drained one at a time, and evictions slow down or stop while
//! most nodes are unhealthy, because the fault then probably lies elsewhere.
//! Spec: <https://kubernetes.io/docs/concepts/architecture/nodes/#rate-limits-on-eviction>.

use std::collections::BTreeMap;

use api::meta;
use api_views::{Node, Taint};
use jiff::{SignedDuration, Timestamp};

use crate::View;
use crate::resource_ext::ResourceExt;

/// The taints of unhealthy nodes.
const KEYS: [&str; 2] = ["node.kubernetes.io/not-ready", "node.kubernetes.io/unreachable"];

const ZONE: &str = "topology.kubernetes.io/zone";

/// The interval between two nodes of a zone: upstream's `node-eviction-rate`.
const INTERVAL: SignedDuration = SignedDuration::from_secs(10);

/// The interval in a large unhealthy zone: `secondary-node-eviction-rate`.
const SLOW_INTERVAL: SignedDuration = SignedDuration::from_secs(100);

/// A zone with more nodes than this is large: `large-cluster-size-threshold`.
const LARGE: usize = 50;

/// A zone is unhealthy if this percentage of its nodes, and more than two, are unhealthy: `unhealthy-zone-threshold`.
const UNHEALTHY_PERCENT: usize = 55;

/// The minimum delay while most of the cluster's nodes are unhealthy: upstream's default toleration.
const MASS_FAILURE_DELAY: SignedDuration = SignedDuration::from_secs(300);

/// The delay before a node that must wait is checked again.
const RECHECK_INTERVAL: SignedDuration = SignedDuration::from_secs(10);

/// The nodes of a zone.
#[derive(Default)]
struct Zone {
    nodes: usize,
    /// The unhealthy nodes: since when, and their names.
    lost: Vec<(Timestamp, String)>,
}

/// Returns the earliest time to evict a node's pods or to check again, which is in the past if nothing delays it.
/// `taints` are its NoExecute taints.
pub(super) fn earliest(view: &dyn View, node: &Node, taints: &[&Taint], now: Timestamp) -> Timestamp {
    if !taints.iter().any(|taint| KEYS.contains(&taint.key())) {
        return Timestamp::MIN;
    }

    let mut zones: BTreeMap<String, Zone> = BTreeMap::new();
    for other in view.nodes().list("") {
        let zone = zones.entry(zone_of(&other)).or_default();
        zone.nodes += 1;
        zone.lost.extend(lost_since(view, &other).map(|since| (since, other.name().to_owned())));
    }

    let total: usize = zones.values().map(|zone| zone.nodes).sum();
    let lost: usize = zones.values().map(|zone| zone.lost.len()).sum();
    let is_mass_failure = lost * 2 > total && lost > 1;
    let not_before = if is_mass_failure {
        lost_since(view, node).map_or(now, |since| after(since, MASS_FAILURE_DELAY))
    } else {
        Timestamp::MIN
    };

    let zone = zones.get(&zone_of(node));
    let turn = zone.map_or(Timestamp::MIN, |zone| zone.turn(node.name(), lost == total, now));

    // The turn comes sooner if other nodes recover, which does not enqueue this one.
    turn.max(not_before).min(after(now, RECHECK_INTERVAL))
}

impl Zone {
    /// Returns the time between two nodes, or `None` if evictions are paused.
    fn interval(&self, all_lost: bool) -> Option<SignedDuration> {
        if all_lost && self.nodes > 1 {
            return None;
        }

        // A zone that is down entirely is drained at the normal rate, so that its pods move to other zones.
        let is_unhealthy = self.lost.len() > 2 && self.lost.len() * 100 >= self.nodes * UNHEALTHY_PERCENT;
        if !is_unhealthy || self.lost.len() == self.nodes {
            return Some(INTERVAL);
        }
        if self.nodes > LARGE { Some(SLOW_INTERVAL) } else { None }
    }

    /// Returns this node's turn in the zone's eviction queue.
    fn turn(&self, node: &str, all_lost: bool, now: Timestamp) -> Timestamp {
        let Some(interval) = self.interval(all_lost) else { return after(now, RECHECK_INTERVAL) };

        let mut lost = self.lost.clone();
        lost.sort();

        let mut turn = Timestamp::MIN;
        for (since, name) in lost {
            turn = if turn == Timestamp::MIN { since } else { since.max(after(turn, interval)) };
            if name == node {
                break;
            }
        }
        turn
    }
}

fn zone_of(node: &Node) -> String {
    node.label(ZONE).unwrap_or_default().to_owned()
}

/// Returns since when a node has been tainted as unhealthy, or `None` if it is not.
fn lost_since(view: &dyn View, node: &Node) -> Option<Timestamp> {
    let lost = |taint: &&Taint| KEYS.contains(&taint.key()) && taint.effect() == "NoExecute";
    let taint = node.spec().taints().iter().find(lost)?;
    Some(meta::parse_time(taint.time_added()).map_or(Timestamp::UNIX_EPOCH, |at| view.rebase(at)))
}

fn after(at: Timestamp, wait: SignedDuration) -> Timestamp {
    at.checked_add(wait).unwrap_or(Timestamp::MAX)
}

#[cfg(test)]
mod tests {

    use api::kinds::node::NODE;
    use api_json::json;

    use super::*;
    use crate::world::World;

    /// Checks when the last unhealthy node may be drained, in seconds after all of them failed together.
    fn check(zones: &[(usize, usize)], expect: Option<i64>) {
        let mut world = World::default();
        let mut last = String::new();
        for (zone, (nodes, lost)) in zones.iter().enumerate() {
            for at in 0..*nodes {
                let name = format!("z{zone}-{at:02}");
                let taint = json!({ "key": KEYS[1], "effect": "NoExecute", "timeAdded": "1970-01-01T00:00:00Z" });
                let taints = if at < *lost { vec![taint] } else { Vec::new() };
                if at < *lost {
                    last.clone_from(&name);
                }
                let labels = json!({ ZONE: format!("z{zone}") });
                world = world.with(
                    &NODE,
                    "",
                    &name,
                    json!({ "metadata": { "labels": labels }, "spec": { "taints": taints } }),
                );
            }
        }
        let node = Node::from(world.object(&NODE, "", &last));
        let taints: Vec<&Taint> = node.spec().taints().iter().collect();
        let now = Timestamp::from_second(10_000).unwrap();
        let found = earliest(&world, &node, &taints, now);
        assert_eq!((found < now).then_some(found.as_second()), expect, "{zones:?}");
        assert_eq!(earliest(&world, &node, &[], now), Timestamp::MIN);
    }

    #[test]
    fn rate_limits_evictions_per_zone() {
        check(&[(3, 1)], Some(0));
        check(&[(5, 2)], Some(10));
        check(&[(3, 2)], Some(300));
        check(&[(10, 6)], None);
        check(&[(100, 60)], Some(5900));
        check(&[(4, 4), (5, 0)], Some(30));
        check(&[(4, 4), (5, 5)], None);
        check(&[(1, 1)], Some(0));
    }
}
