//! Regression tests for Kubernetes' security advisories about proxying and redirects.
//!
//! See <https://kubernetes.io/docs/reference/issues-security/official-cve-feed/>.

use std::io::ErrorKind;
use std::net::{Ipv4Addr, TcpListener};

use api_json::{Value, json};

use crate::cluster::Cluster;
use crate::wire::{Connection, Protocol, TestRequest, check, http_request};
use crate::{aggregation, proxy};

const NODE: &str = "/api/v1/nodes/n";
const POD: &str = "/api/v1/namespaces/default/pods/p";
const AGGREGATED: &str = "/apis/example.com/v1";

/// A path to each kind of backend.
const BACKENDS: [&str; 4] = [
    "/api/v1/nodes/n/proxy",
    "/api/v1/namespaces/default/pods/p/proxy",
    "/api/v1/namespaces/default/services/s:80/proxy",
    AGGREGATED,
];

/// Starts a server that has all [`BACKENDS`], and connects to it as the administrator.
async fn start() -> (Cluster, Connection) {
    let cluster = proxy::cluster().await;
    let mut admin = cluster.admin(Protocol::H1).await;

    let register = http_request(&format!("POST {}", aggregation::SERVICES)).json(&aggregation::service("tls"));
    check(&mut admin, register, 201, "").await;
    aggregation::wait(&mut admin, "v1.example.com", "True").await;
    while admin.send(http_request(&format!("GET {AGGREGATED}/widgets"))).await.code != 200 {
        tokio::task::yield_now().await;
    }

    (cluster, admin)
}

fn upgrade(path: &str) -> TestRequest {
    http_request(&format!("GET {path}")).with("connection", "Upgrade").with("upgrade", "echo")
}

async fn set_status(admin: &mut Connection, path: &str, status: Value) {
    let patch = http_request(&format!("PATCH {path}/status")).with("content-type", "application/merge-patch+json");
    check(admin, patch.bytes(json!({ "status": status }).to_string()), 200, "").await;
}

/// CVE-2018-1002105: the client's next request reached the backend directly, with the API server's credentials.
#[tokio::test]
async fn failed_upgrade_leaves_no_tunnel() {
    let (_cluster, mut admin) = start().await;

    for backend in BACKENDS {
        check(&mut admin, upgrade(&format!("{backend}/denied")), 403, "").await;

        // The backend would echo this request instead.
        check(&mut admin, http_request("GET /version"), 200, "gitVersion").await;
    }
}

/// CVE-2020-8559: a client that followed the redirect would open its stream, with its credentials, somewhere else.
#[tokio::test]
async fn upgrade_gets_only_a_switch_or_an_error() {
    let (_cluster, mut admin) = start().await;

    for backend in BACKENDS {
        for (path, code) in [("away", 302), ("widgets", 200)] {
            let expected = format!("invalid upgrade response: status code {code}");
            let reply = check(&mut admin, upgrade(&format!("{backend}/{path}")), 500, &expected).await;
            assert_eq!(reply.header("location"), "");
        }
    }
}

/// CVE-2022-3172.
#[tokio::test]
async fn extension_server_cannot_redirect_clients() {
    let (_cluster, mut admin) = start().await;

    let reply = check(&mut admin, http_request(&format!("GET {AGGREGATED}/away")), 502, "redirect").await;
    assert_eq!(reply.header("location"), "");
}

/// CVE-2022-3294 and CVE-2020-8562: the API server dialed an address from a Node's status, or what its name resolved to.
#[tokio::test]
async fn node_proxy_does_not_dial_the_address_in_the_status() {
    let (_cluster, mut admin) = start().await;
    let private = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    private.set_nonblocking(true).unwrap();
    let port = private.local_addr().unwrap().port();

    // The fake node reports its name and the address that it was told to dial, which is empty.
    let through_node = format!(r#""at":"n/ :{port}""#);
    for (kind, address, code, expected) in [
        ("InternalIP", "127.0.0.1", 200, through_node.as_str()),
        ("InternalIP", "localhost", 503, "no preferred addresses"),
        ("Hostname", "localhost", 503, "no preferred addresses"),
    ] {
        set_status(&mut admin, NODE, json!({ "addresses": [{ "type": kind, "address": address }] })).await;
        check(&mut admin, http_request(&format!("GET {NODE}:{port}/proxy/")), code, expected).await;
    }

    assert_eq!(private.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
}

/// CVE-2020-8562, for the address in a pod's status.
#[tokio::test]
async fn pod_proxy_rejects_loopback_addresses() {
    let (_cluster, mut admin) = start().await;

    for ip in ["127.0.0.1", "::1"] {
        set_status(&mut admin, POD, json!({ "podIP": ip, "podIPs": [{ "ip": ip }] })).await;
        check(&mut admin, http_request(&format!("GET {POD}/proxy/")), 400, "address not allowed").await;
    }
}
