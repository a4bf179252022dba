//! A user of one namespace cannot make Mesh change cluster-wide objects.

use api::kinds::storage_class::{
    HOLD_MOVING, LOCAL, LOCAL_DRAIN_OBSTACLE, LOCAL_DRAINING, LOCAL_HOLD, LOCAL_MOVE_ON_DRAIN, LOCAL_NODE,
};
use api_json::{Value, json};

use crate::authorization::grant;
use crate::cluster::Cluster;
use crate::wire::{Connection, Protocol, TestRequest, check, http_request};

const PODS: &str = "/api/v1/namespaces/default/pods";
const CLAIMS: &str = "/api/v1/namespaces/default/persistentvolumeclaims";
const SYSTEM: &str = "/api/v1/namespaces/kube-system";

fn post(path: &str, name: &str, spec: &Value) -> TestRequest {
    http_request(&format!("POST {path}")).json(&json!({ "metadata": { "name": name }, "spec": spec }))
}

fn patch(path: &str, patch: &Value) -> TestRequest {
    http_request(&format!("PATCH {path}")).json(patch).with("content-type", "application/merge-patch+json")
}

fn claim_spec(class: &str, size: &str) -> Value {
    json!({ "storageClassName": class, "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": size } } })
}

async fn has_annotation(admin: &mut Connection, path: &str, key: &str) -> bool {
    let object = check(admin, http_request(&format!("GET {path}")), 200, "").await.json();
    api::meta::annotation(&object, key).is_some()
}

#[tokio::test]
async fn k3s_prerequisites_need_the_permission_to_provide_them() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let resources = ["pods", "persistentvolumeclaims", "namespaces"];
    grant(&mut admin, "ed", json!([{ "apiGroups": [""], "resources": resources, "verbs": ["*"] }])).await;

    let selector = json!({ "node-role.kubernetes.io/master": "true" });
    let pod = json!({ "nodeSelector": selector, "containers": [{ "name": "c", "image": "i" }] });
    let claim = claim_spec("local-path", "1Mi");

    for (path, spec, key) in [(PODS, pod, "mesh.dev/label-master"), (CLAIMS, claim, "mesh.dev/create-local-path")] {
        let created = check(&mut admin, post(path, "eds", &spec).with("impersonate-user", "ed"), 201, "").await;
        assert!(created.header("warning").contains("administrator"));

        let request = patch(SYSTEM, &json!({ "metadata": { "annotations": { key: "" } } }));
        check(&mut admin, request.with("impersonate-user", "ed"), 403, key).await;

        // An administrator asks for nothing by labelling that object, or with a dry run.
        let mut labelled = created.json();
        labelled["metadata"]["labels"] = json!({ "seen": "yes" });
        check(&mut admin, http_request(&format!("PUT {path}/eds")).json(&labelled), 200, "").await;
        check(&mut admin, post(&format!("{path}?dryRun=All"), "own", &spec), 201, "").await;
        assert!(!has_annotation(&mut admin, SYSTEM, key).await);

        check(&mut admin, post(path, "own", &spec), 201, "").await;
        assert!(has_annotation(&mut admin, SYSTEM, key).await);
    }
}

#[tokio::test]
async fn deleted_claim_grows_only_if_its_class_allows() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let claim = format!("{CLAIMS}/data");

    check(&mut admin, post(CLAIMS, "data", &claim_spec("fixed", "1Mi")), 201, "").await;
    check(&mut admin, patch(&format!("{claim}/status"), &json!({ "status": { "phase": "Bound" } })), 200, "").await;
    check(&mut admin, http_request(&format!("DELETE {claim}")), 200, "deletionTimestamp").await;

    check(&mut admin, patch(&claim, &json!({ "spec": claim_spec("fixed", "1Ti") })), 403, "must support resize").await;
}

