//! The pools from which nodes' pod ranges are allocated: those set at bootstrap and those added later.

pub mod host;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use store::{Guard, Op, View};

use crate::keys;
use crate::member::{Cluster, Member, cluster, decode, members, put, unchanged};

/// Maximum added pools. Each is compared with all others and sent to every node.
const ADDED_MAX: usize = 64;

/// Members that get a range of the second IP family in one transaction.
const BATCH_SIZE: usize = 64;

/// Prefix length of the largest IPv4 range of a node: 32,766 pods.
const NODE_PREFIX_V4_MIN: u8 = 17;
/// Prefix length of the smallest IPv4 range of a node: 2 pods.
const NODE_PREFIX_V4_MAX: u8 = 30;
/// Prefix length of a node's IPv6 range.
const NODE_PREFIX_V6: u8 = 64;

/// A CIDR and the size of each node's share of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Pool {
    /// The CIDR.
    pub range: IpNet,
    /// Prefix length of one node's range.
    pub node_prefix: u8,
}

/// The reason why a pool cannot be added.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RangeError {
    /// The cluster record does not exist yet.
    #[error("the cluster has not been created yet")]
    NotReady,
    /// The node prefix length is out of range for this pool.
    #[error("a node's range in {0} must be a /{1} to /{2}")]
    NodePrefix(IpNet, u8, u8),
    /// The CIDR overlaps addresses that are in use.
    #[error("{0} overlaps with {1}, which is in use: {2}")]
    Overlap(IpNet, IpNet, &'static str),
    /// The maximum number of pools has been reached.
    #[error("{ADDED_MAX} ranges have already been added, which is the maximum")]
    TooMany,
}

impl Pool {
    /// Returns how many nodes fit in the pool.
    pub fn nodes_max(&self) -> u64 {
        1 << (self.node_prefix - self.range.prefix_len()).min(63)
    }

    /// Returns the default node prefix length for a range.
    fn default_prefix(cluster: &Cluster, range: &IpNet) -> u8 {
        if range.addr().is_ipv4() { cluster.node_prefix } else { NODE_PREFIX_V6 }
    }

    fn check(&self) -> Result<(), RangeError> {
        let allowed = match self.range {
            IpNet::V4(_) => NODE_PREFIX_V4_MIN..=NODE_PREFIX_V4_MAX,
            IpNet::V6(_) => NODE_PREFIX_V6..=NODE_PREFIX_V6,
        };

        // A node's range cannot be larger than the pool.
        let largest = self.range.prefix_len().max(*allowed.start());
        let smallest = *allowed.end();
        if !(largest..=smallest).contains(&self.node_prefix) {
            return Err(RangeError::NodePrefix(self.range, largest, smallest));
        }
        Ok(())
    }
}

/// Returns the pools set at bootstrap.
pub(crate) fn initial_pools(cluster: &Cluster) -> Vec<Pool> {
    let pool = |range: &IpNet| Pool { range: range.trunc(), node_prefix: Pool::default_prefix(cluster, range) };
    cluster.pod_ranges.iter().map(pool).collect()
}

fn added(view: &View) -> Vec<Pool> {
    view.get(keys::POD_RANGES).and_then(|record| decode(record)).unwrap_or_default()
}

/// Returns all pools, in allocation order.
pub fn pools(view: &View) -> Vec<Pool> {
    let initial_pools = cluster(view).map(|cluster| initial_pools(&cluster)).unwrap_or_default();
    initial_pools.into_iter().chain(added(view)).collect()
}

/// Builds the transaction that adds a pool. Without `node_prefix`, the cluster's default applies. A pool of the other
/// IP family makes the cluster dual-stack; see [`assign_missing_ranges`]. `services` are the Service ranges added after
/// bootstrap.
///
/// # Errors
/// See [`RangeError`].
pub fn add(
    view: &View,
    range: IpNet,
    node_prefix: Option<u8>,
    services: &[IpNet],
) -> Result<(Vec<Guard>, Vec<Op>), RangeError> {
    let cluster = cluster(view).ok_or(RangeError::NotReady)?;
    let range = range.trunc();
    let pool = Pool { range, node_prefix: node_prefix.unwrap_or_else(|| Pool::default_prefix(&cluster, &range)) };

    pool.check()?;
    check_overlap(view, &cluster, range, services)?;

    let mut pools = added(view);
    if pools.len() >= ADDED_MAX {
        return Err(RangeError::TooMany);
    }
    pools.push(pool);

    // All added pools are in one record, so two overlapping pools cannot be added concurrently.
    let guard = unchanged(view, keys::POD_RANGES.into());
    Ok((vec![guard], vec![put(keys::POD_RANGES.into(), &pools)]))
}

