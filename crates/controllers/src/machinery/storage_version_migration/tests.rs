//! Tests of the order of migrations, and of their steps.

use super::*;

fn migration(name: &str, group: &str, resource: &str) -> StorageVersionMigration {
    let spec = json!({ "resource": { "group": group, "resource": resource } });
    json!({ "metadata": { "name": name, "creationTimestamp": "2026-01-01T00:00:00Z" }, "spec": spec }).into()
}

fn with_true(mut migration: StorageVersionMigration, kind: &str) -> StorageVersionMigration {
    condition::set_in(migration.as_value_mut(), json!({ "type": kind, "status": "True" }), Timestamp::UNIX_EPOCH);
    migration
}

/// Returns a CRD whose storage version has changed from v1 to v2.
fn definition() -> CustomResourceDefinition {
    let schema = json!({ "openAPIV3Schema": { "type": "object" } });
    let version = |name: &str| json!({ "name": name, "served": true, "storage": name == "v2", "schema": schema });
    let names = json!({ "plural": "tabs", "kind": "Tab" });
    let established = json!({ "type": "Established", "status": "True" });

    CustomResourceDefinition::from(json!({
        "metadata": { "name": "tabs.example.com", "generation": 2 },
        "spec": { "group": "example.com", "names": names, "versions": [version("v1"), version("v2")] },
        "status": { "acceptedNames": names, "conditions": [established], "storedVersions": ["v1", "v2"] },
    }))
}

struct Case {
    migration: StorageVersionMigration,
    definition: Option<CustomResourceDefinition>,
}

impl Case {
    fn custom() -> Self {
        Self { migration: migration("a", "example.com", "tabs"), definition: Some(definition()) }
    }

    /// Applies the planned writes until the migration ends, waits or rewrites objects. Returns the steps.
    fn run(&mut self, outcome: Option<&Outcome>) -> Vec<String> {
        let catalog = Catalog::built_in();
        let mut steps = Vec::new();

        while !current_by_resource([self.migration.clone()]).is_empty() {
            assert!(steps.len() < 5, "{steps:?}");
            let definition = self.definition.as_ref();
            let now = Timestamp::UNIX_EPOCH;
            let input = MigrationInput { migration: &self.migration, definition, catalog: &catalog, revision: 7, now };

            match plan(&input, outcome) {
                Step::UpdateStatus(changed) => {
                    let conditions = changed.status().conditions().iter().filter(|entry| entry.status() == "True");
                    steps.push(conditions.map(|entry| entry.type_()).collect());
                    self.migration = changed;
                }
                Step::MarkDefinition(changed) | Step::ReleaseDefinition(changed) => {
                    let mark = &changed.status().conditions()[1];
                    steps.push(format!(
                        "{} {}",
                        mark.reason(),
                        Value::from(changed.status().stored_versions().to_vec())
                    ));
                    self.definition = Some(changed);
                }
                Step::Rewrite { kind, checkpoint } => {
                    steps.push(format!("rewrite {} up to {checkpoint}", kind.api_version()));
                    break;
                }
                Step::AwaitResource => {
                    steps.push("wait".to_owned());
                    break;
                }
            }
        }
        steps
    }

    fn edit_definition(&mut self, patch: &Value) {
        api::patch::merge_parsed(self.definition.as_mut().unwrap().as_value_mut(), patch);
    }
}

const MARKED: &str = r#"MigrationRunning ["v1","v2"]"#;
const REWRITE: &str = "rewrite example.com/v2 up to 7";

#[test]
fn one_migration_runs_for_each_resource() {
    let secrets = |name: &str| migration(name, "", "secrets");
    let mut oldest = secrets("z");
    api::meta::set_creation_timestamp(oldest.as_value_mut(), "2025-01-01T00:00:00Z");

    for (migrations, expect) in [
        (vec![secrets("b"), secrets("a"), migration("c", "apps", "deployments")], &["c", "a"][..]),
        (vec![secrets("a"), oldest.clone()], &["z"]),
        (vec![oldest, with_true(secrets("b"), RUNNING)], &["b"]),
        (vec![with_true(secrets("a"), SUCCEEDED), with_true(secrets("b"), FAILED), secrets("c")], &["c"]),
    ] {
        let current = current_by_resource(migrations);
        assert_eq!(current.values().map(|migration| migration.metadata().name()).collect::<Vec<_>>(), expect);
    }
}

#[test]
fn success_shortens_stored_versions_before_the_migration_ends() {
    let mut case = Case::custom();
    assert_eq!(case.run(None), [MARKED, "Running", REWRITE]);
    assert_eq!(case.run(None), [REWRITE], "a new leader continues");
    assert_eq!(case.run(Some(&Outcome::Succeeded)), [r#"MigrationSucceeded ["v2"]"#, "Succeeded"]);
}

#[test]
fn stored_versions_stay_after_a_failure_or_a_change_of_the_crd() {
    const FAILURE: &str = r#"MigrationFailed ["v1","v2"]"#;
    let started = || {
        let mut case = Case::custom();
        case.run(None);
        case
    };

    assert_eq!(started().run(Some(&Outcome::Failed("broken".to_owned()))), [FAILURE, "Failed"]);

    let mut changed = started();
    changed.edit_definition(&json!({ "metadata": { "generation": 3 } }));
    assert_eq!(changed.run(None), [REWRITE]);
    assert_eq!(changed.run(Some(&Outcome::Succeeded)), [r#"MigrationSucceeded ["v1","v2"]"#, "Succeeded"]);

    let mut ended_by_client = started();
    ended_by_client.migration = with_true(ended_by_client.migration, SUCCEEDED);
    assert_eq!(ended_by_client.run(None), [FAILURE, "Succeeded"]);
}

#[test]
fn mark_of_a_deleted_migration_is_replaced() {
    let mut case = Case::custom();
    case.run(None);
    case.migration = Case::custom().migration;
    case.edit_definition(&json!({ "metadata": { "generation": 3 } }));

    assert_eq!(case.run(None), [MARKED, "Running", REWRITE]);
    assert_eq!(case.run(Some(&Outcome::Succeeded))[0], r#"MigrationSucceeded ["v2"]"#);
}

#[test]
fn writes_through_another_version_if_the_storage_version_is_not_served() {
    let mut case = Case::custom();
    case.definition.as_mut().unwrap().as_value_mut()["spec"]["versions"][1]["served"] = false.into();
    assert_eq!(case.run(None), [MARKED, "Running", "rewrite example.com/v1 up to 7"]);
}

#[test]
fn only_stored_resources_are_rewritten() {
    for (group, resource, expect) in [
        ("", "secrets", &["Running", "rewrite v1 up to 7"][..]),
        ("autoscaling", "horizontalpodautoscalers", &["Running", "rewrite autoscaling/v2 up to 7"]),
        ("authentication.k8s.io", "tokenreviews", &["Failed"]),
        ("example.com", "tabs", &["Running", "wait"]),
    ] {
        let mut case = Case { migration: migration("a", group, resource), definition: None };
        assert_eq!(case.run(None), expect, "{resource}");
    }
}
