//! The responses to common requests, over both HTTP versions.

use std::io::Read;

use api_json::{Value, json};
use futures::stream;

use crate::cluster::Cluster;
use crate::wire::{BOTH, Protocol, TestRequest, check, http_request};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

/// The `Accept` value for aggregated discovery.
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

fn map(name: &str) -> Value {
    json!({ "metadata": { "name": name }, "data": { "k": "v" } })
}

fn post(name: &str) -> TestRequest {
    http_request(&format!("POST {MAPS}")).json(&map(name))
}

#[tokio::test]
async fn returns_expected_response_for_each_request() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let name = format!("a{}", protocol.alpn().len());
        let at = |method: &str| http_request(&format!("{method} {MAPS}/{name}"));
        let get = |path: &str| http_request(&format!("GET {path}"));
        let patch = || at("PATCH").with("content-type", "application/merge-patch+json");
        let absent = "the server could not find the requested resource";
        let refused = "the server does not allow this method on the requested resource";
        let rows = [
            (post(&name), 201, "\"k\":\"v\""),
            (post(&name), 409, "already exists"),
            (at("GET"), 200, "\"k\":\"v\""),
            (at("GET").with("accept", "application/yaml"), 200, "data:\n  k: v"),
            (at("GET").with("user-agent", "curl/8.1"), 200, "\n  \"data\": {\n    \"k\": \"v\"\n  },"),
            (get(&format!("{MAPS}/{name}?pretty=true")), 200, "\n  \"kind\": \"ConfigMap\""),
            (get(&format!("{MAPS}/{name}?pretty=false")).with("user-agent", "curl/8"), 200, "\"k\":\"v\""),
            (get(&format!("{MAPS}?pretty=1")), 200, "\n  \"items\": [\n    {"),
            (get("/api/v1/nothings?pretty=1"), 404, "\n  \"code\": 404"),
            (at("GET").with("accept", "application/json;as=Table;v=v1;g=meta.k8s.io"), 200, "\"kind\":\"Table\""),
            (get(MAPS).with("accept", "application/json;as=Table;v=v1beta1;g=meta.k8s.io"), 200, "meta.k8s.io/v1beta1"),
            (at("GET").with("accept", "text/html"), 406, "only the following media types are accepted"),
            (patch().bytes(r#"{"data":{"k":"w"}}"#), 200, "\"k\":\"w\""),
            (patch().bytes("{"), 400, "\"reason\":\"BadRequest\""),
            (at("PATCH").json(&map(&name)), 415, "the body of the request was in an unknown format"),
            (post("b").with("content-type", "application/cbor"), 415, "application/vnd.kubernetes.protobuf"),
            (at("PUT").json(&json!({ "metadata": { "name": "other" } })), 400, "does not match the name on the URL"),
            (at("PUT").json(&json!({ "data": { "k": "v" } })), 400, "name must be provided"),
            (at("POST").json(&map(&name)), 405, refused),
            (http_request("PUT /api/v1/namespaces/default/configmaps").json(&map("x")), 405, refused),
            (http_request("POST /version"), 404, absent),
            (get("/api/v1/nothings"), 404, absent),
            (get("/apis/nobody.example.com/v1/things"), 404, absent),
            (get("/apis/nobody.example.com"), 404, absent),
            (get("/api/v2"), 404, absent),
            (get("/nowhere/at/all"), 404, absent),
            (get(&format!("{MAPS}/{name}/nothing")), 404, absent),
            (get(&format!("{MAPS}?limit=-1")), 200, "\"items\":["),
            (get(&format!("{MAPS}?labelSelector=a%20b%20c")), 400, "unable to parse requirement"),
            (get(&format!("{MAPS}?continue=nonsense")), 400, "continue key is not valid"),
            (get(&format!("{MAPS}?resourceVersion=999999999")), 504, "Too large resource version"),
            (get("/version"), 200, "\n  \"major\": \"1\""),
            (get("/livez"), 200, "ok"),
            (get("/livez?verbose"), 200, "[+]ping ok"),
            (get("/"), 200, "\"/openapi/v3\""),
            (get("/api").with("user-agent", "curl/8"), 200, "\"kind\": \"APIVersions\""),
            (get("/api/v1"), 200, "\"name\":\"configmaps\""),
            (get("/metrics"), 200, "apiserver_request"),
            (get("/metrics"), 200, "apiserver_flowcontrol_nominal_limit_seats{priority_level=\"workload-low\"}"),
            (get("/readyz/storage"), 200, "ok"),
            (get("/metrics/slis"), 200, "kubernetes_healthcheck{name=\"storage\",type=\"readyz\"} 1"),
            (get("/version?timeout=soon"), 400, "invalid timeout specified in the request URL"),
            (get(&format!("{MAPS}?timeout=32s")), 200, "\"items\":["),
            (get("/openid/v1/jwks"), 200, "\"keys\""),
            (at("DELETE"), 200, "\"status\":\"Success\""),
            (at("GET"), 404, "configmaps \\\"a"),
        ];
        let mut admin = cluster.admin(protocol).await;
        for (request, code, expect) in rows {
            check(&mut admin, request, code, expect).await;
        }
    }
}

