//! The renewal interval of the node Lease.
//!
//! Mesh detects node failures through gossip, so the Lease exists only for external tools. As upstream, it is renewed
//! every quarter of its duration. Each renewal is a disk write on every voter, so large clusters renew less often and
//! use a longer duration.
//!
//! See <https://kubernetes.io/docs/concepts/architecture/nodes/#node-heartbeats>.

use std::time::Duration;

/// Limits the whole cluster to two renewals per second.
const NODE_SHARE: Duration = Duration::from_millis(500);

/// Renewals per Lease duration.
pub const RENEWALS: u32 = 4;

/// Returns the renewal interval for a Lease duration and a cluster size.
#[must_use]
pub fn period(duration: Duration, nodes: usize) -> Duration {
    let nodes = u32::try_from(nodes).unwrap_or(u32::MAX);
    (duration / RENEWALS).max(NODE_SHARE.saturating_mul(nodes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_clusters_renew_less_often() {
        let check = |duration, nodes, expect| {
            assert_eq!(period(Duration::from_secs(duration), nodes), Duration::from_secs(expect), "{duration} {nodes}");
        };
        check(40, 1, 10);
        check(40, 20, 10);
        check(40, 400, 200);
        check(80, 3, 20);
    }
}
