//! Drops the bookmarks that a node's watch does not need.
//!
//! A node has a watch for each ConfigMap and Secret of its pods, and each bookmark costs two packets. A bookmark only
//! keeps the watch's revision within the history, which is limited by size and not by age.

use api_common::request::Change;

/// Revisions between two bookmarks. The history holds that many unless the changed objects average over 64 KiB.
const REVISIONS_MIN: u64 = 256;

/// The bookmark filter of one watch.
#[derive(Debug, Default)]
pub(super) struct BookmarkFilter {
    last_sent: Option<u64>,
}

impl BookmarkFilter {
    /// Returns whether to send this change.
    pub(super) fn admit(&mut self, change: &Change) -> bool {
        let Change::Bookmark { revision, initial } = change else { return true };

        let is_needed = *initial || self.last_sent.is_none_or(|last| revision.0 >= last + REVISIONS_MIN);
        if is_needed {
            self.last_sent = Some(revision.0);
        }

        is_needed
    }
}

#[cfg(test)]
mod tests {
    use store::Revision;

    use super::*;

    #[test]
    fn sends_bookmark_only_after_many_revisions() {
        let mut filter = BookmarkFilter::default();
        let cases = [(10, false, true), (10, true, true), (200, false, false), (266, false, true), (500, false, false)];

        for (revision, initial, is_sent) in cases {
            let bookmark = Change::Bookmark { revision: Revision(revision), initial };
            assert_eq!(filter.admit(&bookmark), is_sent, "{revision}");
        }
    }
}
