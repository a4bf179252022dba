//! Monitoring queries of one tenant cannot read, change or block those of another.

use std::sync::Arc;

use api_json::{Map, Value, json};
use apiserver::http::handshake::Remote;
use apiserver::monitoring::{MonitoringBackend, Node, NodeQuery, NodeQueryError};
use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::BoxStream;
use http_body_util::BodyExt;
use parking_lot::Mutex;

use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{Connection, Protocol, check, http_request};

const RBAC: &str = "/apis/rbac.authorization.k8s.io/v1";

/// One node that remembers its queries and responds to each with the same parts.
#[derive(Default)]
struct FakeNode {
    queries: Mutex<Vec<NodeQuery>>,
    parts: Vec<Bytes>,
}

#[async_trait]
impl MonitoringBackend for FakeNode {
    fn nodes(&self) -> Vec<Node> {
        vec![Node { name: "n1".to_owned(), unreachable_for: None }]
    }

    fn applications(&self, namespace: &str) -> Vec<u8> {
        json!({ "scope": namespace }).to_string().into_bytes()
    }

    fn problems(&self) -> Vec<u8> {
        br#"{"problems":[]}"#.to_vec()
    }

    fn timeline(&self) -> Vec<u8> {
        br#"{"entries":[]}"#.to_vec()
    }

    async fn network_map(&self) -> Bytes {
        Bytes::from_static(br#"{"members":[]}"#)
    }

    async fn query(
        &self,
        _: &str,
        node_query: &NodeQuery,
    ) -> Result<BoxStream<'static, Result<Bytes, NodeQueryError>>, NodeQueryError> {
        self.queries.lock().push(node_query.clone());
        Ok(futures::stream::iter(self.parts.clone()).map(Ok).boxed())
    }
}

async fn create(admin: &mut Connection, path: &str, object: Value) -> Value {
    check(admin, http_request(&format!("POST {path}")).json(&object), 201, "").await.json()
}

async fn merge(admin: &mut Connection, path: &str, patch: Value) {
    check(
        admin,
        http_request(&format!("PATCH {path}")).json(&patch).with("content-type", "application/merge-patch+json"),
        200,
        "",
    )
    .await;
}

/// Creates a namespace in which the user of the same name may read everything. Returns it, and that user's connection.
async fn tenant(cluster: &Cluster, name: &str) -> (Value, Connection) {
    let mut admin = cluster.admin(Protocol::H2).await;
    let namespace = create(&mut admin, "/api/v1/namespaces", json!({ "metadata": { "name": name } })).await;
    let metadata = json!({ "name": "r" });
    let rules = json!([{ "apiGroups": ["*"], "resources": ["*"], "verbs": ["get", "list"] }]);
    create(&mut admin, &format!("{RBAC}/namespaces/{name}/roles"), json!({ "metadata": metadata, "rules": rules }))
        .await;
    let binding = json!({
        "metadata": metadata, "subjects": [{ "kind": "User", "name": name }],
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "r" },
    });
    create(&mut admin, &format!("{RBAC}/namespaces/{name}/rolebindings"), binding).await;
    (namespace, cluster.connect(&ClientIdentity::User(&cluster.authority, name), Protocol::H2).await)
}