#[tokio::test]
async fn reads_chunked_body() {
    let cluster = Cluster::new().await;
    for protocol in BOTH {
        let text = map(&format!("chunked-{}", protocol.alpn().len())).to_string();
        let chunks = text.into_bytes().chunks(7).map(|c| c.to_vec().into()).collect::<Vec<_>>();
        let request = http_request(&format!("POST {MAPS}")).with("content-type", "application/json");
        check(&mut cluster.admin(protocol).await, request.chunks(stream::iter(chunks)), 201, "chunked").await;
    }
}

#[tokio::test]
async fn put_checks_preconditions_or_creates() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let at = |what: &str| match what {
        "leases" => "/apis/coordination.k8s.io/v1/namespaces/default/leases/a".to_owned(),
        "roles" => "/apis/rbac.authorization.k8s.io/v1/namespaces/default/roles/a".to_owned(),
        what => format!("/api/v1/namespaces/default/{what}/a"),
    };
    let named = |more: Value| {
        let mut metadata = json!({ "name": "a" });
        metadata.as_object_mut().expect("a map").extend(more.as_object().expect("a map").clone());
        json!({ "metadata": metadata })
    };
    let version = "leases.coordination.k8s.io \\\"a\\\" is invalid: metadata.resourceVersion: Invalid value: 0: must be specified for an update";
    let other = json!({ "uid": "x" });
    let old = json!({ "creationTimestamp": "2001-01-01T00:00:00Z" });
    for (what, metadata, code, expect) in [
        ("configmaps", json!({}), 404, "not found"),
        ("leases", other.clone(), 409, "UID in precondition: x, UID in object meta: \""),
        ("leases", json!({ "resourceVersion": "5" }), 201, "\"uid\":"),
        ("leases", json!({}), 422, version),
        ("roles", json!({}), 201, "\"uid\":"),
        ("roles", old, 200, "\"creationTimestamp\":\"20"),
        ("endpoints", json!({}), 201, "\"uid\":"),
        ("endpoints", other, 409, "UID in precondition: x"),
        ("serviceaccounts", json!({}), 404, "not found"),
    ] {
        let reply =
            check(&mut admin, http_request(&format!("PUT {}", at(what))).json(&named(metadata)), code, expect).await;
        assert!(!reply.text().contains("2001-01-01"), "{what}");
    }
}

#[tokio::test]
async fn apply_rejects_unknown_fields() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let apply = |query: &str, more: &str| {
        let text = format!("apiVersion: v1\nkind: ConfigMap\nmetadata: {{name: a}}\n{more}");
        let sent = http_request(&format!("PATCH {MAPS}/a?fieldManager=m{query}"));
        sent.with("content-type", "application/apply-patch+yaml").bytes(text)
    };
    let refused = "failed to create typed patch object (/a; /v1, Kind=ConfigMap): .dada: field not declared in schema";
    for (query, more, code, expect) in [
        ("", "dada: {}", 500, refused),
        ("&fieldValidation=Ignore", "dada: {}", 500, refused),
        ("", "x: 1\nz: 1", 500, r"errors:\n  .x: field not declared in schema\n  .z: field"),
        ("&fieldValidation=Strict", "data: {}\ndata: {}", 400, "error strict decoding YAML"),
        ("", "data: {k: v}", 201, "\"k\":\"v\""),
    ] {
        check(&mut admin, apply(query, more), code, expect).await;
    }
}

#[tokio::test]
async fn reviews_are_not_served_as_tables() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let review = json!({ "spec": { "nonResourceAttributes": { "path": "/", "verb": "get" } } });
    let table = "application/json;as=Table;v=v1;g=meta.k8s.io";
    let sent = |accept: &str| {
        http_request("POST /apis/authorization.k8s.io/v1/selfsubjectaccessreviews").json(&review).with("accept", accept)
    };
    check(&mut admin, sent(table), 406, "only the following media types are accepted").await;
    check(&mut admin, sent(&format!("{table},application/json")), 201, "\"allowed\":true").await;
}

