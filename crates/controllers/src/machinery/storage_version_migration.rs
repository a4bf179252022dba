//! Decides the steps of StorageVersionMigrations, which rewrite a resource's objects in its storage version.
//! Spec: <https://kubernetes.io/docs/tasks/manage-kubernetes-objects/storage-version-migration/>.
//!
//! Unlike a [`crate::Controller`], a migration has a position in the resource and reacts to the result of each write.
//! The runner keeps the [`Scan`] and the [`Outcome`], and calls [`plan`]. A new leader has neither, and scans from the
//! start. It skips the objects that were written since `status.resourceVersion`.

mod scan;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use api::catalog::Catalog;
use api::kinds::Kind;
use api::kinds::storage_version_migration::{FAILED, RUNNING, SUCCEEDED, resource};
use api::{condition, custom};
use api_json::{Value, json};
use api_views::{CustomResourceDefinition, StorageVersionMigration};
use jiff::Timestamp;
pub use scan::{Batch, Scan, StoredObject};

/// The condition of a CRD whose objects are being migrated.
const MIGRATING: &str = "StorageMigrating";

/// Maximum characters of an error in a condition. A webhook's error can be longer than a condition's message may be.
const MAX_ERROR_LENGTH: usize = 2000;

/// The state that a step is planned from.
#[derive(Clone, Copy, Debug)]
pub struct MigrationInput<'a> {
    /// The migration.
    pub migration: &'a StorageVersionMigration,
    /// The CRD of its resource, if it is a custom resource.
    pub definition: Option<&'a CustomResourceDefinition>,
    /// The served kinds.
    pub catalog: &'a Catalog,
    /// The revision at which these were read.
    pub revision: u64,
    /// The current time.
    pub now: Timestamp,
}

/// How a migration ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// All objects are stored in the storage version.
    Succeeded,
    /// The migration was given up for this reason.
    Failed(String),
}

/// The next step of a migration.
#[derive(Debug)]
pub enum Step {
    /// Replaces the migration's status.
    UpdateStatus(StorageVersionMigration),
    /// Marks the CRD as migrating, by replacing its status. Any scan so far is void.
    MarkDefinition(CustomResourceDefinition),
    /// Records the outcome in the CRD, by replacing its status.
    ReleaseDefinition(CustomResourceDefinition),
    /// Rewrites the next batch of objects through the API of `kind`.
    Rewrite {
        /// A served version of the resource.
        kind: Kind,
        /// Objects that were written after this revision are up to date.
        checkpoint: u64,
    },
    /// The resource is not served. Its CRD may be about to be created or established.
    AwaitResource,
}

/// Returns the migration to work on for each resource: the running one, or else the oldest that has not ended.
#[must_use]
pub fn current_by_resource(
    migrations: impl IntoIterator<Item = StorageVersionMigration>,
) -> BTreeMap<String, StorageVersionMigration> {
    let mut open: Vec<StorageVersionMigration> =
        migrations.into_iter().filter(|migration| is_running(migration) || !has_ended(migration)).collect();
    open.sort_by_cached_key(|migration| {
        let metadata = migration.metadata();
        (!is_running(migration), metadata.creation_timestamp().to_owned(), metadata.name().to_owned())
    });

    let mut current = BTreeMap::new();
    for migration in open {
        current.entry(resource(&migration)).or_insert(migration);
    }
    current
}

/// Returns the next step. `outcome` is set once the runner has finished or given up.
#[must_use]
pub fn plan(input: &MigrationInput<'_>, outcome: Option<&Outcome>) -> Step {
    let migration = input.migration;
    if has_ended(migration) {
        // A client set the condition, so some objects may not have been migrated.
        return finish(input, &Outcome::Failed(String::new()));
    }
    if let Some(outcome) = outcome {
        return finish(input, outcome);
    }

    let Some(kind) = served_kind(input) else {
        return if is_running(migration) { Step::AwaitResource } else { start(input, None) };
    };
    if !kind.is_stored() {
        let why = format!("resource {:?} is not stored, so it cannot be migrated", resource(migration));
        return finish(input, &Outcome::Failed(why));
    }

    let checkpoint = migration.status().resource_version();
    if let Some(marked) = input.definition.and_then(|definition| mark(input, definition, checkpoint.is_empty())) {
        return Step::MarkDefinition(marked);
    }
    if checkpoint.is_empty() {
        return start(input, Some(input.revision));
    }
    if !is_running(migration) {
        return start(input, None);
    }

    // Validation admits only digits, so a client's number can fail to parse only by being too large.
    Step::Rewrite { kind, checkpoint: checkpoint.parse().unwrap_or(u64::MAX) }
}

/// How many of a resource's objects are left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The objects that have not been checked yet.
    pub remaining: usize,
    /// All objects of the resource.
    pub total: usize,
}

impl Progress {
    /// Describes the progress and the error that blocks it, if any.
    #[must_use]
    pub fn describe(self, error: Option<&str>) -> String {
        let counts = format!("{}/{} not yet migrated", self.remaining, self.total);
        match error {
            Some(error) => format!("{counts}: {}", error.chars().take(MAX_ERROR_LENGTH).collect::<String>()),
            None => counts,
        }
    }
}

/// Returns the migration with this progress in its Running condition.
#[must_use]
pub fn with_progress(migration: &StorageVersionMigration, progress: &str, now: Timestamp) -> StorageVersionMigration {
    let mut changed = migration.clone();
    set_running(&mut changed, &format!("The migration is running. {progress}"), now);
    changed
}

