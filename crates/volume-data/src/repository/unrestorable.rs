//! Finds the backups that still lack data after a repair and a new backup.

use std::collections::{BTreeSet, HashSet};
use std::io;

use rustic_core::TreeId;

use super::Repository;
use super::blobs::{Blob, Blobs};

impl Repository {
    /// Returns the IDs of the snapshots that need a blob that the index lacks. It reads no file content, so call it
    /// after [`Repository::repair`]. It also stores any missing twin that another snapshot needs.
    ///
    /// # Errors
    /// Fails if the store is unavailable, or if there is damage that was not repaired.
    pub fn unrestorable(&self) -> io::Result<Vec<String>> {
        let ids = self.find_incomplete()?;

        // The caller deletes these backups, so one faulty listing of the index must not decide.
        if !ids.is_empty() && ids != self.find_incomplete()? {
            return Err(io::Error::other("two reads of the repository's index returned different content"));
        }
        Ok(ids)
    }

    fn find_incomplete(&self) -> io::Result<Vec<String>> {
        self.backend.reset();

        // A snapshot is written after its index, so in this order a concurrent backup does not appear incomplete.
        let snapshots = self.snapshot_files("")?.intact;
        let mut search =
            Search { blobs: Blobs::load(self)?, complete_trees: HashSet::new(), missing_twins: BTreeSet::new() };

        let mut ids = Vec::new();
        for snapshot in snapshots {
            if !search.is_complete(snapshot.tree)? {
                ids.push(snapshot.id.to_hex().to_string());
            }
        }

        search.blobs.store_again(&search.missing_twins)?;
        Ok(ids)
    }
}

struct Search<'a> {
    blobs: Blobs<'a>,
    /// The trees of the complete snapshots so far. Snapshots share most of their trees.
    complete_trees: HashSet<TreeId>,
    /// The blobs of which only the twin is stored.
    missing_twins: BTreeSet<Blob>,
}

impl Search<'_> {
    /// Returns whether the index has every blob that the tree at `root` refers to, directly or through subtrees.
    fn is_complete(&mut self, root: TreeId) -> io::Result<bool> {
        let mut visited = HashSet::new();
        let mut pending = vec![root];

        while let Some(tree) = pending.pop() {
            if self.complete_trees.contains(&tree) || !visited.insert(tree) {
                continue;
            }
            if !self.find(Blob::tree(tree)) {
                return Ok(false);
            }

            for node in self.blobs.read_tree(tree)?.nodes.iter().rev() {
                if !node.content.iter().flatten().all(|id| self.find(Blob::data(*id))) {
                    return Ok(false);
                }
                pending.extend(node.subtree);
            }
        }

        self.complete_trees.extend(visited);
        Ok(true)
    }

    /// Returns whether a blob or its twin is indexed. If only the twin is, it notes the blob in `missing_twins`.
    fn find(&mut self, blob: Blob) -> bool {
        if self.blobs.contains(blob) {
            return true;
        }

        let has_twin = self.blobs.contains(blob.twin());
        if has_twin {
            self.missing_twins.insert(blob);
        }
        has_twin
    }
}
