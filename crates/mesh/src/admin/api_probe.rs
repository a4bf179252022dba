//! Probes members' API addresses the way a client does: TCP, TLS, then `GET /readyz` (ADR 093).
//!
//! `/readyz` succeeds only after a linearizable read, so a success shows that the address is right, that the member serves
//! or relays the API, and that the server behind it has a quorum.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use actors::Node;
use actors::context::Context;
use actors::pki::secrets::Secrets;
use anyhow::{Context as _, Result, anyhow, ensure};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use http::{Request, StatusCode, header};
use http_body_util::{BodyExt, Empty, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use membership::{Member, Role};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::{ClientConfig, RootCertStore};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;

use super::addresses::AddressView;
use super::ping;
use crate::telemetry::chain;

/// How long one probe may take. Through a relaying worker it needs eight round trips, which may be 300 ms each.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The maximum number of concurrent probes.
const CONCURRENCY: usize = 128;

/// The maximum response size that is read, in bytes.
const RESPONSE_MAX: usize = 4 << 10;

/// The results of one round.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ApiProbes {
    /// How many members served the read.
    pub(crate) serving: usize,
    /// How many members responded with 401, because anonymous access to `/readyz` is off. Their address and certificate
    /// are right, but the probe says nothing about their quorum.
    #[serde(default)]
    pub(crate) unauthorized: usize,
    /// The members that did not serve the read, by name.
    pub(crate) failing: Vec<ApiFailure>,
    /// How many probes did not finish before the round's deadline.
    pub(crate) unfinished: usize,
}

/// A member that does not serve the API.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ApiFailure {
    /// The member's name.
    pub(crate) name: String,
    /// The address and the error.
    pub(crate) error: String,
}

/// Probes this node and, unless `only_here`, every reachable member. Returns within `limit`.
///
/// Members that are unreachable anyway are reported by other checks, and would only use up the time. Members whose
/// API address works only at another site are skipped too.
pub(crate) async fn probe_members(node: &Node, only_here: bool, limit: Duration) -> ApiProbes {
    let (context, deadline) = (node.context(), Instant::now() + limit);
    let live = node.live().borrow().clone();
    let mut members = ping::members(context);
    members.sort_by_key(|member| (member.id != context.id(), member.role != Role::Voter));
    let tls = verifying_client(context).await.unwrap_or_else(tls_insecure::client);
    let view = AddressView::of(context.id(), &members);
    let should_probe = |member: &Member| !only_here && live.contains(&member.id) && !has_private_api(member);
    let probe_one = |member: &Member| {
        let address = view.as_ref()?.api_address(member);
        let is_at_other_site = address.is_none() && !member.api_addresses.is_empty();
        let (name, tls) = (member.name.clone(), tls.clone());
        let is_probed = member.id == context.id() || should_probe(member) && !is_at_other_site;
        is_probed.then(|| async move { (name, probe(tls, address).await) }.boxed())
    };
    let probes = members.iter().filter_map(probe_one).collect();
    collect(probes, deadline).await
}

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
    results.failing.sort_by(|one, other| one.name.cmp(&other.name));
    results
}

/// Whether the member's API listens only on the loopback interface of another machine.
fn has_private_api(member: &Member) -> bool {
    let on_loopback = |addresses: &[SocketAddr]| addresses.first().is_some_and(|one| one.ip().is_loopback());
    on_loopback(&member.api_addresses) && !on_loopback(&member.addresses)
}

/// A client that checks the server's certificate against the API's CA, which only voters hold. Other members probe
/// without verification; the probe sends no credentials.
async fn verifying_client(context: &Context) -> Option<Arc<ClientConfig>> {
    let key = context.cluster_key.borrow().clone()?;
    // A former voter still has the key, but its copy of the CA may be out of date.
    context.api.borrow().as_ref()?;
    let authorities = Secrets::open(&context.view().await.ok()?, &key).ok()?.api_authority_pem();
    let mut roots = RootCertStore::empty();
    roots.add_parsable_certificates(CertificateDer::pem_slice_iter(authorities.as_bytes()).flatten());
    let builder = ClientConfig::builder_with_provider(Arc::new(rustls::crypto::ring::default_provider()));
    let builder = builder.with_safe_default_protocol_versions().ok()?;
    Some(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

async fn probe(tls: Arc<ClientConfig>, address: Option<SocketAddr>) -> Result<StatusCode> {
    let address = address.context("no API address is recorded")?;
    let outcome = timeout(PROBE_TIMEOUT, get_readyz(tls, address)).await;
    outcome.unwrap_or_else(|_| Err(anyhow!("no response within {PROBE_TIMEOUT:?}"))).context(address)
}

async fn get_readyz(tls: Arc<ClientConfig>, address: SocketAddr) -> Result<StatusCode> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let stream = TlsConnector::from(tls).connect(address.ip().into(), stream).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let exchange = async move {
        let request = Request::get("/readyz").header(header::HOST, address.to_string());
        let response = sender.send_request(request.body(Empty::<bytes::Bytes>::new())?).await?;
        let status = response.status();
        let body = Limited::new(response.into_body(), RESPONSE_MAX).collect().await.map_err(|error| anyhow!(error))?;
        // The body is not shown, because any host at that address could have written it.
        let lacks_quorum = String::from_utf8_lossy(&body.to_bytes()).contains("[-]storage");
        ensure!(!lacks_quorum, "its API server cannot confirm a read with a quorum");
        ensure!(status.is_success() || status == StatusCode::UNAUTHORIZED, "/readyz returned {status}");
        Ok(status)
    };
    // The connection ends when the exchange drops its sender.
    tokio::join!(exchange, connection).0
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
