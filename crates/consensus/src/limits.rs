//! The ceiling of the state: what is refused near it, and who is told before. Main functions: [`refusal`], [`Alarm::look`].
//!
//! Judged before a command is proposed, never by `apply`, which must do the same on nodes with other settings. So what is
//! under way at that moment is taken; that is bounded by the proposals in flight.

use store::{Command, Growth, Op, View};
use tracing::{info, warn};

/// Records of the cluster's own membership: a few hundred bytes a member, and needed to mend it.
const MEMBERSHIP: &str = "mesh/";

/// By how much an update may make its objects larger past the ceiling, in bytes: a deletion's mark, a condition, an address.
const SMALL: i64 = 2 << 10;

/// Past the ceiling by this part of it, not even such updates are taken.
const MARGIN: u64 = 16;

/// Percent of the ceiling at which people are told, and below which they are told that it is over.
const ALARM: (u64, u64) = (80, 75);

/// Why this command is not taken with a state of this size, if it is not.
pub(crate) fn refusal(view: &View, command: &Command, limit: u64) -> Option<String> {
    let bytes = view.bytes();
    if bytes < limit || concerns_membership(command) || admits(bytes, limit, view.growth(command)) {
        return None;
    }
    Some(format!(
        "the stored objects take {} MiB, and the limit is {} MiB (consensus.state_limit_bytes); delete some, or raise it on every voter",
        bytes >> 20,
        limit >> 20
    ))
}

/// Whether this command deletes objects and shrinks the state. Such commands are accepted on a full disk.
pub(crate) fn frees_space(view: &View, command: &Command) -> bool {
    command.ops.iter().any(|op| matches!(op, Op::Delete(_))) && view.growth(command).bytes < 0
}

fn admits(bytes: u64, limit: u64, growth: Growth) -> bool {
    let small = bytes < limit + limit / MARGIN && !growth.creates && growth.bytes <= SMALL;
    growth.bytes <= 0 || small
}

fn concerns_membership(command: &Command) -> bool {
    command.ops.iter().all(|op| match op {
        Op::Put { key, .. } | Op::Delete(key) => key.starts_with(MEMBERSHIP),
        Op::Claim { .. } | Op::Release { .. } | Op::Count { .. } | Op::SetFlag(..) => true,
    })
}

/// Whether people were told that the ceiling is near.
#[derive(Debug, Default)]
pub(crate) struct Alarm(bool);

impl Alarm {
    /// Tells them once, and once it is over.
    pub(crate) fn look(&mut self, bytes: u64, limit: u64) {
        let percent = bytes.saturating_mul(100) / limit.max(1);
        match self.0 {
            false if percent >= ALARM.0 => {
                warn!(bytes, limit, "stored objects come near their limit: delete some, or raise it")
            }
            true if percent < ALARM.1 => info!(bytes, limit, "stored objects are well below their limit again"),
            _ => return,
        }
        self.0 = !self.0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_the_ceiling_only_what_cleans_up_is_taken() {
        let growth = |bytes, creates| Growth { bytes, creates };
        let rows = [
            ("a deletion", 1000, growth(-10, false), true),
            ("one object for another", 1000, growth(0, true), true),
            ("a mark", 1000, growth(SMALL, false), true),
            ("a large update", 1000, growth(SMALL + 1, false), false),
            ("a creation", 1000, growth(1, true), false),
            ("a mark, far past it", 1063, growth(1, false), false),
            ("a deletion, far past it", 5000, growth(-1, false), true),
        ];
        for (name, bytes, growth, taken) in rows {
            assert_eq!(admits(bytes, 1000, growth), taken, "{name}");
        }
    }
}
