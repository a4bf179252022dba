//! Deleting the Node of a machine that is still a member.

use api::kinds::node::{MEMBER_ID, NODE};
use api_json::{Value, json};
use apiserver::client::PatchType;
use apiserver::{Client, Config, saved_nodes};
use membership_core::{NodeId, keys, member};
use store::{Command, Freshness, MemoryStorage, Op, RequestId, State, Storage};

use crate::cluster::cluster_on;

async fn write(storage: &MemoryStorage, op: Op) {
    storage.propose(Command { request: RequestId(rand::random()), guards: Vec::new(), ops: vec![op] }).await.unwrap();
}

async fn add_member(storage: &MemoryStorage, name: &str, id: NodeId) {
    let record = json!({
        "id": id, "name": name, "key": "00".repeat(32), "addresses": [], "apiAddresses": [], "role": "worker",
    });
    write(storage, member::put(keys::member(id), &record)).await;
}

async fn register(client: &Client, name: &str, id: NodeId) -> Value {
    let node = json!({ "metadata": { "name": name, "annotations": { MEMBER_ID: id } } });
    client.create(&NODE, "", &node).await.unwrap()
}

async fn patch(client: &Client, name: &str, patch: Value) {
    client.patch(&NODE, "", name, "", &patch, PatchType::MergePatch).await.unwrap();
}

async fn delete(client: &Client, name: &str) {
    client.delete(&NODE, "", name, &Value::Null).await.unwrap();
}

#[tokio::test]
async fn node_of_a_member_returns_cordoned_with_its_settings() {
    for finalizers in [json!(null), json!(["a.test/b"])] {
        let storage = MemoryStorage::new(State::default());
        let (_server, admin) = cluster_on(&storage, Config::default()).await;
        add_member(&storage, "a", NodeId(1)).await;
        register(&admin, "a", NodeId(1)).await;

        let taint = json!({ "key": "retired", "effect": "NoSchedule" });
        let metadata = json!({ "labels": { "b": "c" }, "finalizers": finalizers });
        patch(&admin, "a", json!({ "metadata": metadata, "spec": { "taints": [taint] } })).await;

        delete(&admin, "a").await;
        if !finalizers.is_null() {
            patch(&admin, "a", json!({ "metadata": { "finalizers": null } })).await;
        }

        let node = register(&admin, "a", NodeId(1)).await;
        assert_eq!(node["spec"]["unschedulable"], true, "{node}");
        assert_eq!(node["spec"]["taints"][0], taint);
        assert_eq!(node["metadata"]["labels"]["b"], "c");
    }
}

#[tokio::test]
async fn nothing_outlives_the_member() {
    let storage = MemoryStorage::new(State::default());
    let (_server, admin) = cluster_on(&storage, Config::default()).await;
    let saved = async || storage.read(Freshness::Any).await.unwrap().count(saved_nodes::PREFIX, None);

    for (name, id) in [("a", NodeId(1)), ("b", NodeId(2))] {
        add_member(&storage, name, id).await;
        register(&admin, name, id).await;
        delete(&admin, name).await;
        write(&storage, Op::Delete(keys::member(id))).await;
    }
    assert_eq!(saved().await, 1, "the deletion of b removes the record of a");

    add_member(&storage, "b", NodeId(3)).await;
    let successor = register(&admin, "b", NodeId(3)).await;
    assert!(successor["spec"]["unschedulable"].is_null(), "{successor}");

    // The node controller deletes the Node of a former member.
    write(&storage, Op::Delete(keys::member(NodeId(3)))).await;
    delete(&admin, "b").await;
    assert_eq!(saved().await, 0);
}