#[tokio::test]
async fn eviction_moves_only_a_volume_that_is_bound_to_the_claim() {
    const VOLUME: &str = "/api/v1/persistentvolumes/data";

    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let moves = json!({ "metadata": { "annotations": { LOCAL_MOVE_ON_DRAIN: "true" } } });
    check(&mut admin, patch("/apis/storage.k8s.io/v1/storageclasses/local", &moves), 200, "").await;
    check(&mut admin, post("/api/v1/nodes", "n1", &json!({ "unschedulable": true })), 201, "").await;
    check(&mut admin, post("/api/v1/nodes", "n2", &json!({})), 201, "").await;

    let volume = json!({
        "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Mi" },
        "csi": { "driver": LOCAL, "volumeHandle": "data" },
        "claimRef": { "namespace": "other", "name": "data", "uid": "other" },
    });
    check(&mut admin, post("/api/v1/persistentvolumes", "data", &volume), 201, "").await;

    let mut claim = claim_spec("local", "1Mi");
    claim["volumeName"] = "data".into();
    let claim = check(&mut admin, post(CLAIMS, "data", &claim), 201, "").await.json();

    let pod = json!({
        "nodeName": "n1", "containers": [{ "name": "c", "image": "i" }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
    });
    for (name, bound_uid, code) in [("stranger", "other", 201), ("owner", api::meta::uid(&claim), 429)] {
        check(&mut admin, patch(VOLUME, &json!({ "spec": { "claimRef": { "uid": bound_uid } } })), 200, "").await;
        check(&mut admin, post(PODS, name, &pod), 201, "").await;
        let running = json!({ "status": { "phase": "Running" } });
        check(&mut admin, patch(&format!("{PODS}/{name}/status"), &running), 200, "").await;

        let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": name } });
        check(&mut admin, http_request(&format!("POST {PODS}/{name}/eviction")).json(&eviction), code, "").await;
        assert_eq!(has_annotation(&mut admin, VOLUME, LOCAL_DRAINING).await, code == 429);
    }

    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": "owner" } });
    let evict = || http_request(&format!("POST {PODS}/owner/eviction")).json(&eviction);

    // During the copy, client-go retries soon, so that few changes are left for the downtime.
    assert_eq!(check(&mut admin, evict(), 429, "is copied to another node").await.header("retry-after"), "1");

    // A drain that cannot continue prints the reason at once.
    let blocked = json!({ "metadata": { "annotations": { LOCAL_DRAIN_OBSTACLE: "no other node fits" } } });
    check(&mut admin, patch(VOLUME, &blocked), 200, "").await;
    let rejection = check(&mut admin, evict(), 429, "which has failed: no other node fits").await;
    assert_eq!(rejection.header("retry-after"), "");

    // A volume that is not meant to move delays nothing.
    let stays = json!({ "metadata": { "annotations": { LOCAL_MOVE_ON_DRAIN: "false" } } });
    check(&mut admin, patch("/apis/storage.k8s.io/v1/storageclasses/local", &stays), 200, "").await;
    assert!(check(&mut admin, evict(), 201, "").await.header("warning").contains("stays on n1"));
}

const DRAINED_VOLUME: &str = "/api/v1/persistentvolumes/data";

/// Starts a cluster whose only node `n1` is cordoned. Its pod `db` runs with a volume that should fail over, but has no
/// replica.
async fn cluster_with_drained_volume() -> Cluster {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    check(&mut admin, post("/api/v1/nodes", "n1", &json!({ "unschedulable": true })), 201, "").await;

    let fails_over = json!({ "metadata": { "annotations": { "local.mesh.dev/failover-after": "90s" } } });
    check(&mut admin, patch("/apis/storage.k8s.io/v1/storageclasses/local", &fails_over), 200, "").await;

    let mut claim = claim_spec("local", "1Mi");
    claim["volumeName"] = "data".into();
    let claim = check(&mut admin, post(CLAIMS, "data", &claim), 201, "").await.json();

    let volume = json!({
        "storageClassName": "local", "accessModes": ["ReadWriteOnce"], "capacity": { "storage": "1Mi" },
        "csi": { "driver": LOCAL, "volumeHandle": "data" },
        "claimRef": { "namespace": api::meta::namespace(&claim), "name": "data", "uid": api::meta::uid(&claim) },
        "nodeAffinity": { "required": { "nodeSelectorTerms": [{
            "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["n1"] }],
        }] } },
    });
    check(&mut admin, post("/api/v1/persistentvolumes", "data", &volume), 201, "").await;

    check(&mut admin, post(PODS, "db", &pod_with_volume("n1")), 201, "").await;
    check(&mut admin, patch(&format!("{PODS}/db/status"), &json!({ "status": { "phase": "Running" } })), 200, "").await;
    cluster
}