fn is_running(migration: &StorageVersionMigration) -> bool {
    condition::holds(migration.as_value(), RUNNING)
}

fn has_ended(migration: &StorageVersionMigration) -> bool {
    condition::holds(migration.as_value(), SUCCEEDED) || condition::holds(migration.as_value(), FAILED)
}

/// Returns the version to write through. The storage version is preferred, because it needs the fewest conversions.
fn served_kind(input: &MigrationInput<'_>) -> Option<Kind> {
    let resource = input.migration.spec().resource();
    let versions: Vec<Kind> = match input.definition {
        // The catalog may still have the previous storage version.
        Some(definition) => custom::kinds(definition.as_value()),
        None => input.catalog.kinds().filter(|kind| kind.custom().is_none()).cloned().collect(),
    };

    let matching =
        versions.into_iter().filter(|kind| kind.group() == resource.group() && kind.plural() == resource.resource());
    matching.min_by_key(|kind| kind.stored().version() != kind.version())
}

fn start(input: &MigrationInput<'_>, checkpoint: Option<u64>) -> Step {
    let mut started = input.migration.clone();
    set_running(&mut started, "The migration is running", input.now);
    if let Some(revision) = checkpoint {
        started.as_value_mut()["status"]["resourceVersion"] = revision.to_string().into();
    }
    Step::UpdateStatus(started)
}

fn set_running(migration: &mut StorageVersionMigration, message: &str, now: Timestamp) {
    let running = json!({ "type": RUNNING, "status": "True", "reason": "MigrationRunning", "message": message });
    condition::set_in(migration.as_value_mut(), running, now);
}

/// Releases the CRD and then ends the migration, so that a client that sees the outcome also sees the stored versions.
fn finish(input: &MigrationInput<'_>, outcome: &Outcome) -> Step {
    if let Some(released) = input.definition.and_then(|definition| release(input, definition, outcome)) {
        return Step::ReleaseDefinition(released);
    }

    let mut ended = input.migration.clone();
    let completed = "Migration completed";
    let stopped = json!({ "type": RUNNING, "status": "False", "reason": "MigrationCompleted", "message": completed });
    condition::set_in(ended.as_value_mut(), stopped, input.now);

    if !has_ended(input.migration) {
        let (kind, reason, message) = match outcome {
            Outcome::Succeeded => (SUCCEEDED, "StorageVersionMigrationSucceeded", completed),
            Outcome::Failed(why) => (FAILED, "StorageVersionMigrationFailed", why.as_str()),
        };
        let last = json!({ "type": kind, "status": "True", "reason": reason, "message": message });
        condition::set_in(ended.as_value_mut(), last, input.now);
    }
    Step::UpdateStatus(ended)
}

fn running_message(migration: &StorageVersionMigration) -> String {
    format!("Migration {} is running", migration.metadata().name())
}

/// Returns the generation that the CRD had when this migration marked it, or `None` if it has no such mark.
fn marked_generation(migration: &StorageVersionMigration, definition: &CustomResourceDefinition) -> Option<i64> {
    let mark = definition.status().conditions().iter().find(|entry| entry.type_() == MIGRATING)?;
    (mark.status() == "True" && mark.message() == running_message(migration)).then(|| mark.observed_generation())
}

/// Returns the CRD with this migration's mark, or `None` if it has the mark already.
fn mark(
    input: &MigrationInput<'_>,
    definition: &CustomResourceDefinition,
    is_starting: bool,
) -> Option<CustomResourceDefinition> {
    // Before the start, a mark of an earlier generation comes from a deleted migration of the same name.
    let generation = marked_generation(input.migration, definition);
    if generation.is_some_and(|generation| !is_starting || generation == definition.metadata().generation()) {
        return None;
    }

    Some(with_condition(definition, "True", "MigrationRunning", &running_message(input.migration), input.now))
}

/// Returns the CRD with the outcome in place of this migration's mark, or `None` if it has no such mark.
///
/// Only a success shortens `storedVersions`, and only if the CRD's spec has not changed since the migration started.
fn release(
    input: &MigrationInput<'_>,
    definition: &CustomResourceDefinition,
    outcome: &Outcome,
) -> Option<CustomResourceDefinition> {
    let is_unchanged = marked_generation(input.migration, definition)? == definition.metadata().generation();
    let ended = |reason, message| with_condition(definition, "False", reason, message, input.now);

    Some(match outcome {
        Outcome::Failed(_) => ended("MigrationFailed", "The migration has failed"),
        Outcome::Succeeded if is_unchanged => {
            let message = "The migration has succeeded and the stored versions have been updated";
            let mut released = ended("MigrationSucceeded", message);
            let storage = definition.spec().versions().iter().filter(|version| version.storage());
            released.as_value_mut()["status"]["storedVersions"] =
                storage.map(|version| Value::from(version.name())).collect();
            released
        }
        Outcome::Succeeded => ended(
            "MigrationSucceeded",
            "The migration has succeeded but the stored versions have not been updated due to a generation mismatch",
        ),
    })
}

fn with_condition(
    definition: &CustomResourceDefinition,
    status: &str,
    reason: &str,
    message: &str,
    now: Timestamp,
) -> CustomResourceDefinition {
    let migrating = json!({
        "type": MIGRATING,
        "status": status,
        "reason": reason,
        "message": message,
        "observedGeneration": definition.metadata().generation(),
    });

    let mut changed = definition.clone();
    condition::set_in(changed.as_value_mut(), migrating, now);
    changed
}
