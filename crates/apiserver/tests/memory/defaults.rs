//! The objects and token lifetimes that a cluster has without any configuration.

use api::kinds::api_service::API_SERVICE;
use api::kinds::config_map::CONFIG_MAP;
use api::kinds::flow_control::{FLOW_SCHEMA, PRIORITY_LEVEL_CONFIGURATION};
use api::kinds::pod::POD;
use api::kinds::priority_class::PRIORITY_CLASS;
use api::kinds::runtime_class::RUNTIME_CLASS;
use api::kinds::service_account::SERVICE_ACCOUNT;
use api::meta;
use api_json::{Value, json};
use apiserver::Config;
use auth::token::Claims;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use store::{Freshness, MemoryStorage, State, Storage};

use crate::cluster::{cluster, cluster_on};

fn pod() -> Value {
    json!({ "metadata": { "name": "p" }, "spec": { "containers": [{ "name": "c", "image": "busybox:1" }] } })
}

#[tokio::test]
async fn pod_token_lasts_a_year_but_is_due_for_renewal_in_an_hour() {
    let year = 365 * 24 * 3600;

    for (max_token_seconds, reported, actual) in [(86_400, 3607, year), (3600, 3600, 3600)] {
        let config = Config { max_token_seconds, ..Config::default() };
        let (_server, admin) = cluster_on(&MemoryStorage::new(State::default()), config).await;
        let pod = admin.create(&POD, "default", &pod()).await.unwrap();

        let source = &pod["spec"]["volumes"][0]["projected"]["sources"][0]["serviceAccountToken"];
        let bound = json!({ "apiVersion": "v1", "kind": "Pod", "name": "p" });
        let request = json!({ "spec": { "expirationSeconds": source["expirationSeconds"], "boundObjectRef": bound } });
        let response =
            admin.create_subresource(&SERVICE_ACCOUNT, "default", "default", "token", &request).await.unwrap();

        let status = api_views::TokenRequest::of(&response).status();
        let payload = URL_SAFE_NO_PAD.decode(status.token().split('.').nth(1).unwrap()).unwrap();
        let claims: Claims = serde_json::from_slice(&payload).unwrap();
        assert_eq!(claims.exp - claims.iat, actual);
        assert_eq!(meta::parse_time(status.expiration_timestamp()).unwrap().as_second() - claims.iat, reported);
    }
}

#[tokio::test]
async fn nvidia_runtime_class_exists_until_it_is_deleted() {
    let (server, admin) = cluster().await;
    let mut pod = pod();
    pod["spec"]["runtimeClassName"] = "nvidia".into();
    admin.create(&POD, "default", &pod).await.unwrap();

    admin.delete(&RUNTIME_CLASS, "", "nvidia", &Value::Null).await.unwrap();
    server.bootstrap("ca").await.unwrap();
    assert_eq!(admin.get(&RUNTIME_CLASS, "", "nvidia").await.unwrap_err().code(), 404);
}

#[tokio::test]
async fn deleted_system_objects_return() {
    let storage = MemoryStorage::new(State::default());
    let (server, admin) = cluster_on(&storage, Config::default()).await;

    let cases = [
        (&CONFIG_MAP, "kube-system", "extension-apiserver-authentication"),
        (&API_SERVICE, "", "v1.apps"),
        (&FLOW_SCHEMA, "", "catch-all"),
        (&PRIORITY_LEVEL_CONFIGURATION, "", "workload-low"),
    ];
    for (kind, namespace, name) in cases {
        admin.delete(kind, namespace, name, &Value::Null).await.unwrap();

        let view = storage.read(Freshness::Linearizable).await.unwrap();
        server.restore_system_objects(&view, "ca").await.unwrap();
        admin.get(kind, namespace, name).await.expect(name);
    }

    // With nothing missing, it does not even compare the CA.
    let complete = storage.read(Freshness::Linearizable).await.unwrap();
    server.restore_system_objects(&complete, "another").await.unwrap();
    assert_eq!(storage.read(Freshness::Linearizable).await.unwrap().revision(), complete.revision());
}

#[tokio::test]
async fn system_priority_class_cannot_be_deleted() {
    let (_server, admin) = cluster().await;

    let deleted = admin.delete(&PRIORITY_CLASS, "", "system-node-critical", &Value::Null).await;
    assert_eq!(deleted.unwrap_err().code(), 403);
}