/// Builds a transaction that gives some members a range of the IP family that they lack, because it was added after
/// they joined. Returns `None` if no member lacks one or no range is free.
pub fn assign_missing_ranges(view: &View, members: &[Member]) -> Option<(Vec<Guard>, Vec<Op>)> {
    let is_dual_stack = |ranges: &[IpNet]| ranges.iter().any(is_ipv4) && !ranges.iter().all(is_ipv4);

    let mut incomplete = members.iter().filter(|member| !is_dual_stack(&member.pod_ranges)).peekable();
    incomplete.peek()?;

    let pools = pools(view);
    if !has_family(&pools, true) || !has_family(&pools, false) {
        return None;
    }

    let mut taken: BTreeSet<IpNet> = members.iter().flat_map(|member| &member.pod_ranges).copied().collect();
    let mut guards = Vec::new();
    let mut ops = Vec::new();
    for member in incomplete.take(BATCH_SIZE) {
        let record = view.get(&keys::member(member.id))?;
        let lacks_ipv4 = !member.pod_ranges.iter().any(is_ipv4);
        let Some(range) = first_free_range(&pools, lacks_ipv4, &taken) else { break };
        taken.insert(range);

        // The guard protects the member's other fields. The claim fails if a joining node has taken the range.
        let pod_ranges = member.pod_ranges.iter().copied().chain([range]).collect();
        guards.push(Guard::Unchanged(record.key.clone(), record.modified));
        ops.push(put(record.key.clone(), &Member { pod_ranges, ..member.clone() }));
        ops.push(Op::Claim { name: keys::pod_range_claim(range), owner: member.id.to_string().into() });
    }

    (!ops.is_empty()).then_some((guards, ops))
}

fn check_overlap(view: &View, cluster: &Cluster, range: IpNet, added_services: &[IpNet]) -> Result<(), RangeError> {
    let pods = pools(view).into_iter().map(|pool| (pool.range, "pod range"));
    let services = cluster.service_ranges.iter().chain(added_services).map(|range| (*range, "Service range"));
    let machines = members(view).into_iter().flat_map(|member| member.addresses);
    let machines = machines.map(|address: SocketAddr| (IpNet::from(address.ip()), "node address"));

    match pods.chain(services).chain(machines).find(|(other, _)| host::overlap(*other, range)) {
        Some((other, usage)) => Err(RangeError::Overlap(range, other, usage)),
        None => Ok(()),
    }
}

/// Returns the first free range of each IP family, in pool order, or `None` if a family is exhausted.
pub(crate) fn free(pools: &[Pool], taken: &BTreeSet<IpNet>) -> Option<Vec<IpNet>> {
    let first_is_v4 = pools.first().is_none_or(|pool| is_ipv4(&pool.range));

    let families = [first_is_v4, !first_is_v4].into_iter().filter(|v4| has_family(pools, *v4));
    families.map(|v4| first_free_range(pools, v4, taken)).collect()
}

/// Returns the first free range of one IP family.
fn first_free_range(pools: &[Pool], v4: bool, taken: &BTreeSet<IpNet>) -> Option<IpNet> {
    let first_free = |pool: &Pool| pool.range.subnets(pool.node_prefix).ok()?.find(|range| !taken.contains(range));
    pools.iter().filter(|pool| is_ipv4(&pool.range) == v4).find_map(first_free)
}

fn has_family(pools: &[Pool], v4: bool) -> bool {
    pools.iter().any(|pool| is_ipv4(&pool.range) == v4)
}

fn is_ipv4(range: &IpNet) -> bool {
    range.addr().is_ipv4()
}

#[cfg(test)]
mod tests;
