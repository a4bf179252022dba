//! The risks that prevent a stop.

use super::*;
use crate::{Assessment, RollbackScope, assess_rollback};

const WEB: &str = "Deployment/a/web";
const USES_DATA: &str = "volumes: [{name: d, persistentVolumeClaim: {claimName: data}}]";
const DIRECTORY: &str = "hostPath: {path: /srv/data}";
const SHARE: &str = "nfs: {server: nas, path: /data}";

/// Returns the distinct names of the risks. One that cannot be accepted is `-`.
fn names(assessment: &Assessment) -> String {
    let mut names: Vec<&str> = assessment.risks.iter().map(|risk| risk.name.as_deref().unwrap_or("-")).collect();
    names.dedup();
    names.join(" ")
}

#[track_caller]
fn assert_risks(clusters: &Clusters, expected: &str) {
    let plan = clusters.plan();
    assert!(!plan.is_blocked(), "a risk must not prevent the copy: {:#?}", plan.findings);
    assert_eq!(names(&plan.assessment), expected, "{:#?}", plan.assessment.risks);
}

fn unready(object: Value) -> Value {
    with(object, "status: {conditions: []}")
}

fn bare_pod(id: &str, spec: &str) -> Value {
    object(id, &format!("spec: {{nodeName: old, containers: [], {spec}}}"))
}

#[test]
fn every_pod_that_moves_must_stop() {
    let operated = owned(bare_pod("Pod/a/db-1", USES_DATA), &database()[0]);
    let finished = with(operated.clone(), "status: {phase: Succeeded}");
    let set = workload("StatefulSet/a/db", "db");
    let parallel = with(set.clone(), "spec: {podManagementPolicy: Parallel}");
    let pods = vec![pod_of(&set, 0), pod_of(&set, 1)];
    let broken: Vec<Value> = pods.iter().cloned().map(unready).collect();
    let dead = vec![unready(node("old"))];

    for (parts, expected) in [
        (vec![running(WEB, USES_DATA), claim("data", DIRECTORY)], ""),
        (vec![database(), vec![operated.clone()], claim("data", SHARE)], "Pod/a/db-1"),
        (vec![database(), vec![operated.clone()], claim("data", DIRECTORY)], "Pod/a/db-1"),
        (vec![database(), vec![finished], claim("data", DIRECTORY)], ""),
        (vec![vec![operated]], "Pod/a/db-1"),
        (vec![vec![bare_pod("Pod/a/p", "")]], "Pod/a/p"),
        (vec![running(WEB, ""), dead.clone()], "Node/old"),
        (vec![dead.clone()], ""),
        (vec![vec![set.clone()], pods, dead], "- Node/old"),
        (vec![vec![set], broken.clone()], "-"),
        (vec![vec![parallel], broken], ""),
    ] {
        assert_risks(&Clusters::new(parts.concat()), expected);
    }
}

#[test]
fn every_running_pod_must_start() {
    for (spec, expected) in [
        ("nodeSelector: {kubernetes.io/hostname: old}", ""),
        ("nodeName: old", ""),
        ("nodeSelector: {node-role.kubernetes.io/master: 'true'}", ""),
        ("nodeSelector: {zigbee: 'true'}", WEB),
        ("containers: [{resources: {limits: {memory: 8Gi}}}]", WEB),
        ("containers: [{resources: {limits: {a.test/gpu: '1'}}}]", WEB),
        ("containers: [{envFrom: [{secretRef: {name: gone}}]}]", "Secret/a/gone"),
        ("containers: [{envFrom: [{secretRef: {name: gone, optional: true}}]}]", ""),
        ("serviceAccountName: gone", "ServiceAccount/a/gone"),
        (USES_DATA, "PersistentVolumeClaim/a/data"),
    ] {
        assert_risks(&Clusters::new(running(WEB, spec)), expected);
    }
}

#[test]
fn pods_compete_for_the_node_that_has_their_volume() {
    let spec = format!("{USES_DATA}, hostNetwork: true, containers: [{{ports: [{{containerPort: 53}}]}}]");

    for (volume, expected) in [(DIRECTORY, WEB), (SHARE, "")] {
        let parts = [running("Deployment/a/dns", &spec), running(WEB, &spec), claim("data", volume)];
        let mut clusters = Clusters::new(parts.concat());
        clusters.target.push(node("second"));
        assert_risks(&clusters, expected);
    }
}

