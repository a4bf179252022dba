//! Coalesces status writes. While a workload's pods start or stop, its status would otherwise be written once for each
//! of them, and each write wakes the workload's owner and every watcher.
//!
//! Only a plan that does nothing but update a status is delayed, and only if its key has just written.

use std::collections::BTreeMap;
use std::time::Duration;

use controllers::{Action, Key};
use tokio::time::Instant;

/// The shortest time from a key's last write to a plan that only updates a status.
const INTERVAL: Duration = Duration::from_millis(100);

/// When each key last wrote.
#[derive(Debug, Default)]
pub(super) struct StatusPacer {
    written: BTreeMap<Key, Instant>,
    pruned: Option<Instant>,
}

impl StatusPacer {
    /// Returns how long the key must wait before it plans again, or `None` if the actions may be executed.
    pub(super) fn delay(&mut self, key: &Key, actions: &[Action], now: Instant) -> Option<Duration> {
        if actions.is_empty() {
            return None;
        }

        if self.pruned.is_none_or(|at| now >= at + INTERVAL) {
            self.written.retain(|_, at| now < *at + INTERVAL);
            self.pruned = Some(now);
        }

        let is_status = |action: &Action| matches!(action, Action::Update { part: "status", .. });
        if let Some(due) = self.written.get(key).map(|at| *at + INTERVAL)
            && now < due
            && actions.iter().all(is_status)
        {
            return Some(due - now);
        }

        self.written.insert(key.clone(), now);
        None
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::replica_set::REPLICA_SET;
    use api_json::Value;

    use super::*;

    #[test]
    fn delays_only_a_status_that_follows_a_write() {
        let mut pacer = StatusPacer::default();
        let start = Instant::now();
        let steps: [(u64, &str, &[&'static str], Option<u64>); 9] = [
            (0, "a", &["status"], None),
            (10, "b", &["status"], None),
            (30, "a", &["status"], Some(70)),
            (40, "a", &[], None),
            (99, "a", &["status"], Some(1)),
            (100, "a", &["status"], None),
            (110, "a", &["", "status"], None),
            (150, "a", &["status"], Some(60)),
            (900, "c", &[""], None),
        ];
        for (millis, name, parts, expected) in steps {
            let update = |part: &&'static str| Action::Update { kind: &REPLICA_SET, part, object: Value::Null };
            let actions: Vec<Action> = parts.iter().map(update).collect();
            let delay = pacer.delay(&Key::new("ns", name), &actions, start + Duration::from_millis(millis));
            assert_eq!(delay, expected.map(Duration::from_millis), "at {millis} ms");
        }
        assert_eq!(pacer.written.len(), 1, "keys that have not written for a while are forgotten");
    }
}
