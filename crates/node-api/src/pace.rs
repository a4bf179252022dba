//! How often nodes are told of EndpointSlices. Each follows all of them, so that a rollout would cost a packet for each
//! change and node. Main type: [`Pace`].
//!
//! The first change after a quiet time is told at once. Those that follow wait for a moment, which grows with the cluster, and of each object
//! only the last is told. Services do not wait: a pod that is made after one is to have its variables.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use api_common::request::Change;

/// The pause for each watch that is paced at this voter. With three voters that is a millisecond for each node.
const PAUSE_PER_WATCH: Duration = Duration::from_millis(3);

/// The longest pause: kube-proxy's `minSyncPeriod`.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Each watch that is paced holds a clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Pace(Arc<()>);

impl Pace {
    /// How long a watch rests after it has told something.
    pub(super) fn pause(&self) -> Duration {
        let watches = u32::try_from(Arc::strong_count(&self.0)).unwrap_or(u32::MAX);
        (PAUSE_PER_WATCH * watches).min(PAUSE_MAX)
    }
}

/// Without changes that a later one outdates. The order stays, so that a watch that breaks within them can go on from the last that arrived; and a
/// bookmark still has before it all that it speaks of.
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
    use serde_json::json;
    use store::Revision;

    use super::*;

    /// A small letter changes, a capital one goes, `|` is a bookmark.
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
    fn of_each_object_the_last_change_before_a_bookmark_is_told() {
        let rows: [(&str, &[u64]); 5] =
            [("", &[]), ("abca", &[1, 2, 3]), ("abA", &[1, 2]), ("Aa", &[1]), ("aa|aba", &[1, 2, 4, 5])];
        for (letters, expect) in rows {
            let told = coalesced(letters.chars().zip(0..).map(change).collect());
            let revision = |change: &Change| match change {
                Change::Added(record) | Change::Modified(record) => record.modified.0,
                Change::Deleted(_, revision) | Change::Bookmark { revision, .. } => revision.0,
                Change::Failed(error) => panic!("{error}"),
            };
            assert_eq!(told.iter().map(revision).collect::<Vec<_>>(), expect, "{letters}");
        }
    }

    #[test]
    fn the_pause_grows_with_the_watches_up_to_a_second() {
        let pace = Pace::default();
        for (watches, expect) in [(9, 30), (5000, 1000), (0, 3)] {
            let _open = vec![pace.clone(); watches];
            assert_eq!(pace.pause(), Duration::from_millis(expect));
        }
    }
}