#[test]
fn data_must_arrive_and_stay_shared() {
    let mounts = |id: &str, path: &str| running(id, &format!("volumes: [{{name: d, hostPath: {{path: {path}}}}}]"));
    let handle = "csi: {driver: d, volumeHandle: h}";

    for (extra, expected) in [
        (mounts(WEB, "/opt/config"), "hostPath:/opt/config"),
        (mounts(WEB, "/dev/ttyUSB0"), "hostPath:/dev/ttyUSB0"),
        (mounts(WEB, "/library"), "hostPath:/library"),
        (mounts(WEB, "/etc/localtime"), ""),
        (mounts("DaemonSet/b/exporter", "/"), ""),
        (mounts("Deployment/b/backup", "/srv"), "Pod/b/backup-0"),
        (claim("media", DIRECTORY), "sharing:data"),
        (claim("media", "local: {path: /srv/data/films}"), "sharing:data"),
        (claim("media", "hostPath: {path: /srv/database}"), ""),
        ([claim("one", handle), claim("two", handle)].concat(), "sharing:one"),
    ] {
        assert_risks(&Clusters::new([claim("data", DIRECTORY), extra].concat()).only("a"), expected);
    }

    let mut clusters = Clusters::new([claim("data", DIRECTORY), running(WEB, USES_DATA)].concat());
    clusters.options.skip.insert(WEB.into());
    assert_risks(&clusters, "Pod/a/web-0");
}

#[test]
fn mounts_that_are_not_copied_are_tested_on_every_possible_node() {
    let mounts = |source: &str| {
        running(WEB, &format!("volumes: [{{name: d, {source}}}], containers: [{{volumeMounts: [{{name: d}}]}}]"))
    };
    let through_claim = |source| [mounts("persistentVolumeClaim: {claimName: data}"), claim("data", source)].concat();

    for (objects, expected) in [
        (mounts(SHARE), Some(("mount:nas:/data", true))),
        (mounts("nfs: {server: nas, path: /data, readOnly: true}"), Some(("mount:nas:/data", false))),
        (mounts("hostPath: {path: /run/a.sock, type: Socket}"), Some(("mount:/run/a.sock", false))),
        (mounts("hostPath: {path: /run/a, type: DirectoryOrCreate}"), None),
        (mounts("iscsi: {}"), Some(("mount:iscsi", false))),
        (through_claim("csi: {driver: smb.csi.k8s.io}"), Some(("mount:a/data", true))),
        (through_claim(DIRECTORY), None),
        (claim("data", SHARE), Some(("mount:a/data", false))),
    ] {
        let mut clusters = Clusters::new(objects);
        clusters.target.extend([node("second"), unready(node("dead"))]);
        let tests = clusters.plan().assessment.mount_tests;

        let found: Vec<_> = tests.values().map(|test| (test.name.as_str(), test.needs_write)).collect();
        assert_eq!(found, Vec::from_iter(expected));
        assert!(tests.values().all(|test| test.nodes.iter().eq(["new", "second"])));
    }
}

