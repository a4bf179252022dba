//! Limits of a write: size, depth, list items and selectors.

use api::kinds::config_map::CONFIG_MAP;
use api::kinds::controller_revision::CONTROLLER_REVISION as REVISION;
use api::kinds::pod::POD;
use api::kinds::rbac::ROLE;
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{Config, object};
use store::{Command, MemoryStorage, RequestId, State};

use crate::cluster::{cluster, cluster_on};

fn nested(levels: usize, key: &str) -> Value {
    (0..levels).fold(json!({}), |inner, _| json!({ key: inner }))
}

#[tokio::test]
async fn patched_object_can_be_written_back() {
    let (_server, admin) = cluster().await;
    let mut codes = Vec::new();
    for levels in 90..=99 {
        let name = format!("m{levels}");
        admin.create(&CONFIG_MAP, "default", &json!({ "metadata": { "name": name } })).await.unwrap();
        // `fieldsV1` is free-form and lies four levels below the object.
        let entry = json!({ "manager": "m", "operation": "Update", "fieldsV1": nested(levels, "f:a") });
        let patch = json!([{ "op": "add", "path": "/metadata/managedFields", "value": [entry] }]);
        let patched = admin.patch(&CONFIG_MAP, "default", &name, "", &patch, PatchType::JsonPatch).await;
        codes.push(patched.map_or_else(|error| error.code(), |_| 200));
        let stored = admin.get(&CONFIG_MAP, "default", &name).await.unwrap();
        admin.update(&CONFIG_MAP, "", &stored).await.unwrap();
    }
    assert_eq!(codes, [200, 200, 200, 200, 200, 200, 422, 422, 422, 422]);
}

#[tokio::test]
async fn too_deep_stored_object_can_be_read_and_deleted() {
    let storage = MemoryStorage::new(State::default());
    let (_server, admin) = cluster_on(&storage, Config::default()).await;
    for (levels, can_update) in [(110, true), (130, false), (400, false)] {
        let name = format!("r{levels}");
        let metadata = json!({ "name": name, "finalizers": ["example.com/f"] });
        let revision = json!({ "metadata": metadata, "revision": 1, "data": {} });
        let mut deep = admin.create(&REVISION, "default", &revision).await.unwrap();
        deep["data"] = nested(levels, "a");
        let put = object::put(&REVISION, object::key(&REVISION, "default", &name), &deep);
        storage.apply(&Command { request: RequestId(levels as u128), guards: vec![], ops: vec![put] });

        let merge = async |metadata: Value| {
            admin.patch(&REVISION, "default", &name, "", &json!({ "metadata": metadata }), PatchType::MergePatch).await
        };
        let listed = admin.list(&REVISION, "default", &[]).await.unwrap();
        assert_eq!(object::served(&REVISION, &listed.records[0])["metadata"]["name"], name);
        assert_eq!(merge(json!({ "labels": { "a": "b" } })).await.is_ok(), can_update, "{levels} levels");
        admin.delete(&REVISION, "default", &name, &Value::Null).await.unwrap();
        merge(json!({ "finalizers": null })).await.unwrap();
        assert_eq!(admin.get(&REVISION, "default", &name).await.unwrap_err().code(), 404);
    }
}

#[tokio::test]
async fn too_many_list_items_or_selector_requirements_are_rejected() {
    let (_server, admin) = cluster().await;
    let containers = vec![json!({}); api::bounds::LIST_OBJECTS_MAX + 1];
    let pod = json!({ "metadata": { "name": "p" }, "spec": { "containers": containers } });
    let error = admin.create(&POD, "default", &pod).await.unwrap_err();
    assert!(
        error.code() == 422 && error.to_string().ends_with("at most 50000 objects in total, found 50001"),
        "{error}"
    );
    for (count, code) in [(100, 200), (101, 400)] {
        let selector = vec!["!a"; count].join(",");
        let listed = admin.list(&POD, "default", &[("labelSelector", &selector)]).await;
        assert_eq!(listed.map_or_else(|error| error.code(), |_| 200), code);
    }
}

#[tokio::test]
async fn patches_cannot_grow_an_object_beyond_the_limit_of_the_store() {
    let (_server, admin) = cluster().await;
    let rule = json!({ "verbs": ["get"], "apiGroups": [""], "resources": ["a"] });
    admin.create(&ROLE, "default", &json!({ "metadata": { "name": "r" }, "rules": [rule] })).await.unwrap();

    let patch = json!([{ "op": "add", "path": "/rules/0/resources/-", "value": "x".repeat(3_000_000) }]);
    let grow = async || admin.patch(&ROLE, "default", "r", "", &patch, PatchType::JsonPatch).await.map(drop);
    grow().await.unwrap();
    grow().await.unwrap();

    let error = grow().await.unwrap_err();
    assert_eq!((error.code(), error.to_string().as_str()), (413, "Request entity too large: limit is 8388608"));
}
