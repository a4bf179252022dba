//! Checks that the nodes serve HTTP-01 challenges before ordering. The CA may contact any node, and it rate-limits
//! failed validations.

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use api::condition;
use api::kinds::node::NODE;
use api_views::Node;
use apiserver::object;
use bytes::Bytes;
use futures::future::join_all;
use http::{Request, header};
use http_client::{Client, Route, Trust};
use imbl::OrdSet;
use ingress_core::acme::{DesiredCertificate, HTTP};
use store::View;
use tokio::time::{Instant, sleep, timeout};

use super::{Failure, IssueError};

/// Time allowed for the challenge configuration to reach all nodes.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(15);

/// Interval between probes of one node.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of one probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum response size, in bytes.
const MAX_RESPONSE_BYTES: usize = 4 << 10;

/// Waits until every Ready node serves challenges for the first requested host. After the timeout, one such node is
/// enough.
pub(crate) async fn wait_for_nodes(
    view: &View,
    excluded: &OrdSet<String>,
    request: &DesiredCertificate,
    thumbprint: &str,
) -> Result<(), IssueError> {
    let host = request.hosts.first().map(String::as_str).unwrap_or_default();
    let nodes = ready_node_addresses(view, excluded).into_iter().map(|ip| SocketAddr::new(ip, HTTP));
    let until = Instant::now() + PROPAGATION_TIMEOUT;

    let results = join_all(nodes.map(|node| serves_challenge(node, host, thumbprint, until))).await;
    if results.contains(&true) {
        return Ok(());
    }

    let message = format!(
        "no node serves the ACME challenge on port {HTTP}: another process or a Service of type LoadBalancer uses \
         that port"
    );
    Err(IssueError { message, failure: Failure::Unreachable, retry_after: None })
}

fn ready_node_addresses(view: &View, excluded: &OrdSet<String>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for record in view.range(&object::prefix(&NODE, ""), None) {
        let node = Node::from(object::decode(record));
        if !condition::holds(node.as_value(), "Ready") || excluded.contains(node.metadata().name()) {
            continue;
        }

        let internal = node.status().addresses().iter().filter(|entry| entry.type_() == "InternalIP");
        addresses.extend(internal.filter_map(|entry| entry.address().parse::<IpAddr>().ok()));
    }
    addresses
}

/// Probes a node with a random token until it gives the right response. Returns `false` if `until` passes first.
async fn serves_challenge(node: SocketAddr, host: &str, thumbprint: &str, until: Instant) -> bool {
    let token = format!("{:032x}", rand::random::<u128>());
    let expected = format!("{token}.{thumbprint}");

    loop {
        if let Ok(Some(response)) = timeout(PROBE_TIMEOUT, fetch_challenge(node, host, &token)).await
            && response == expected.as_bytes()
        {
            return true;
        }

        if Instant::now() >= until {
            return false;
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn fetch_challenge(node: SocketAddr, host: &str, token: &str) -> Option<Bytes> {
    let url = format!("http://{node}/.well-known/acme-challenge/{token}");
    let request = Request::get(url).header(header::HOST, host).body(Bytes::new()).ok()?;

    let response = Client::new(Trust::System, Route::Direct).send(request).await.ok()?;
    response.into_body().read(MAX_RESPONSE_BYTES).await.ok()
}