#[test]
fn a_client_and_its_service_move_together() {
    for (client, expected) in [
        (object("ConfigMap/a/c", r#"data: {hosts: "one\npg.b:5432"}"#), "Service/b/pg"),
        (object("ConfigMap/a/c", "data: {url: 'sql://u:p@pg-0.pg.b.svc.cluster.local/x'}"), "Service/b/pg"),
        (object("Secret/a/c", "data: {host: cGcuYg==}"), "Service/b/pg"),
        (object("Service/a/c", "spec: {externalName: pg.b.svc}"), "Service/b/pg"),
        (running(WEB, "containers: [{args: [--db=pg.b]}]").remove(1), "Service/b/pg"),
        (object("ConfigMap/a/c", "data: {url: 'https://pg.b.example.com'}"), ""),
    ] {
        let service = object("Service/b/pg", "spec: {selector: {app: pg}}");
        let objects = [running(WEB, ""), running("Deployment/b/pg", ""), vec![service, client]].concat();

        assert_risks(&Clusters::new(objects.clone()).only("a"), expected);
        assert_risks(&Clusters::new(objects.clone()).only("b"), expected);
        assert_risks(&Clusters::new(objects), "");
    }
}

#[test]
fn a_namespace_needs_the_objects_and_operators_outside_it() {
    let referring = |spec: &str| {
        let class = object("StorageClass/fast", "");
        vec![with(database().remove(0), spec), database().remove(1), object("Secret/b/tls", ""), class]
    };
    let protected = vec![
        object("Ingress/a/web", "metadata: {annotations: {middlewares: 'a-zip@kubernetescrd, b-sso@kubernetescrd'}}"),
        object("Middleware/b/sso", "apiVersion: traefik.io/v1"),
    ];
    let checked = [webhook(""), running("Deployment/b/hook", ""), running(WEB, "")].concat();

    for (objects, namespace, expected) in [
        (database(), "a", "Deployment/b/operator"),
        (referring("spec: {refs: [{namespace: b, name: tls}]}"), "a", "Secret/b/tls"),
        (referring("spec: {ref: {kind: StorageClass, name: fast}}"), "a", "StorageClass/fast"),
        (referring("spec: {ref: {name: tls}}"), "a", ""),
        (protected, "a", "Middleware/b/sso"),
        (checked, "b", "MutatingWebhookConfiguration/hook"),
    ] {
        assert_risks(&Clusters::new(objects.clone()).only(namespace), expected);
        assert_risks(&Clusters::new(objects), "");
    }
}

#[test]
fn a_webhook_without_a_server_must_not_reject_the_pods() {
    for (fields, expected) in [("", "MutatingWebhookConfiguration/hook"), ("failurePolicy: Ignore", "")] {
        assert_risks(&Clusters::new([webhook(fields), running(WEB, "")].concat()), expected);
    }
}

#[test]
fn a_second_import_names_what_the_first_left_behind() {
    for (id, change, is_risk) in [
        ("Secret/a/login", Some(""), false),
        ("Secret/a/login", Some("data: {password: Yg==}"), true),
        ("Ingress/a/web", Some("metadata: {annotations: {auth: basic}}"), true),
        ("Service/a/web", Some("spec: {ports: [{port: 81}]}"), true),
        ("RoleBinding/a/revoked", None, true),
    ] {
        let mut clusters = Clusters::new([workload(WEB, "web"), object(id, "")]);
        clusters.run(Stage::Finish);
        clusters.source.pop();
        clusters.source.extend(change.map(|fields| object(id, fields)));
        assert_risks(&clusters, "");

        clusters.target.retain(|object| meta::kind(object) != "Deployment");
        assert_risks(&clusters, if is_risk { id } else { "" });
    }
}

#[test]
fn a_rollback_has_the_same_checks() {
    type Change = fn(&mut Clusters);
    let operate: Change = |clusters| {
        let pod = owned(bare_pod("Pod/a/db-1", ""), clusters.get("Database/a/db"));
        clusters.target.push(pod);
    };
    let cases: [(Change, &str); 6] = [
        (|_| {}, ""),
        (operate, "Pod/a/db-1"),
        (|clusters| clusters.target.push(unready(node("new"))), "Node/new"),
        (|clusters| clusters.source.extend([unready(node("old"))]), WEB),
        (|clusters| clusters.source.retain(|object| meta::name(object) != "web"), WEB),
        (|clusters| clusters.source.retain(|object| meta::name(object) != "data"), "PersistentVolumeClaim/a/data"),
    ];

    for (change, expected) in cases {
        let mut clusters = Clusters::new([database(), running(WEB, USES_DATA), claim("data", DIRECTORY)].concat());
        let plan = clusters.run(Stage::Finish);
        clusters.source.retain(|object| meta::kind(object) != "Pod");
        clusters.target.push(with(pod_of(clusters.get(WEB), 0), "spec: {nodeName: new}"));
        change(&mut clusters);

        let stops = plan.stops.into_iter().map(|workload| workload.id).collect();
        let scope = RollbackScope { stops, copies: plan.volumes, ..RollbackScope::default() };
        assert_eq!(names(&assess_rollback(&clusters.source, &clusters.target, &scope)), expected);
    }
}
