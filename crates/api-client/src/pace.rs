//! Rate-limits EndpointSlice events to nodes. Every node watches all slices, so a rollout would otherwise cost one
//! packet per change and node.
//!
//! The first change after an idle period is sent immediately. Later ones are batched for a delay that grows with the
//! cluster, and only the last change of each object is sent. Services are not delayed, because a pod created after a
//! Service must get its environment variables.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use api_common::request::Change;

/// The delay added per rate-limited watch on this voter. With three voters, this is one millisecond per node.
const PAUSE_PER_WATCH: Duration = Duration::from_millis(3);

/// The maximum delay, equal to kube-proxy's `minSyncPeriod`.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Counts the rate-limited watches. Each holds a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace(Arc<()>);

impl Pace {
    /// Returns how long a watch waits after sending a batch.
    pub(super) fn pause(&self) -> Duration {
        let watches = u32::try_from(Arc::strong_count(&self.0)).unwrap_or(u32::MAX);
        (PAUSE_PER_WATCH * watches).min(PAUSE_MAX)
    }
}

/// Removes the changes that a later one supersedes. The order is kept, so a watch that is interrupted can resume from
/// the last event received, and a bookmark still follows everything that it covers.
pub(super) fn coalesced(mut changes: Vec<Change>) -> Vec<Change> {
    let mut later = HashSet::with_capacity(changes.len());
    changes.reverse();
    changes.retain(|change| match change {
        Change::Added(record) | Change::Modified(record) | Change::Deleted(record, _) => {
            later.insert(record.key.clone())
        }
        Change::Bookmark { .. } | Change::Failed(_) => {
            later.clear();
            true
        }
    });
    changes.reverse();
    changes
}

#[cfg(test)]
mod tests {
    use api::kinds::node::NODE;
    use api_common::object;
    use api_json::json;
    use store::Revision;

    use super::*;

    /// A lower-case letter is a modification, an upper-case letter a deletion, and `|` a bookmark.
    fn change((letter, revision): (char, u64)) -> Change {
        let (revision, key) = (Revision(revision), letter.to_lowercase().to_string());
        let record = object::record(object::put(&NODE, key.into(), &json!({})), None, revision).unwrap();
        match letter {
            '|' => Change::Bookmark { revision, initial: true },
            'a'..='z' => Change::Modified(record),
            _ => Change::Deleted(record, revision),
        }
    }

    #[test]
    fn keeps_last_change_of_each_object_before_bookmark() {
        let rows: [(&str, &[u64]); 5] =
            [("", &[]), ("abca", &[1, 2, 3]), ("abA", &[1, 2]), ("Aa", &[1]), ("aa|aba", &[1, 2, 4, 5])];
        for (letters, expect) in rows {
            let sent = coalesced(letters.chars().zip(0..).map(change).collect());
            let revision = |change: &Change| match change {
                Change::Added(record) | Change::Modified(record) => record.modified.0,
                Change::Deleted(_, revision) | Change::Bookmark { revision, .. } => revision.0,
                Change::Failed(error) => panic!("{error}"),
            };
            assert_eq!(sent.iter().map(revision).collect::<Vec<_>>(), expect, "{letters}");
        }
    }

    #[test]
    fn delay_grows_with_watches_up_to_one_second() {
        let pace = Pace::default();
        for (watches, expect) in [(9, 30), (5000, 1000), (0, 3)] {
            let _open = vec![pace.clone(); watches];
            assert_eq!(pace.pause(), Duration::from_millis(expect));
        }
    }
}