#[tokio::test]
async fn compresses_large_responses() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let large = json!({ "metadata": { "name": "large" }, "data": { "k": "v".repeat(200 << 10) } });
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&large), 201, "").await;
    let one = format!("GET {MAPS}/large");
    for line in [one.clone(), format!("GET {MAPS}")] {
        let plain = check(&mut admin, http_request(&line), 200, "vvvv").await;
        assert_eq!(plain.header("content-encoding"), "");
        let zipped = check(&mut admin, http_request(&line).with("accept-encoding", "br, gzip;q=0.9"), 200, "").await;
        assert_eq!((zipped.header("content-encoding"), zipped.header("vary")), ("gzip", "Accept-Encoding"));
        let mut unzipped = Vec::new();
        flate2::read::GzDecoder::new(&*zipped.body).read_to_end(&mut unzipped).unwrap();
        assert_eq!(unzipped, plain.body);
        assert!(zipped.body.len() < plain.body.len() / 10);
    }
    let plain = check(&mut admin, http_request("GET /openapi/v2"), 200, "\"swagger\":\"2.0\"").await;
    let zipped = check(&mut admin, http_request("GET /openapi/v2").with("accept-encoding", "gzip"), 200, "").await;
    assert_eq!((zipped.header("content-encoding"), zipped.header("etag")), ("gzip", plain.header("etag")));
    assert!(zipped.body.len() < plain.body.len() / 5);
    let small = check(&mut admin, http_request("GET /version").with("accept-encoding", "gzip"), 200, "major").await;
    assert_eq!(small.header("content-encoding"), "");
}

#[tokio::test]
async fn matching_etag_returns_not_modified() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    for path in ["/api", "/apis", "/openapi/v2", "/openapi/v3/api/v1"] {
        let request = || http_request(&format!("GET {path}")).with("accept", AGGREGATED);
        let first = check(&mut admin, request(), 200, "{").await;
        let tag = first.header("etag");
        assert!(tag.len() > 2 && tag.starts_with('"'), "{path}: {tag}");
        let again = check(&mut admin, request().with("if-none-match", tag), 304, "").await;
        assert_eq!((again.body.len(), again.header("etag")), (0, tag), "{path}");
        check(&mut admin, request().with("if-none-match", "\"other\""), 200, "{").await;
    }
}

#[tokio::test]
async fn openapi_document_is_immutable_under_its_hash() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let index = check(&mut admin, http_request("GET /openapi/v3"), 200, "\"paths\"").await.json();
    let present = index["paths"]["api/v1"]["serverRelativeURL"].as_str().unwrap().to_owned();
    let found = check(&mut admin, http_request(&format!("GET {present}")), 200, "\"openapi\":\"3.0").await;
    assert_eq!(found.header("cache-control"), "public, immutable");
    assert!(found.header("expires").ends_with(" GMT"));
    let sent = http_request(&format!("GET {present}"))
        .with("accept", "application/com.github.proto-openapi.spec.v3@v1.0+protobuf");
    let protobuf = check(&mut admin, sent, 200, "io.k8s.api.core.v1.Pod").await;
    assert_eq!(protobuf.header("content-type"), "application/com.github.proto-openapi.spec.v3.v1.0+protobuf");
    assert!(protobuf.body.starts_with(b"\x0a\x053.0.0") && protobuf.header("etag") == found.header("etag"));
    check(&mut admin, http_request(&format!("GET {present}")).with("accept", "text/plain"), 406, "").await;
    let moved = check(&mut admin, http_request("GET /openapi/v3/api/v1?hash=OLD"), 301, "").await;
    assert_eq!(moved.header("location"), present);
    check(&mut admin, http_request("GET /openapi/v3/apis/nobody"), 404, "could not find").await;
}

