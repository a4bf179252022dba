//! Walks through a resource's objects in key order, and selects those to rewrite.
//!
//! The first pass rewrites every object that predates the migration. A request that began before the storage version
//! changed can still store the old version behind the scan. The scan therefore repeats until a whole pass finds no object
//! in an old version.

use super::Outcome;

/// Maximum number of objects that one step rewrites. The writes run concurrently.
const MAX_WRITES: usize = 32;

/// Maximum number of objects that one step reads.
const MAX_READS: usize = 500;

/// Maximum number of passes. Two are enough unless something keeps storing an old version.
const MAX_PASSES: u32 = 5;

/// What a scan needs to know about an object.
#[derive(Clone, Copy, Debug)]
pub struct StoredObject<'a> {
    /// The key in the store.
    pub key: &'a str,
    /// The revision of its last change.
    pub revision: u64,
    /// Whether it is stored in another version than the storage version.
    pub is_outdated: bool,
}

/// A position in the passes over a resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    last_key: Option<String>,
    completed_passes: u32,
    /// Whether this pass has found an object in an old version.
    has_found_outdated: bool,
}

/// The objects to rewrite in one step, and what follows once all of them are written.
#[derive(Debug)]
pub struct Batch<'a> {
    /// The keys of the objects.
    pub keys: Vec<&'a str>,
    /// The position of the next step.
    pub next: Scan,
    /// Set if there is no next step.
    pub outcome: Option<Outcome>,
}

impl Scan {
    /// Returns the key after which the pass continues, or `None` at its start.
    #[must_use]
    pub fn last_key(&self) -> Option<&str> {
        self.last_key.as_deref()
    }

    /// Returns whether some objects have not been visited yet.
    #[must_use]
    pub const fn is_first_pass(&self) -> bool {
        self.completed_passes == 0
    }

    /// Selects the next batch from the objects after [`Self::last_key`].
    pub fn next_batch<'a>(&self, objects: impl Iterator<Item = StoredObject<'a>>, checkpoint: u64) -> Batch<'a> {
        let mut keys = Vec::new();
        let mut next = self.clone();

        for (index, object) in objects.enumerate() {
            next.has_found_outdated |= object.is_outdated;
            if object.is_outdated || (self.is_first_pass() && object.revision <= checkpoint) {
                keys.push(object.key);
            }

            if keys.len() == MAX_WRITES || index + 1 == MAX_READS {
                next.last_key = Some(object.key.to_owned());
                return Batch { keys, next, outcome: None };
            }
        }

        let completed_passes = self.completed_passes + 1;
        let outcome = if !next.has_found_outdated {
            Some(Outcome::Succeeded)
        } else if completed_passes == MAX_PASSES {
            Some(Outcome::Failed(format!("objects were still stored in an old version after {MAX_PASSES} passes")))
        } else {
            None
        };
        Batch { keys, next: Self { completed_passes, ..Self::default() }, outcome }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    const CHECKPOINT: u64 = 10;

    /// Scans objects, given as whether each is outdated and its revision. Returns the size of each batch, and the
    /// outcome. `rewrite` changes an object as a write would.
    fn run(objects: &[(bool, u64)], rewrite: fn(&mut (bool, u64))) -> (Vec<usize>, Outcome) {
        let mut stored: BTreeMap<String, (bool, u64)> =
            objects.iter().enumerate().map(|(index, object)| (format!("{index:04}"), *object)).collect();
        let mut scan = Scan::default();
        let mut sizes = Vec::new();

        loop {
            let view = stored.clone();
            let rest = view.iter().filter(|(key, _)| Some(key.as_str()) > scan.last_key());
            let rest = rest.map(|(key, &(is_outdated, revision))| StoredObject { key, revision, is_outdated });
            let batch = scan.next_batch(rest, CHECKPOINT);

            sizes.push(batch.keys.len());
            for key in batch.keys {
                rewrite(stored.get_mut(key).unwrap());
            }

            scan = batch.next;
            if let Some(outcome) = batch.outcome {
                return (sizes, outcome);
            }
        }
    }

    #[test]
    fn rewrites_old_objects_in_bounded_steps() {
        let check = |objects: &[(bool, u64)], sizes: &[usize]| {
            let migrated = run(objects, |object| *object = (false, CHECKPOINT + 1));
            assert_eq!(migrated, (sizes.to_vec(), Outcome::Succeeded));
        };

        check(&[], &[0]);
        check(&[(false, CHECKPOINT), (false, CHECKPOINT + 1)], &[1]);
        check(&[(true, 1); MAX_WRITES + 1], &[MAX_WRITES, 1, 0]);
        check(&[(false, CHECKPOINT + 1); MAX_READS + 1], &[0, 0]);
        // A slow request stored the old version after the migration had started.
        check(&[(true, CHECKPOINT + 1)], &[1, 0]);
    }

    #[test]
    fn visits_an_object_once_if_rewriting_it_changes_nothing() {
        assert_eq!(run(&[(false, 1); MAX_WRITES + 1], |_| {}), (vec![MAX_WRITES, 1], Outcome::Succeeded));
    }

    #[test]
    fn fails_if_an_object_stays_in_an_old_version() {
        let (sizes, outcome) = run(&[(true, 1)], |_| {});
        assert_eq!(sizes, [1; MAX_PASSES as usize]);
        assert!(matches!(outcome, Outcome::Failed(_)));
    }
}
