//! A write to a subresource changes only the fields that it declares, on every write path.

use api_json::{Value, json};

use super::{APPLY, CORE, MERGE, create, patch};
use crate::cluster::Cluster;
use crate::wire::{Connection, Protocol, check, http_request};

const STRATEGIC: &str = "application/strategic-merge-patch+json";
const JSON_PATCH: &str = "application/json-patch+json";
const PUT: &str = "PUT";

/// Sends a change, given as a merge patch of `stored`, through one write path. Returns the resulting object.
async fn write(admin: &mut Connection, path: &str, how: &str, stored: &Value, change: &Value) -> Value {
    let path = format!("{path}?fieldManager=writer");
    let mut whole = stored.clone();
    api::patch::merge_parsed(&mut whole, change);

    let body = match how {
        PUT => return check(admin, http_request(&format!("PUT {path}")).json(&whole), 200, "").await.json(),
        JSON_PATCH => ["metadata", "spec", "status"]
            .into_iter()
            .map(|part| json!({ "op": "add", "path": format!("/{part}"), "value": whole[part] }))
            .collect(),
        APPLY => {
            let mut config = change.clone();
            config["apiVersion"] = stored["apiVersion"].clone();
            config["kind"] = stored["kind"].clone();
            api::meta::set(&mut config, "managedFields", None);
            config
        }
        _ => change.clone(),
    };
    patch(admin, &path, how, &body, 200).await
}

#[tokio::test]
async fn other_fields_and_their_managers_stay() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let pod = json!({ "spec": { "containers": [{ "name": "a", "image": "a" }] } });
    let debug = json!({
        "spec": { "ephemeralContainers": [{ "name": "debug", "image": "a" }], "activeDeadlineSeconds": 5 },
        "status": { "phase": "Failed" },
    });
    let source = json!({ "persistentVolumeName": "a" });
    let attachment = json!({ "spec": { "attacher": "example.com", "nodeName": "a", "source": source } });
    let report = json!({ "spec": { "nodeName": "b" }, "status": { "attachmentMetadata": { "a": "b" } } });

    let cases = [
        (format!("{CORE}/pods"), pod, "ephemeralcontainers", debug, ["spec", "ephemeralContainers"]),
        (
            "/apis/storage.k8s.io/v1/volumeattachments".to_owned(),
            attachment,
            "status",
            report,
            ["status", "attachmentMetadata"],
        ),
    ];
    for (collection, mut object, subresource, mut change, [part, field]) in cases {
        object["metadata"] = json!({ "generateName": "a", "labels": { "role": "db" } });
        change["metadata"] = json!({
            "labels": { "role": "web" }, "annotations": { "a": "b" }, "finalizers": ["example.com/a"],
            "ownerReferences": [{ "apiVersion": "v1", "kind": "Namespace", "name": "absent", "uid": "0" }],
            "managedFields": [{}],
        });

        for how in [PUT, MERGE, STRATEGIC, JSON_PATCH, APPLY] {
            let (stored, _) = create(&mut admin, &collection, object.clone(), 201).await;
            let path = format!("{collection}/{}/{subresource}", api::meta::name(&stored));
            let mut written = write(&mut admin, &path, how, &stored, &change).await;

            let entries = written["metadata"]["managedFields"].as_array_mut().unwrap();
            let own_entry = entries.remove(entries.iter().position(|entry| entry["manager"] == "writer").unwrap());
            let owned = api::managed::Set::from_json(&own_entry["fieldsV1"]).unwrap().paths();
            assert!(owned.iter().all(|path| path.starts_with(&format!(".{part}.{field}"))), "{how}: {owned:?}");

            assert!(written[part].as_object_mut().unwrap().remove(field).is_some(), "{how}: {written}");
            for counter in ["resourceVersion", "generation"] {
                api::meta::set(&mut written, counter, stored["metadata"].get(counter).cloned());
            }
            assert_eq!(written, stored, "{how} {path}");
        }
    }
}
