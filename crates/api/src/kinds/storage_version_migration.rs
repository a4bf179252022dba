//! StorageVersionMigration: a request to rewrite all objects of a resource in its current storage version.
//!
//! See <https://kubernetes.io/docs/tasks/manage-kubernetes-objects/storage-version-migration/>.

use api_json::{Value, json};
use api_views::StorageVersionMigration;

use super::columns::NAME;
use super::read::carry_over;
use super::workload::{SPEC, STATUS};
use super::{BuiltIn, Column, Hooks, Kind, Storage, Subresource, writable};
use crate::field::Errors;
use crate::{condition, names};

/// StorageVersionMigration of storagemigration.k8s.io/v1.
pub static STORAGE_VERSION_MIGRATION: Kind = Kind::built_in(&BuiltIn {
    group: "storagemigration.k8s.io",
    kind: KIND,
    list_kind: "StorageVersionMigrationList",
    plural: "storageversionmigrations",
    singular: "storageversionmigration",
    subresources: &[Subresource::status(KIND, TYPE, writable::STATUS)],
    type_name: TYPE,
    storage: Some(Storage { prefix: "storagemigration.k8s.io/storageversionmigrations", other: None }),
    columns: &[
        // Unlike in most tables, upstream does not mark this column as the name.
        Column { format: "", ..NAME },
        Column::text("Resource", "The resource to migrate.", 0, |migration, _| {
            resource(StorageVersionMigration::of(migration)).into()
        }),
        Column::text("Status", "The state of the migration.", 0, |migration, _| {
            state(StorageVersionMigration::of(migration)).into()
        }),
    ],
    hooks: Hooks {
        prepare_create: |migration, _| migration["status"] = json!({}),
        prepare_update: |new, old| carry_over(new, old, "status"),
        validate,
        validate_update,
        validate_subresource: Some(|_, new, old, errors| validate_status(new, old, errors)),
        unconditional_update: false,
        ..Hooks::NONE
    },
    ..BuiltIn::STORED
});

/// The condition of the one migration that is rewriting a resource.
pub const RUNNING: &str = "Running";

/// The condition of a migration that has rewritten all objects. It is final.
pub const SUCCEEDED: &str = "Succeeded";

/// The condition of a migration that was given up. It is final.
pub const FAILED: &str = "Failed";

const KIND: &str = "StorageVersionMigration";

const TYPE: &str = "io.k8s.api.storagemigration.v1.StorageVersionMigration";

/// Returns the resource to migrate, such as `secrets` or `tabs.example.com`. For a custom resource, that is the name of
/// its CRD.
#[must_use]
pub fn resource(migration: &StorageVersionMigration) -> String {
    let resource = migration.spec().resource();
    match resource.group() {
        "" => resource.resource().to_owned(),
        group => format!("{}.{group}", resource.resource()),
    }
}

fn state(migration: &StorageVersionMigration) -> &str {
    let mut latest_first = migration.status().conditions().iter().rev();
    let state =
        latest_first.find(|entry| entry.status() == "True" && [RUNNING, SUCCEEDED, FAILED].contains(&entry.type_()));
    state.map_or("Unknown", |entry| entry.type_())
}

fn validate(migration: &Value, errors: &mut Errors) {
    let resource = StorageVersionMigration::of(migration).spec().resource();
    let path = SPEC.child("resource");

    let problems = names::dns1035_label(resource.resource());
    if resource.resource().is_empty() {
        errors.required(&path.child("resource"), "resource is required to be set");
    } else if !problems.is_empty() {
        errors.invalid(&path.child("resource"), resource.resource(), problems.join(","));
    }

    let problems = names::dns1123_subdomain(resource.group());
    if !resource.group().is_empty() && !problems.is_empty() {
        errors.invalid(&path.child("group"), resource.group(), problems.join(","));
    }
}

fn validate_update(new: &Value, old: &Value, errors: &mut Errors) {
    let new = StorageVersionMigration::of(new);
    if resource(new) != resource(StorageVersionMigration::of(old)) {
        errors.invalid(&SPEC, new.spec().to_value(), "field is immutable");
    }
}

