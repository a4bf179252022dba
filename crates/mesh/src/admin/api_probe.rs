//! Probes members' API addresses the way a client does: TCP, TLS, then `GET /readyz` (ADR 158).
//!
//! `/readyz` succeeds only after a linearizable read, so a success shows that the address is right, that the member serves
//! or relays the API, and that the server behind it has a quorum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actors::Node;
use admin_protocol::status::{ApiFailure, ApiProbes};
use anyhow::{Context as _, Result, anyhow, ensure};
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http::{Request, StatusCode};
use http_body_util::Empty;
use http_client::{Client, Route, Trust};
use membership_core::{Member, Role};
use node_base::handles::problems::Problem;
use node_base::secrets::Secrets;
use tokio::time::{Instant, timeout, timeout_at};

use super::addresses::AddressView;
use super::ping;
use crate::telemetry::chain;

/// How long one probe may take. Through a relaying worker it needs eight round trips, which may be 300 ms each.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent probes.
const CONCURRENCY: usize = 128;

/// The maximum response size that is read, in bytes.
const RESPONSE_MAX: usize = 4 << 10;

/// The source under which failed probes are kept as problems.
const SOURCE: &str = "api probes";

/// Probes this node and, unless `only_here`, every reachable member. Returns within `limit`.
pub(crate) async fn probe_members(node: &Node, only_here: bool, limit: Duration) -> ApiProbes {
    probe_selected(node, |name| !only_here || name == node.local.name, limit).await
}

/// Probes one `HOST:PORT`.
pub(crate) async fn probe_address(node: &Node, address: &str) -> Result<()> {
    get_readyz_in_time(&new_client(node).await, address).await.map(drop)
}

/// Repeats the probes that have failed until they succeed, so that their problems end without another command.
pub(super) async fn repeat_failed(node: Arc<Node>) {
    loop {
        clock::tick(health::PERIOD).await;

        let failed = node.problems.of(SOURCE);
        if !failed.is_empty() {
            probe_selected(&node, |name| failed.iter().any(|problem| problem.node == name), health::PERIOD).await;
        }
    }
}

/// Probes the members with the selected names, and adds the failures to the cluster's problems.
///
/// Members that are unreachable anyway are reported by other checks, and would only use up the time. Members whose
/// API address works only at another site are skipped too, and so are those across a metered line.
async fn probe_selected(node: &Node, is_selected: impl Fn(&str) -> bool, limit: Duration) -> ApiProbes {
    let deadline = Instant::now() + limit;
    let live = node.live().borrow().clone();
    let client = new_client(node).await;

    let mut members = ping::members(node);
    // This node and the voters come first, because the deadline may cut off the rest.
    members.sort_by_key(|member| (member.id != node.local.id(), member.role != Role::Voter));
    let Some(view) = AddressView::of(node.local.id(), &members) else { return ApiProbes::default() };

    let mut probes = Vec::new();
    for member in members.iter().filter(|member| is_selected(&member.name)) {
        let address = view.api_address(member);
        let is_at_other_site = address.is_none() && !member.api_addresses.is_empty();
        let is_skipped =
            !live.contains(&member.id) || has_private_api(member) || is_at_other_site || view.is_metered(member);

        if member.id == node.local.id() || !is_skipped {
            let name = member.name.clone();
            let client = client.clone();
            probes.push(async move { (name, probe(&client, address).await) }.boxed());
        }
    }

    let mut results = collect(probes, deadline).await;
    let is_needed = |name: &str| members.iter().any(|member| member.name == name && view.needs_api_port(member));
    results.failing.retain(|failure| is_needed(&failure.name));

    let mut problems = node.problems.of(SOURCE);
    // The problems of members that were not probed this time stay.
    problems.retain(|problem| !is_selected(&problem.node));
    problems.extend(results.failing.iter().map(|failure| to_problem(failure, &node.local.name)));
    problems.sort_by(|left, right| left.node.cmp(&right.node));
    node.problems.set(SOURCE, problems);

    results
}

