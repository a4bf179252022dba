//! Every verb on both kinds, and the bundle of the API's CA.

use std::fs;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cluster::{Access, Cluster, Connection, Kubectl, eventually, step};
use rcgen::{CertificateParams, KeyPair};
use serde_json::{Value, json};

use super::signer::{self, Signer};
use super::{LIMIT, bundle, get};

const GROUP: &str = "/apis/certificates.k8s.io/v1";

/// The ways to change an object.
#[derive(Clone, Copy, Debug)]
enum Write {
    Update,
    MergePatch,
    StrategicMergePatch,
    JsonPatch,
    Apply,
}

const WRITES: [Write; 5] =
    [Write::Update, Write::MergePatch, Write::StrategicMergePatch, Write::JsonPatch, Write::Apply];

#[test]
fn kinds_support_every_operation() -> Result<()> {
    let cluster = Cluster::start(1)?;
    let kubectl = cluster.newest(0);
    let access = Access::new(&fs::read_to_string(cluster.kubeconfig(&cluster.nodes[0]))?)?;
    let mut api = Api(Connection::open(&access, access.server, LIMIT)?);

    step("discovery lists both kinds", || {
        let names = [r#""clustertrustbundles""#, r#""podcertificaterequests""#, r#""podcertificaterequests/status""#];
        kubectl.becomes(&format!("get --raw {GROUP}"), &names, LIMIT)
    });
    let signer = Signer::install(&kubectl)?;

    step("ClusterTrustBundle API operations", || {
        let collection = format!("{GROUP}/clustertrustbundles");
        let object = bundle("example.com:a:b", "example.com/a", "live", &signer::new_ca("first")?.0);
        let spec = json!({ "signerName": "example.com/a", "trustBundle": signer::new_ca("second")?.0 });
        api.exercise(&collection, &object, "spec", &spec)
    });

    step("PodCertificateRequest API operations", || {
        let collection = format!("{GROUP}/namespaces/default/podcertificaterequests");
        let object = request()?;
        api.exercise(&collection, &object, "status", &signer.issue(&object)?)
    });

    step("the bundle of the API's CA follows a rotation", || {
        wait_for_api_bundle(&kubectl, 1)?;
        eventually("the rotation begins", LIMIT, || cluster.nodes[0].command("rotate begin").run()?.prints(&[]))?;
        wait_for_api_bundle(&kubectl, 2)
    });
    Ok(())
}

fn request() -> Result<Value> {
    let stub = CertificateParams::default().serialize_request(&KeyPair::generate()?)?;
    Ok(json!({
        "apiVersion": "certificates.k8s.io/v1", "kind": "PodCertificateRequest",
        "metadata": { "generateName": "request-", "labels": { "state": "live" } },
        "spec": {
            "signerName": "example.com/a", "podName": "pod", "podUID": "1", "nodeName": "node", "nodeUID": "2",
            "serviceAccountName": "default", "serviceAccountUID": "3", "maxExpirationSeconds": 86_400,
            "stubPKCS10Request": STANDARD.encode(stub.der()),
        },
    }))
}

/// Waits until the signer has one bundle, with the same `count` CAs as `kube-root-ca.crt`.
fn wait_for_api_bundle(kubectl: &Kubectl, count: usize) -> Result<()> {
    eventually("the bundle is current", LIMIT, || {
        let list =
            get(kubectl, "clustertrustbundles --field-selector spec.signerName=kubernetes.io/kube-apiserver-serving")?;
        let expected = get(kubectl, "configmap kube-root-ca.crt")?;
        let expected = expected["data"]["ca.crt"].as_str().context("no CA")?;

        ensure!(expected.matches("BEGIN").count() == count, "{expected}");
        ensure!(list["items"][0]["spec"]["trustBundle"] == expected && list["items"][1].is_null(), "{list}");
        Ok(())
    })
}

struct Api(Connection);

impl Api {
    fn send(&mut self, method: &str, path: &str, media: &str, body: &Value, code: u16) -> Result<Value> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response = self.0.request(method, path, &format!("application/{media}"), body.as_bytes())?;
        ensure!(response.code == code, "{method} {path}: {} {}", response.code, response.json());
        Ok(response.json())
    }

    fn get(&mut self, path: &str, code: u16) -> Result<Value> {
        self.send("GET", path, "json", &Value::Null, code)
    }

    /// For each way to write, creates an object, changes its labels and its `part`, and lists, watches and deletes it.
    fn exercise(&mut self, collection: &str, object: &Value, part: &str, value: &Value) -> Result<()> {
        let selector = "fieldSelector=spec.signerName%3Dexample.com/a&labelSelector=state%3Dchanged";

        for (round, write) in WRITES.into_iter().enumerate() {
            let created = self.send("POST", collection, "json", object, 201)?;
            let path = format!("{collection}/{}", created["metadata"]["name"].as_str().context("no name")?);

            self.write(write, &path, "/metadata/labels", &json!({ "state": "changed" }))?;
            let part_path = if part == "status" { format!("{path}/status") } else { path.clone() };
            self.write(write, &part_path, &format!("/{part}"), value)?;

            let stored = self.get(&path, 200)?;
            ensure!(stored[part] == *value, "{write:?}: {stored}");
            let list = self.get(&format!("{collection}?{selector}"), 200)?;
            ensure!(list["items"][0]["metadata"] == stored["metadata"] && list["items"][1].is_null(), "{list}");

            let target = if round % 2 == 0 { path.clone() } else { format!("{collection}?{selector}") };
            self.send("DELETE", &target, "json", &Value::Null, 200)?;
            self.get(&path, 404)?;

            if round == 0 {
                let since = created["metadata"]["resourceVersion"].as_str().context("no version")?;
                let watch = format!("{collection}?watch=true&timeoutSeconds=1&resourceVersion={since}&{selector}");
                let events = self.0.request("GET", &watch, "application/json", b"")?.body;
                let events: Vec<Value> =
                    serde_json::Deserializer::from_slice(&events).into_iter().collect::<Result<_, _>>()?;
                let types: Vec<_> = events.iter().map(|event| &event["type"]).collect();
                ensure!(types == ["ADDED", "MODIFIED", "DELETED"], "{types:?}");
            }
        }
        Ok(())
    }

    /// Sets the field at a JSON pointer.
    fn write(&mut self, write: Write, path: &str, pointer: &str, value: &Value) -> Result<Value> {
        let mut stored = self.get(path, 200)?;
        let mut change =
            pointer.rsplit('/').filter(|key| !key.is_empty()).fold(value.clone(), |inner, key| json!({ key: inner }));

        match write {
            Write::Update => {
                *stored.pointer_mut(pointer).context("no such field")? = value.clone();
                self.send("PUT", path, "json", &stored, 200)
            }
            Write::MergePatch => self.send("PATCH", path, "merge-patch+json", &change, 200),
            Write::StrategicMergePatch => self.send("PATCH", path, "strategic-merge-patch+json", &change, 200),
            Write::JsonPatch => {
                let operations = json!([{ "op": "replace", "path": pointer, "value": value }]);
                self.send("PATCH", path, "json-patch+json", &operations, 200)
            }
            Write::Apply => {
                change["apiVersion"] = stored["apiVersion"].take();
                change["kind"] = stored["kind"].take();
                change["metadata"]["name"] = stored["metadata"]["name"].take();

                // With one manager, the second change would undo the first.
                let path = format!("{path}?force=true&fieldManager=test{}", pointer.replace('/', "-"));
                self.send("PATCH", &path, "apply-patch+yaml", &change, 200)
            }
        }
    }
}
