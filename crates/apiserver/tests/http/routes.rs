//! Every route authenticates and authorizes a request before it reads the body.

use std::collections::BTreeSet;

use api_json::{Value, json};

use crate::cluster::{ClientIdentity, Cluster};
use crate::wire::{BOTH, Connection, Protocol, check, http_request};

/// The paths that an anonymous client may GET, with everything below `/ui`.
const PUBLIC: [&str; 6] = ["/healthz", "/livez", "/livez/ping", "/readyz", "/ui", "/version"];

const METHODS: [&str; 7] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS"];

/// Tried below each monitoring prefix. The permission check is made for the prefix, so it covers the others too.
const MONITORING_APIS: [&str; 5] = ["query", "query_range", "labels", "status/buildinfo", "unknown"];

fn texts(list: &Value) -> impl Iterator<Item = String> {
    list.as_array().unwrap().iter().map(|text| text.as_str().unwrap().to_owned())
}

/// The paths of all resources and subresources of one API group version, from discovery.
async fn resource_paths(admin: &mut Connection, base: &str) -> Vec<String> {
    let list = check(admin, http_request(&format!("GET {base}")), 200, "resources").await.json();
    let mut paths = vec![base.to_owned()];
    for resource in list["resources"].as_array().unwrap() {
        let name = resource["name"].as_str().unwrap();
        let scope = if resource["namespaced"] == true { "/namespaces/default" } else { "" };
        paths.extend(match name.split_once('/') {
            Some((plural, subresource)) => vec![format!("{base}{scope}/{plural}/a/{subresource}")],
            None => vec![
                format!("{base}/{name}"),
                format!("{base}{scope}/{name}"),
                format!("{base}{scope}/{name}/a"),
                format!("{base}/watch{scope}/{name}"),
            ],
        });
    }
    paths
}

/// All paths that the server lists: at `/`, in discovery, in the OpenAPI index and in its monitoring route table.
async fn all_paths(admin: &mut Connection) -> BTreeSet<String> {
    let mut paths = BTreeSet::from(["/", "/ui/", "/ui/main.js", "/mesh", "/unknown"].map(str::to_owned));
    paths.extend(texts(&check(admin, http_request("GET /"), 200, "paths").await.json()["paths"]));
    let openapi = check(admin, http_request("GET /openapi/v3"), 200, "paths").await.json();
    paths.extend(openapi["paths"].as_object().unwrap().keys().map(|path| format!("/openapi/v3/{path}")));
    paths.extend(resource_paths(admin, "/api/v1").await);
    let groups = check(admin, http_request("GET /apis"), 200, "groups").await.json();
    for group in groups["groups"].as_array().unwrap() {
        paths.insert(format!("/apis/{}", group["name"].as_str().unwrap()));
        for version in group["versions"].as_array().unwrap() {
            paths.extend(resource_paths(admin, &format!("/apis/{}", version["groupVersion"].as_str().unwrap())).await);
        }
    }
    paths.extend(monitoring_paths());
    paths
}

fn monitoring_paths() -> impl Iterator<Item = String> {
    apiserver::monitoring::paths().flat_map(|path| match path.ends_with('/') {
        true => MONITORING_APIS.iter().map(|api| format!("{path}{api}?query=vector(1)")).collect(),
        false => vec![path.to_owned()],
    })
}

/// The status of a request whose body never arrives. A handler that waited for it would respond with 408.
async fn status(client: &mut Connection, method: &str, path: &str) -> u16 {
    let request = http_request(&format!("{method} {path}")).with("content-type", "application/x-www-form-urlencoded");
    let request = if method.starts_with('P') { request.chunks(futures::stream::pending()) } else { request };
    client.begin(request).await.unwrap_or_else(|error| panic!("{method} {path}: {error:?}")).status().as_u16()
}

#[tokio::test]
async fn only_public_routes_serve_anonymous_clients() {
    let cluster = Cluster::new().await;
    let paths = all_paths(&mut cluster.admin(Protocol::H2).await).await;
    for expected in ["/api/v1/namespaces/default/pods/a/exec", "/apis/metrics.k8s.io/v1beta1/nodes", "/mesh/v1/logs"] {
        assert!(paths.contains(expected), "{expected} was not discovered");
    }
    let mut served = Vec::new();
    for path in &paths {
        // Streams with an unfinished body stay open, so one connection would run out of them.
        let mut anonymous = cluster.connect(&ClientIdentity::Anonymous, Protocol::H2).await;
        for method in METHODS {
            let is_public =
                ["GET", "HEAD"].contains(&method) && (PUBLIC.contains(&path.as_str()) || path.starts_with("/ui/"));
            let code = status(&mut anonymous, method, path).await;
            if !is_public && code != 403 {
                served.push(format!("{method} {path}: {code}"));
            }
        }
    }
    assert!(served.is_empty(), "{served:#?}");
}

#[tokio::test]
async fn monitoring_routes_deny_users_without_permissions() {
    let cluster = Cluster::new().await;
    let mut jane = cluster.connect(&ClientIdentity::User(&cluster.authority, "jane"), Protocol::H2).await;
    for path in monitoring_paths() {
        for method in ["GET", "POST"] {
            assert_eq!(status(&mut jane, method, &path).await, 403, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn certificate_does_not_authenticate_cross_site_request() {
    const REVIEW: &str = "POST /apis/authentication.k8s.io/v1/selfsubjectreviews";
    const FOREIGN: &str = "https://other.example";
    let cluster = Cluster::new().await;
    let mut admin = cluster.admin(Protocol::H1).await;
    let accounts = "POST /api/v1/namespaces/default/serviceaccounts";
    check(&mut admin, http_request(accounts).json(&json!({ "metadata": { "name": "robot" } })), 201, "").await;
    let token =
        check(&mut admin, http_request(&format!("{accounts}/robot/token")).json(&json!({ "spec": {} })), 201, "").await;
    let bearer = format!("Bearer {}", token.json()["status"]["token"].as_str().unwrap());
    let review = |origin: &str| http_request(REVIEW).json(&json!({})).with("origin", origin);
    for protocol in BOTH {
        let mut browser = cluster.admin(protocol).await;
        check(&mut browser, review("https://localhost"), 201, "system:masters").await;
        check(&mut browser, review(FOREIGN), 403, "cross-origin").await;
        check(&mut browser, review(FOREIGN).with("authorization", &bearer), 201, "default:robot").await;
        check(&mut browser, http_request("GET /api/v1/namespaces").with("origin", FOREIGN), 200, "default").await;
    }
    let socket =
        http_request("GET /api/v1/secrets?watch=true").with("connection", "upgrade").with("upgrade", "websocket");
    check(&mut admin, socket.with("origin", FOREIGN), 403, "cross-origin").await;
}
