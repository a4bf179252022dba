//! How long pods tolerate an unreachable node by default.

use api::kinds::persistent_volume::PERSISTENT_VOLUME;
use api::kinds::persistent_volume_claim::PERSISTENT_VOLUME_CLAIM;
use api::kinds::pod::POD;
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{Client, Config};
use store::{MemoryStorage, State};

use crate::cluster::{cluster, cluster_on};

async fn create(admin: &Client, owner: &str, mut spec: Value) -> Value {
    spec["containers"] = json!([{ "name": "c", "image": "i" }]);
    let owners: Vec<Value> = owner
        .rsplit_once('/')
        .map(|(version, kind)| json!({ "apiVersion": version, "kind": kind, "name": "o", "uid": "u", "controller": true }))
        .into_iter()
        .collect();
    let pod = json!({ "metadata": { "generateName": "p-", "ownerReferences": owners }, "spec": spec });
    admin.create(&POD, "default", &pod).await.unwrap()
}

fn seconds(pod: &Value) -> i64 {
    let mut tolerations = pod["spec"]["tolerations"].as_array().unwrap().iter();
    let found = tolerations.find(|one| one["key"] == "node.kubernetes.io/unreachable");
    found.unwrap()["tolerationSeconds"].as_i64().unwrap()
}

#[tokio::test]
async fn only_replaceable_pods_are_evicted_early() {
    const SET: &str = "apps/v1/ReplicaSet";
    let (_server, admin) = cluster().await;
    let on_node = json!({ "nodeSelectorTerms": [{ "matchExpressions": [{ "key": "kubernetes.io/hostname", "operator": "In", "values": ["n"] }] }] });
    let local = json!({ "local": { "path": "/v" }, "nodeAffinity": { "required": on_node } });
    for (name, mut spec) in [("local", local), ("nfs", json!({ "nfs": { "server": "s", "path": "/v" } }))] {
        let modes = json!(["ReadWriteOnce"]);
        let size = json!({ "storage": "1Gi" });
        let claim = json!({ "accessModes": modes, "resources": { "requests": size }, "volumeName": name });
        (spec["accessModes"], spec["capacity"]) = (modes, size);
        admin.create(&PERSISTENT_VOLUME, "", &json!({ "metadata": { "name": name }, "spec": spec })).await.unwrap();
        let claim = json!({ "metadata": { "name": name }, "spec": claim });
        admin.create(&PERSISTENT_VOLUME_CLAIM, "default", &claim).await.unwrap();
    }
    let claim = |name: &str| json!({ "volumes": [{ "name": "v", "persistentVolumeClaim": { "claimName": name } }] });
    let cases = [
        (SET, json!({}), 10),
        (SET, json!({ "volumes": [{ "name": "v", "emptyDir": {} }] }), 10),
        (SET, claim("nfs"), 10),
        (SET, claim("local"), 300),
        (SET, claim("unbound"), 300),
        (SET, json!({ "volumes": [{ "name": "v", "hostPath": { "path": "/v" } }] }), 300),
        (SET, json!({ "nodeName": "n" }), 300),
        (SET, json!({ "nodeSelector": { "kubernetes.io/hostname": "n" } }), 300),
        (
            SET,
            json!({ "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": on_node } } }),
            300,
        ),
        ("apps/v1/StatefulSet", json!({}), 300),
        ("batch/v1/Job", json!({}), 300),
        ("", json!({}), 300),
    ];
    for (owner, spec, expect) in cases {
        assert_eq!(seconds(&create(&admin, owner, spec.clone()).await), expect, "{owner} {spec}");
    }
}

#[tokio::test]
async fn durations_are_configurable_and_survive_updates() {
    let config =
        Config { unreachable_toleration_seconds: 900, replaceable_toleration_seconds: 45, ..Config::default() };
    let (_server, admin) = cluster_on(&MemoryStorage::new(State::default()), config).await;
    for (owner, expect) in [("apps/v1/ReplicaSet", 45), ("", 900)] {
        let pod = create(&admin, owner, json!({})).await;
        let without = json!({ "spec": { "tolerations": null } });
        let patched = admin.patch(&POD, "default", api::meta::name(&pod), "", &without, PatchType::MergePatch).await;
        assert_eq!((seconds(&pod), seconds(&patched.unwrap())), (expect, expect));
    }
}