fn validate_status(new: &Value, old: &Value, errors: &mut Errors) {
    let status = StorageVersionMigration::of(new).status();
    let version = status.resource_version();
    let stored_version = StorageVersionMigration::of(old).status().resource_version();

    let path = STATUS.child("resourceVersion");
    if version.starts_with('0') || !version.bytes().all(|byte| byte.is_ascii_digit()) {
        errors.invalid(&path, version, format!("resource version is not well formed: {version}"));
    }
    if !stored_version.is_empty() && version != stored_version {
        errors.invalid(&path, version, "field is immutable");
    }

    condition::validate(new, errors);

    let mut reject = |why: &str| {
        let conditions: Vec<Value> = status.conditions().iter().map(api_views::Condition::to_value).collect();
        errors.invalid(&STATUS.child("conditions"), conditions, why);
    };
    if condition::holds(new, SUCCEEDED) && condition::holds(new, FAILED) {
        reject("Both success and failed conditions cannot be true at the same time");
    }
    if condition::holds(old, SUCCEEDED) && !condition::holds(new, SUCCEEDED) {
        reject("Success condition cannot be set to false once it is true");
    }
    if condition::holds(old, FAILED) && !condition::holds(new, FAILED) {
        reject("Failed condition cannot be set to false once it is true");
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;

    use super::*;

    fn migration(group: &str, resource: &str) -> Value {
        json!({ "metadata": { "name": "a" }, "spec": { "resource": { "group": group, "resource": resource } } })
    }

    /// Returns a migration whose status has this resource version and these true conditions.
    fn with_status(version: &str, types: &[&str]) -> Value {
        let mut migration = migration("", "secrets");
        migration["status"] = json!({ "resourceVersion": version });
        for kind in types {
            let entry = json!({ "type": *kind, "status": "True", "reason": "Test" });
            condition::set_in(&mut migration, entry, Timestamp::UNIX_EPOCH);
        }
        migration
    }

    #[test]
    fn resource_must_be_well_formed_and_is_immutable() {
        let stored = migration("example.com", "tabs");
        for (group, resource, expect) in [
            ("example.com", "tabs", &[][..]),
            ("", "secrets", &["spec"]),
            ("example.com", "", &["spec.resource.resource", "spec"]),
            ("example.com", "1tabs", &["spec.resource.resource", "spec"]),
            ("example.com", "tabs/status", &["spec.resource.resource", "spec"]),
            ("Example.com", "tabs", &["spec.resource.group", "spec"]),
        ] {
            let mut errors = Errors::new();
            validate(&migration(group, resource), &mut errors);
            validate_update(&migration(group, resource), &stored, &mut errors);

            let fields: Vec<&str> = errors.0.iter().map(|error| error.field.as_str()).collect();
            assert_eq!(fields, expect, "{resource}.{group}");
        }
    }

    #[test]
    fn resource_version_and_outcome_are_final() {
        let check = |old: Value, new: Value, expect: &[&str]| {
            let mut errors = Errors::new();
            validate_status(&new, &old, &mut errors);

            let details: Vec<&str> = errors.0.iter().map(|error| error.detail.as_str()).collect();
            assert_eq!(details, expect, "{old} -> {new}");
        };
        let pending = || with_status("", &[]);

        check(pending(), with_status("12", &[RUNNING]), &[]);
        check(with_status("12", &[RUNNING]), with_status("12", &[RUNNING, SUCCEEDED]), &[]);
        check(with_status("12", &[]), with_status("13", &[]), &["field is immutable"]);
        check(with_status("12", &[]), pending(), &["field is immutable"]);
        for version in ["0", "012", "-1", "a"] {
            check(pending(), with_status(version, &[]), &[&format!("resource version is not well formed: {version}")]);
        }

        let both = "Both success and failed conditions cannot be true at the same time";
        check(pending(), with_status("", &[SUCCEEDED, FAILED]), &[both]);
        check(with_status("", &[SUCCEEDED]), pending(), &["Success condition cannot be set to false once it is true"]);
        check(with_status("", &[FAILED]), pending(), &["Failed condition cannot be set to false once it is true"]);
    }

    #[test]
    fn table_shows_resource_and_latest_state() {
        for (migration, expect) in [
            (migration("example.com", "tabs"), ["a", "tabs.example.com", "Unknown"]),
            (with_status("1", &[RUNNING, "Other"]), ["a", "secrets", "Running"]),
            (with_status("1", &[RUNNING, FAILED]), ["a", "secrets", "Failed"]),
        ] {
            assert_eq!(STORAGE_VERSION_MIGRATION.cells(&migration, Timestamp::UNIX_EPOCH), expect.map(Value::from));
        }
    }
}
