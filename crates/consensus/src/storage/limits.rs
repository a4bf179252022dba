//! Enforces the storage quota and warns when the state approaches it.
//!
//! The quota is checked before a command is proposed, never in `apply`, which must behave identically on nodes with
//! different settings. Proposals already in flight can therefore exceed it, by a bounded amount.

use store::{Command, Growth, Op, View};
use tracing::{info, warn};

/// Prefix of the membership records, which are exempt: they take a few hundred bytes per member and are needed to
/// repair the cluster.
const MEMBERSHIP: &str = "mesh/";

/// Bytes by which an update may still grow its objects above the quota, enough for a deletion timestamp, a condition or
/// an address.
const SMALL: i64 = 2 << 10;

/// Once the quota is exceeded by 1/`MARGIN`, even small updates are rejected.
const MARGIN: u64 = 16;

/// Percentage of the quota at which the warning is raised.
const RAISE_PERCENT: u64 = 80;

/// Percentage of the quota below which the warning is cleared.
const CLEAR_PERCENT: u64 = 75;

/// Returns why the quota rejects this command, if it does.
pub(crate) fn quota_error(view: &View, command: &Command, limit: u64) -> Option<String> {
    let bytes = view.bytes();
    if bytes < limit || concerns_membership(command) || admits(bytes, limit, view.growth(command)) {
        return None;
    }

    Some(format!(
        "the stored objects take {} MiB, and the limit is {} MiB (consensus.stateLimitBytes); delete some, or \
         raise it on every voter",
        bytes >> 20,
        limit >> 20
    ))
}

/// Returns whether this command deletes objects and shrinks the state. Such commands are accepted on a full disk.
pub(crate) fn frees_space(view: &View, command: &Command) -> bool {
    command.ops.iter().any(|op| matches!(op, Op::Delete(_))) && view.growth(command).bytes < 0
}

/// Returns whether a command is accepted although the state has reached the quota.
fn admits(bytes: u64, limit: u64, growth: Growth) -> bool {
    if growth.bytes <= 0 {
        return true;
    }

    let is_small_update = !growth.creates && growth.bytes <= SMALL;
    is_small_update && bytes < limit + limit / MARGIN
}

fn concerns_membership(command: &Command) -> bool {
    command.ops.iter().all(|op| match op {
        Op::Put { key, .. } | Op::Delete(key) => key.starts_with(MEMBERSHIP),
        Op::Claim { .. } | Op::Release { .. } | Op::Count { .. } | Op::SetFlag(..) => true,
    })
}

/// Whether the quota warning is active.
#[derive(Debug, Default)]
pub(crate) struct QuotaAlarm {
    is_raised: bool,
}

impl QuotaAlarm {
    /// Logs once when the warning is raised and once when it is cleared.
    pub(crate) fn update(&mut self, bytes: u64, limit: u64) {
        let percent = bytes.saturating_mul(100) / limit.max(1);

        if !self.is_raised && percent >= RAISE_PERCENT {
            warn!(bytes, limit, "stored objects are approaching the storage quota: delete some, or raise the quota");
            self.is_raised = true;
        } else if self.is_raised && percent < CLEAR_PERCENT {
            info!(bytes, limit, "stored objects are well below the storage quota again");
            self.is_raised = false;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_cleanup_above_quota() {
        let growth = |bytes, creates| Growth { bytes, creates };
        let rows = [
            ("a deletion", 1000, growth(-10, false), true),
            ("a replacement of equal size", 1000, growth(0, true), true),
            ("a small update", 1000, growth(SMALL, false), true),
            ("a large update", 1000, growth(SMALL + 1, false), false),
            ("a creation", 1000, growth(1, true), false),
            ("a small update, far above the quota", 1063, growth(1, false), false),
            ("a deletion, far above the quota", 5000, growth(-1, false), true),
        ];
        for (name, bytes, growth, taken) in rows {
            assert_eq!(admits(bytes, 1000, growth), taken, "{name}");
        }
    }
}