#[tokio::test]
async fn role_binding_grants_access_only_since_namespace_creation() {
    let cluster = Cluster::new().await;
    let node = Arc::new(FakeNode::default());
    cluster.server.set_monitoring_backend(node.clone());
    let (namespace, mut user) = tenant(&cluster, "a").await;
    let text = |field: &str| namespace["metadata"][field].as_str().unwrap();
    let created = monitoring_logs::Creation {
        time: text("creationTimestamp").parse().unwrap(),
        revision: text("resourceVersion").parse().unwrap(),
    };
    let mut admin = cluster.admin(Protocol::H2).await;
    for path in [
        "v1/logs",
        "v1/logs?namespace=a",
        "v1/events?namespace=a",
        "loki/api/v1/labels",
        "loki/api/v1/query_range?query=%7Bnamespace=%22a%22%7D",
        "loki/api/v1/query?query=rate(%7Bjob=%22events%22%7D%5B1m%5D)",
        "prometheus/api/v1/query?query=up",
        "prometheus/api/v1/series",
    ] {
        for (client, expect) in [(&mut user, Some(created)), (&mut admin, None)] {
            check(client, http_request(&format!("GET /mesh/{path}")), 200, "").await;
            let queries = std::mem::take(&mut *node.queries.lock());
            assert!(!queries.is_empty(), "{path}");
            for node_query in queries {
                match node_query {
                    NodeQuery::Audit(_) => unreachable!("no test searches the audit log"),
                    NodeQuery::Logs(one) | NodeQuery::Events(one) => {
                        assert_eq!(one.created.get("a").copied(), expect, "{path}")
                    }
                    NodeQuery::Counts(one) => assert_eq!(one.lines.created.get("a").copied(), expect, "{path}"),
                    NodeQuery::Metrics(one) => {
                        assert_eq!(
                            one.created.get("a").copied(),
                            expect.map(|one| one.time.as_millisecond()),
                            "{path}"
                        );
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn network_map_and_problems_need_a_cluster_wide_permission() {
    let cluster = Cluster::new().await;
    cluster.server.set_monitoring_backend(Arc::new(FakeNode::default()));
    let (_, mut user) = tenant(&cluster, "a").await;
    let mut admin = cluster.admin(Protocol::H2).await;
    check(&mut user, http_request("GET /mesh/v1/network"), 403, "cannot list resource").await;
    check(&mut admin, http_request("GET /mesh/v1/network"), 200, r#"{"members":[]}"#).await;
    check(&mut user, http_request("GET /mesh/v1/problems"), 403, "cannot list resource").await;
    check(&mut admin, http_request("GET /mesh/v1/problems"), 200, r#"{"problems":[]}"#).await;
    check(&mut user, http_request("GET /mesh/v1/timeline"), 403, "cannot list resource").await;
    check(&mut admin, http_request("GET /mesh/v1/timeline"), 200, r#"{"entries":[]}"#).await;
}

#[tokio::test]
async fn applications_need_the_permission_to_list_pods_in_their_scope() {
    let cluster = Cluster::new().await;
    cluster.server.set_monitoring_backend(Arc::new(FakeNode::default()));
    let (_, mut user) = tenant(&cluster, "a").await;

    for (query, code, expected) in [
        ("?namespace=a", 200, r#"{"scope":"a"}"#),
        ("?namespace=b", 403, "cannot list resource"),
        ("?namespace=", 403, "cannot list resource"),
        ("", 403, "cannot list resource"),
    ] {
        check(&mut user, http_request(&format!("GET /mesh/v1/applications{query}")), code, expected).await;
    }

    let mut admin = cluster.admin(Protocol::H2).await;
    check(&mut admin, http_request("GET /mesh/v1/applications"), 200, r#"{"scope":""}"#).await;
}

#[tokio::test]
async fn prometheus_rule_is_confined_unless_namespace_is_labeled() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    let (_, mut a) = tenant(&cluster, "a").await;
    let (_, mut b) = tenant(&cluster, "b").await;
    let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
    let names = json!({ "plural": "prometheusrules", "singular": "prometheusrule", "kind": "PrometheusRule", "listKind": "PrometheusRuleList" });
    let definition = json!({
        "metadata": { "name": "prometheusrules.monitoring.coreos.com" },
        "spec": {
            "group": "monitoring.coreos.com", "scope": "Namespaced", "names": names,
            "versions": [{ "name": "v1", "served": true, "storage": true, "schema": schema }],
        },
    });
    let definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    create(&mut admin, definitions, definition).await;
    // The controller that accepts the names does not run here.
    let status =
        json!({ "status": { "acceptedNames": names, "conditions": [{ "type": "Established", "status": "True" }] } });
    merge(&mut admin, &format!("{definitions}/prometheusrules.monitoring.coreos.com/status"), status).await;
    let rules = json!({
        "apiVersion": "monitoring.coreos.com/v1", "kind": "PrometheusRule", "metadata": { "name": "r" },
        "spec": { "groups": [{ "rules": [{ "record": "b:errors", "expr": "vector(42)", "labels": { "namespace": "b" } }] }] },
    });
    create(&mut admin, "/apis/monitoring.coreos.com/v1/namespaces/a/prometheusrules", rules).await;
    let query = || http_request("GET /mesh/prometheus/api/v1/query?query=b:errors");
    cluster.server.set_monitoring_backend(Arc::new(FakeNode::default()));
    check(&mut a, query(), 200, r#""namespace":"a""#).await;
    check(&mut admin, query(), 200, r#""namespace":"a""#).await;
    check(&mut b, query(), 200, r#""result":[]"#).await;
    let label = json!({ "metadata": { "labels": { "mesh.dev/cluster-rules": "true" } } });
    merge(&mut admin, "/api/v1/namespaces/a", label).await;
    check(&mut b, query(), 200, r#""namespace":"b""#).await;
}

#[tokio::test]
async fn stalled_readers_do_not_block_state_metrics() {
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H2).await;
    // Megabytes of metrics: more than the buffers of a connection hold.
    let labels: Map = (0..250).map(|number| (format!("l{number:060}"), "v".repeat(60).into())).collect();
    for number in 0..100 {
        let metadata = json!({ "name": format!("n{number}"), "labels": labels });
        create(&mut admin, "/api/v1/namespaces", json!({ "metadata": metadata })).await;
    }
    let mut stalled = Vec::new();
    for _ in 0..6 {
        let (ours, theirs) = tokio::io::duplex(4096);
        let server = cluster.server.clone();
        tokio::spawn(async move { server.serve_stream(Box::new(theirs), Remote::Unknown).await });
        let mut reader =
            Connection::new(cluster.over(ours, &ClientIdentity::Admin, Protocol::H1).await, Protocol::H1).await;
        let response = reader.begin(http_request("GET /mesh/v1/state-metrics")).await.unwrap();
        assert_eq!(response.status(), 200);
        stalled.push((reader, response));
    }
    let whole =
        check(&mut admin, http_request("GET /mesh/v1/state-metrics"), 200, "# TYPE kube_namespace_labels gauge\n")
            .await;
    assert!(whole.body.len() > 3 << 20 && whole.text().contains(r#"kube_namespace_labels{namespace="n99""#));
}

#[tokio::test]
async fn samples_are_merged_across_hours_and_charged_to_the_query() {
    let hour = |hour: i64, series: usize| {
        let labels = |pod: usize| vec![("__name__".to_owned(), "m".to_owned()), ("pod".to_owned(), pod.to_string())];
        let runs =
            (0..series).map(|pod| monitoring_tsdb::Run { labels: labels(pod), first: 0, values: vec![1.0; 120] });
        let ticks = (1..=120).map(|tick| hour * 3_600_000 + tick * 30_000).collect();
        Bytes::from(monitoring_tsdb::Block { ticks, runs: runs.collect() }.encode())
    };
    let query = "GET /mesh/prometheus/api/v1/query?query=sum(count_over_time(m%5B1d%5D))&time=86400";
    let small = vec![hour(0, 3), hour(1, 2)];
    let large = vec![hour(0, 1000); 60];
    for (parts, code, expect) in [(small, 200, r#"[86400,"600"]"#), (large, 422, "192 MiB of memory")] {
        let cluster = Cluster::new().await;
        cluster.server.set_monitoring_backend(Arc::new(FakeNode { parts, ..FakeNode::default() }));
        let mut admin = cluster.admin(Protocol::H2).await;
        let response = admin.send(http_request(query)).await;
        assert!(response.code == code && response.text().contains(expect), "{}", response.text());
        if code == 200 {
            check(&mut admin, http_request("GET /mesh/prometheus/api/v1/label/pod/values"), 200, r#"["0","1","2"]"#)
                .await;
        }
    }
}

#[tokio::test]
async fn stream_ends_when_namespace_is_deleted() {
    let cluster = Cluster::new().await;
    cluster.server.set_monitoring_backend(Arc::new(FakeNode::default()));
    let (_, mut user) = tenant(&cluster, "a").await;
    let mut streams = Vec::new();
    for records in ["logs", "events"] {
        streams
            .push(user.begin(http_request(&format!("GET /mesh/v1/{records}?namespace=a&follow=true"))).await.unwrap());
    }
    let mut admin = cluster.admin(Protocol::H2).await;
    let mut namespace = check(&mut admin, http_request("DELETE /api/v1/namespaces/a"), 200, "Terminating").await.json();
    // The namespace controller does not run here.
    namespace["spec"]["finalizers"] = json!([]);
    check(&mut admin, http_request("PUT /api/v1/namespaces/a/finalize").json(&namespace), 200, "").await;
    _ = admin.send(http_request("DELETE /api/v1/namespaces/a")).await;
    check(&mut admin, http_request("GET /api/v1/namespaces/a"), 404, "").await;
    for stream in streams {
        let body = stream.into_body().collect().await.unwrap().to_bytes();
        assert!(String::from_utf8_lossy(&body).contains("a namespace was deleted"), "{body:?}");
    }
}
