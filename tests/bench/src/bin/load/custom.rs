//! Creates custom resources whose definition has 200 fields and 10 validation rules.

use anyhow::Result;
use bench::Sample;
use bytes::Bytes;
use http::Method;
use serde_json::{Value, json};

use crate::Target;
use crate::client::JSON;
use crate::requests::measure;

const NAMESPACE: &str = "load";

const FIELDS: usize = 200;

const RULES: usize = 10;

/// Number of fields set in each object.
const FILLED: usize = 40;

fn definition() -> Value {
    let fields: serde_json::Map<String, Value> =
        (0..FIELDS).map(|at| (format!("field{at}"), json!({ "type": "string", "maxLength": 64 }))).collect();
    let rule = |at: usize| {
        let rule = format!("!has(self.field{at}) || self.field{at}.startsWith('x') && self.field{at}.size() < 40");
        json!({ "rule": rule })
    };
    let rules: Vec<Value> = (0..RULES).map(rule).collect();
    let spec = json!({ "type": "object", "properties": fields, "x-kubernetes-validations": rules });
    let schema = json!({ "type": "object", "properties": { "spec": spec } });
    let version = json!({ "name": "v1", "served": true, "storage": true, "schema": { "openAPIV3Schema": schema } });
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "metadata": { "name": "loads.mesh.test" },
        "spec": { "group": "mesh.test", "scope": "Namespaced", "names": { "kind": "Load", "plural": "loads" }, "versions": [version] },
    })
}

/// Creates objects with `count` clients.
///
/// # Errors
/// Fails on the first failed request.
pub(crate) async fn create(target: &Target) -> Result<Sample> {
    let client = &target.client;
    client.create_namespace(NAMESPACE).await?;
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    match client.call(Method::POST, definitions, JSON, definition().to_string().into()).await {
        Err(error) if !error.to_string().contains("AlreadyExists") => return Err(error),
        _ => {}
    }
    let path = format!("/apis/mesh.test/v1/namespaces/{NAMESPACE}/loads");
    while client.call(Method::GET, &path, JSON, Bytes::new()).await.is_err() {
        tokio::task::yield_now().await;
    }
    let process = std::process::id();
    measure(target, move |client, number| async move {
        let fields: serde_json::Map<String, Value> =
            (0..FILLED).map(|at| (format!("field{at}"), json!("xxxxxxxxxxxxxxxx"))).collect();
        let object = json!({ "apiVersion": "mesh.test/v1", "kind": "Load", "metadata": { "name": format!("c{process}-{number}") }, "spec": fields });
        let path = format!("/apis/mesh.test/v1/namespaces/{NAMESPACE}/loads");
        client.call(Method::POST, &path, JSON, object.to_string().into()).await.map(drop)
    })
    .await
}