/// Runs the probes concurrently until the deadline, and counts their outcomes.
async fn collect(probes: Vec<BoxFuture<'static, (String, Result<StatusCode>)>>, deadline: Instant) -> ApiProbes {
    let mut results = ApiProbes { unfinished: probes.len(), ..ApiProbes::default() };
    let mut running = futures::stream::iter(probes).buffer_unordered(CONCURRENCY);

    while let Ok(Some((name, outcome))) = timeout_at(deadline, running.next()).await {
        results.unfinished -= 1;
        match outcome {
            Ok(StatusCode::UNAUTHORIZED) => results.unauthorized += 1,
            Ok(_) => results.serving += 1,
            Err(error) => results.failing.push(ApiFailure { name, error: chain(&error) }),
        }
    }

    results.failing.sort_by(|left, right| left.name.cmp(&right.name));
    results
}

/// Whether the member's API listens only on the loopback interface of another machine.
fn has_private_api(member: &Member) -> bool {
    let on_loopback = |addresses: &[SocketAddr]| addresses.first().is_some_and(|address| address.ip().is_loopback());
    on_loopback(&member.api_addresses) && !on_loopback(&member.addresses)
}

async fn new_client(node: &Node) -> Client {
    Client::new(api_trust(node).await.unwrap_or(Trust::Unverified), Route::Direct)
}

/// Returns the API's CA, which only voters hold. Other members probe without verification; the probe sends no
/// credentials.
async fn api_trust(node: &Node) -> Option<Trust> {
    let key = node.cluster_key.borrow().clone()?;
    // A former voter still has the key, but its copy of the CA may be out of date.
    node.api.borrow().as_ref()?;
    let authorities = Secrets::open(&node.store.view().await.ok()?, &key).ok()?.api_authority_pem();
    Trust::only(authorities.as_bytes()).ok()
}

async fn probe(client: &Client, address: Option<SocketAddr>) -> Result<StatusCode> {
    let address = address.context("no API address is recorded")?;
    get_readyz_in_time(client, &address.to_string()).await.context(address)
}

async fn get_readyz_in_time(client: &Client, address: &str) -> Result<StatusCode> {
    let outcome = timeout(PROBE_TIMEOUT, get_readyz(client, address)).await;
    outcome.unwrap_or_else(|_| Err(anyhow!("no response within {PROBE_TIMEOUT:?}")))
}

/// Requests `/readyz`. Succeeds with the status if that is a success, or 401 because anonymous access is off.
async fn get_readyz(client: &Client, address: &str) -> Result<StatusCode> {
    let request = Request::get(format!("https://{address}/readyz")).body(Empty::<Bytes>::new())?;
    let response = client.send_once(request).await?;
    let status = response.status();
    let body = response.into_body().read(RESPONSE_MAX).await?;

    // The body is not shown, because any host at that address could have written it.
    let lacks_quorum = String::from_utf8_lossy(&body).contains("[-]storage");
    ensure!(!lacks_quorum, "its API server cannot confirm a read with a quorum");
    ensure!(status.is_success() || status == StatusCode::UNAUTHORIZED, "/readyz returned {status}");
    Ok(status)
}

fn to_problem(failure: &ApiFailure, prober: &str) -> Problem {
    let ApiFailure { name, error } = failure;
    let fix = format!(
        "open the API's TCP port on {name} and the voters, and run `mesh check` on {name} (until then, use another \
         node's context in the kubeconfig)"
    );
    Problem::fail("api", format!("API requests from {prober} are failing: {name} ({error})"), fix).on(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn round_stops_at_deadline_and_counts_unfinished_probes() {
        let mut probes = vec![
            async { ("b".to_owned(), Ok(StatusCode::OK)) }.boxed(),
            async { ("c".to_owned(), Ok(StatusCode::UNAUTHORIZED)) }.boxed(),
            async { ("a".to_owned(), Err(anyhow!("connection refused"))) }.boxed(),
        ];
        probes.extend((0..1000).map(|_| std::future::pending().boxed()));
        let failing = vec![ApiFailure { name: "a".into(), error: "connection refused".into() }];
        assert_eq!(
            collect(probes, Instant::now()).await,
            ApiProbes { serving: 1, unauthorized: 1, failing, unfinished: 1000 }
        );
    }
}
