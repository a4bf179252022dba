//! Runs the same adoption cases against every workload controller.

use api::kinds::controller_revision::CONTROLLER_REVISION;
use api::kinds::daemon_set::DAEMON_SET;
use api::kinds::deployment::DEPLOYMENT;
use api::kinds::job::JOB;
use api::kinds::node::NODE;
use api::kinds::replica_set::REPLICA_SET;
use api::kinds::replication_controller::REPLICATION_CONTROLLER;
use api::kinds::stateful_set::STATEFUL_SET;
use api_json::json;

use super::*;
use crate::workload::controller_revision::REVISION_LABEL;
use crate::world::World;
use crate::{Controller, daemon_set, deployment, job, replica_set, stateful_set};

/// The maximum number of runs for a workload to converge.
const STEPS: usize = 20;

/// A workload named `web` with one replica.
struct Workload {
    world: World,
    controller: &'static Controller,
}

impl Workload {
    fn settled(kind: &Kind) -> Self {
        let controller = match kind.kind() {
            "DaemonSet" => &daemon_set::CONTROLLER,
            "Deployment" => &deployment::CONTROLLER,
            "Job" => &job::CONTROLLER,
            "ReplicaSet" => &replica_set::CONTROLLER,
            "ReplicationController" => &replica_set::REPLICATION,
            _ => &stateful_set::CONTROLLER,
        };

        let labels = json!({ "app": "x" });
        let selector = if kind.group().is_empty() { labels.clone() } else { json!({ "matchLabels": labels }) };
        let template = json!({
            "metadata": { "labels": labels },
            "spec": {
                "containers": [{ "name": "c", "image": "a:1" }],
                "volumes": [
                    { "name": "share", "nfs": { "server": "nas", "path": "/", "readOnly": false } },
                    { "name": "scratch", "ephemeral": { "volumeClaimTemplate": { "spec": {} } } },
                ],
            },
        });
        let spec = json!({ "replicas": 1, "manualSelector": true, "selector": selector, "template": template });

        let mut world = World::default().with(&NODE, "", "node", json!({}));
        world.create(kind, "n", json!({ "metadata": { "name": "web" }, "spec": spec }));
        let mut workload = Self { world, controller };
        workload.settle();
        workload
    }

    /// Reconciles the owner until nothing is left to do, and returns the creations and deletions.
    fn settle(&mut self) -> Vec<String> {
        let mut changes = Vec::new();
        for _ in 0..STEPS {
            let mut actions = self.world.step(self.controller, &Key::new("n", "web"));
            if actions.is_empty() {
                return changes;
            }

            actions.retain(|action| action.starts_with("create") || action.starts_with("delete"));
            changes.extend(actions);
            self.world.run_pods();
        }
        panic!("{} did not converge: {changes:?}", self.controller.name);
    }

    fn first(&self, kind: &Kind) -> Value {
        Value::clone(&self.world.list(kind, "n").next().unwrap())
    }

    /// Merges a patch into the first object of a kind, and returns its name.
    fn patch(&mut self, kind: &Kind, patch: &Value) -> String {
        let name = meta::name(&self.first(kind)).to_owned();
        self.world.change(kind, "n", &name, |object| api::patch::merge(object, patch.to_string().as_bytes()).unwrap());
        name
    }

    /// Runs each key that a resync of the object enqueues once, and returns whether the object then has a controller.
    fn resync(&mut self, kind: &Kind, name: &str) -> bool {
        let object = Value::clone(&self.world.object(kind, "n", name));
        for key in self.world.enqueued(self.controller, kind, "n", name, None, Some(object)) {
            self.world.step(self.controller, &key);
        }
        controller_of(&self.world.object(kind, "n", name)).is_some()
    }
}

/// Each owner's kind, with a kind that it adopts.
const PAIRS: [(&Kind, &Kind); 8] = [
    (&REPLICA_SET, &POD),
    (&REPLICATION_CONTROLLER, &POD),
    (&JOB, &POD),
    (&STATEFUL_SET, &POD),
    (&DAEMON_SET, &POD),
    (&DEPLOYMENT, &REPLICA_SET),
    (&STATEFUL_SET, &CONTROLLER_REVISION),
    (&DAEMON_SET, &CONTROLLER_REVISION),
];