#[tokio::test]
async fn serves_only_stale_reads_without_quorum() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    check(&mut admin, post("a"), 201, "").await;
    cluster.storage.memory.cut_off(Some(std::time::Duration::from_secs(12)));
    let fresh = [http_request(&format!("GET {MAPS}/a")), http_request(&format!("GET {MAPS}")), post("b")];
    for request in fresh {
        let refused = check(&mut admin, request, 503, "\"reason\":\"ServiceUnavailable\"").await;
        assert_eq!(refused.header("retry-after"), "1");
    }
    for line in [format!("GET {MAPS}/a?resourceVersion=0"), format!("GET {MAPS}?resourceVersion=0")] {
        let stale = check(&mut admin, http_request(&line), 200, "\"k\":\"v\"").await;
        let warning =
            "299 - \"this node has had no contact with a leader for 12 s; the response may be stale by that much\"";
        assert_eq!(stale.header("warning"), warning, "{line}");
    }
    check(&mut admin, http_request("GET /readyz"), 500, "[-]storage failed").await;
    check(&mut admin, http_request("GET /livez"), 200, "ok").await;
    cluster.storage.memory.cut_off(None);
    let sound = check(&mut admin, http_request(&format!("GET {MAPS}/a?resourceVersion=0")), 200, "").await;
    assert_eq!(sound.header("warning"), "");
}

#[tokio::test]
async fn edge_cases_match_upstream() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let metadata = json!({ "name": "a", "namespace": "chart" });
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let role =
        check(&mut admin, http_request(&format!("POST {roles}")).json(&json!({ "metadata": metadata })), 201, "").await;
    assert!(!role.text().contains("chart"), "the namespace of a cluster-scoped object is ignored");
    let classes = "/apis/storage.k8s.io/v1/storageclasses";
    let class = json!({ "metadata": { "name": "a" }, "provisioner": "example.com/a" });
    check(&mut admin, http_request(&format!("POST {classes}")).json(&class), 201, "").await;
    check(&mut admin, http_request(&format!("DELETE {classes}/a")), 200, "\"kind\":\"StorageClass\"").await;
    check(&mut admin, http_request(&format!("POST {MAPS}")).json(&json!({ "metadata": { "name": "a" } })), 201, "")
        .await;
    for (line, code, expect) in [
        (format!("DELETE {MAPS}/a?gracePeriodSeconds=soon"), 400, "invalid syntax"),
        (format!("GET {MAPS}?sendInitialEvents=true"), 422, "sendInitialEvents is forbidden for list"),
    ] {
        check(&mut admin, http_request(&line), code, expect).await;
    }
    let replaced = http_request(&format!("DELETE {MAPS}/a")).json(&json!({ "kind": "ConfigMap", "apiVersion": "v1" }));
    check(&mut admin, replaced, 400, "is of kind ConfigMap, not DeleteOptions").await;
    let job = http_request("DELETE /apis/batch/v1/namespaces/default/jobs/a");
    let template = json!({ "spec": { "restartPolicy": "Never", "containers": [{ "name": "c", "image": "i" }] } });
    let made = json!({ "metadata": { "name": "a" }, "spec": { "template": template } });
    check(&mut admin, http_request("POST /apis/batch/v1/namespaces/default/jobs").json(&made), 201, "").await;
    let deleted = check(&mut admin, job, 200, "").await;
    assert!(deleted.header("warning").contains("child pods are preserved by default"));
    let merge = |body: &str| {
        let patch = http_request(&format!("PATCH {MAPS}/a")).with("content-type", "application/merge-patch+json");
        patch.bytes(body.to_owned())
    };
    let odd = merge(r#"{"metadata":{"finalizers":["mine"]}}"#);
    check(&mut admin, odd, 422, "neither a standard finalizer name nor is it fully qualified").await;
    check(&mut admin, merge(r#"{"metadata":{"finalizers":["example.com/mine"]}}"#), 200, "example.com/mine").await;
    let untyped =
        http_request(&format!("PATCH {MAPS}/a?fieldManager=m")).with("content-type", "application/apply-patch+yaml");
    check(&mut admin, untyped.bytes("data: {}".to_owned()), 400, "invalid object type: /, Kind=").await;
}

#[tokio::test]
async fn responses_name_their_flow_schema_and_priority_level() {
    const GROUP: &str = "/apis/flowcontrol.apiserver.k8s.io/v1";
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    for (plural, header) in [
        ("flowschemas", "x-kubernetes-pf-flowschema-uid"),
        ("prioritylevelconfigurations", "x-kubernetes-pf-prioritylevel-uid"),
    ] {
        // Flow control follows the stored objects asynchronously, and uses defaults without UIDs until then.
        let named = async {
            loop {
                let reply = check(&mut admin, http_request(&format!("GET {GROUP}/{plural}/exempt")), 200, "").await;
                if reply.json()["metadata"]["uid"] == reply.header(header) {
                    break;
                }
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(30), named).await.expect(header);
    }
}