fn pod_with_volume(node: &str) -> api_json::Value {
    json!({
        "nodeName": node, "containers": [{ "name": "c", "image": "i" }],
        "volumes": [{ "name": "data", "persistentVolumeClaim": { "claimName": "data" } }],
    })
}

#[tokio::test]
async fn eviction_waits_for_a_failover_volume_without_a_replica_unless_the_node_is_alone() {
    let cluster = cluster_with_drained_volume().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": "db" } });
    let evict = || http_request(&format!("POST {PODS}/db/eviction?dryRun=All")).json(&eviction);

    assert!(check(&mut admin, evict(), 201, "").await.header("warning").contains("stays on n1"));

    check(&mut admin, post("/api/v1/nodes", "n2", &json!({ "unschedulable": true })), 201, "").await;
    check(&mut admin, evict(), 429, "is copied to another node").await;

    let never = json!({ "metadata": { "annotations": { "local.mesh.dev/failover-after": "never" } } });
    check(&mut admin, patch("/apis/storage.k8s.io/v1/storageclasses/local", &never), 200, "").await;
    check(&mut admin, evict(), 201, "").await;
}

#[tokio::test]
async fn eviction_of_a_terminating_pod_and_of_its_replacement_waits_for_the_whole_move() {
    let cluster = cluster_with_drained_volume().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    check(&mut admin, post("/api/v1/nodes", "n2", &json!({})), 201, "").await;

    let eviction = json!({ "apiVersion": "policy/v1", "kind": "Eviction", "metadata": { "name": "db" } });
    let evict = || http_request(&format!("POST {PODS}/db/eviction")).json(&eviction);
    let dry_run = || http_request(&format!("POST {PODS}/db/eviction?dryRun=All")).json(&eviction);
    let annotate = |annotations| patch(DRAINED_VOLUME, &json!({ "metadata": { "annotations": annotations } }));

    check(&mut admin, http_request(&format!("DELETE {PODS}/db")), 200, "").await;
    check(&mut admin, evict(), 429, "").await;
    assert!(has_annotation(&mut admin, DRAINED_VOLUME, LOCAL_DRAINING).await);

    check(&mut admin, annotate(json!({ LOCAL_HOLD: HOLD_MOVING })), 200, "").await;
    check(&mut admin, evict(), 429, "").await;

    check(&mut admin, http_request(&format!("DELETE {PODS}/db?gracePeriodSeconds=0")), 200, "").await;
    check(&mut admin, post(PODS, "db", &pod_with_volume("")), 201, "").await;
    check(&mut admin, evict(), 429, "").await;

    // The pod was deleted in order to leave a volume that cannot move.
    check(&mut admin, annotate(json!({ LOCAL_HOLD: null, LOCAL_DRAIN_OBSTACLE: "no room" })), 200, "").await;
    assert!(check(&mut admin, dry_run(), 201, "").await.header("warning").contains("stays on n1"));

    check(&mut admin, annotate(json!({ LOCAL_NODE: "n2", LOCAL_DRAIN_OBSTACLE: null })), 200, "").await;
    check(&mut admin, evict(), 201, "").await;
}