#[test]
fn owner_adopts_an_orphan_instead_of_replacing_it() {
    for (owner, dependent) in PAIRS {
        for references in [Value::Null, json!([{ "kind": owner.kind(), "name": "web", "uid": "u-web" }])] {
            let mut workload = Workload::settled(owner);
            let name = workload.patch(dependent, &json!({ "metadata": { "ownerReferences": references } }));
            let case = format!("{} of {}", dependent.kind(), owner.kind());

            // The owner's key can run before the orphan's.
            assert_eq!(workload.settle(), [""; 0], "{case}");
            assert!(workload.resync(dependent, &name), "{case}");
            assert_eq!(meta::owner_references(&workload.first(dependent)).len(), 1, "{case}");
        }
    }
}

#[test]
fn adopts_and_releases_by_the_state_of_the_dependent() {
    let orphaned = json!({ "ownerReferences": null });
    let relabeled = json!({ "labels": { "app": "y" } });
    let terminating = json!({ "ownerReferences": null, "deletionTimestamp": "2026-01-01T00:00:00Z" });

    // Whether the dependent ends up owned (`+`), for each of `PAIRS`.
    for (metadata, phase, expected) in [
        (&orphaned, "Running", "++++++++"),
        (&orphaned, "Failed", "--++++++"),
        (&terminating, "Running", "--------"),
        (&relabeled, "Running", "------+-"),
        (&relabeled, "Failed", "++----+-"),
    ] {
        let mut outcomes = String::new();
        for (owner, dependent) in PAIRS {
            let mut workload = Workload::settled(owner);
            let name = workload.patch(dependent, &json!({ "metadata": metadata, "status": { "phase": phase } }));
            outcomes.push(if workload.resync(dependent, &name) { '+' } else { '-' });
        }
        assert_eq!(outcomes, expected, "{phase} {metadata}");
    }
}

#[test]
fn ignores_a_copy_in_another_namespace() {
    for (owner, dependent) in PAIRS {
        let mut workload = Workload::settled(owner);
        let copy = workload.first(dependent);
        workload.world = workload.world.with(dependent, "other", "web-7", copy);

        assert_eq!(workload.world.planned(workload.controller, &Key::new("n", "web")), [""; 0], "{}", owner.kind());
    }
}

/// Returns an orphaned revision of the workload's template, serialized as Kubernetes 1.33 does.
fn revision_from_1_33(image: &str) -> Value {
    let claim =
        json!({ "metadata": { "creationTimestamp": null }, "spec": { "resources": {}, "volumeMode": "Filesystem" } });
    let template = json!({
        "$patch": "replace",
        "metadata": { "creationTimestamp": null, "labels": { "app": "x" } },
        "spec": {
            "containers": [{
                "name": "c", "image": image, "imagePullPolicy": "IfNotPresent", "resources": {},
                "terminationMessagePath": "/dev/termination-log", "terminationMessagePolicy": "File",
            }],
            "dnsPolicy": "ClusterFirst", "restartPolicy": "Always", "schedulerName": "default-scheduler",
            "securityContext": {}, "terminationGracePeriodSeconds": 30,
            "volumes": [
                { "name": "share", "nfs": { "server": "nas", "path": "/" } },
                { "name": "scratch", "ephemeral": { "volumeClaimTemplate": claim } },
            ],
        },
    });
    json!({
        "metadata": { "name": "web-old", "labels": { "app": "x", REVISION_LABEL: "web-old" } },
        "revision": 5,
        "data": { "spec": { "template": template } },
    })
}

#[test]
fn revision_of_another_release_restarts_pods_only_if_its_template_differs() {
    for owner in [&STATEFUL_SET, &DAEMON_SET] {
        for (image, has_own_revision, has_imported_pod, restarts) in [
            ("a:1", false, true, false),
            ("a:1", true, true, false),
            ("a:1", true, false, false),
            ("a:0", true, false, false),
            ("a:0", false, true, true),
        ] {
            let mut workload = Workload::settled(owner);
            if !has_own_revision {
                let own = workload.first(&CONTROLLER_REVISION);
                workload.world = workload.world.without(&CONTROLLER_REVISION, "n", meta::name(&own));
            }
            workload.world.create(&CONTROLLER_REVISION, "n", revision_from_1_33(image));

            // With this label, a DaemonSet's pod would count as up to date whatever its revision.
            let mut labels = json!({ "pod-template-generation": null });
            if has_imported_pod {
                labels[REVISION_LABEL] = "web-old".into();
            }
            workload.patch(&POD, &json!({ "metadata": { "labels": labels } }));

            let changes = workload.settle();
            let has_restarted = changes.iter().any(|change| change.starts_with("delete pods"));
            assert_eq!(has_restarted, restarts, "{} {image} {has_own_revision}: {changes:?}", owner.kind());
        }
    }
}
