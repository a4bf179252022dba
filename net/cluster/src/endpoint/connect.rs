//! Opens a QUIC connection to the first of several addresses that responds.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quinn::Connection;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::transport;
use crate::crypto::tls::{self, Credentials, Expect};
use crate::hints::Hints;
use crate::router::{Router, is_virtual};
use crate::{NodeId, PeerTable, Protocol};

/// Delay before the next address is tried in parallel (the connection attempt delay of RFC 8305).
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(150);

/// Connect timeout per address. A reachable peer needs one round trip.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Maximum addresses that one dial tries, however often the hints change meanwhile.
const ATTEMPTS_MAX: usize = 16;

/// Why connecting to one address failed.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address or the endpoint is unusable.
    #[error(transparent)]
    Start(#[from] quinn::ConnectError),
    /// One side rejected the handshake.
    #[error(transparent)]
    Handshake(#[from] quinn::ConnectionError),
    /// The handshake did not finish in time.
    #[error("no response within {CONNECT_TIMEOUT:?}")]
    TimedOut,
}

#[derive(Debug, thiserror::Error)]
enum FailedAttempt {
    #[error("{0}: {1}")]
    At(SocketAddr, ConnectError),
    #[error("through relays: {0}")]
    Routed(ConnectError),
}

/// No address of a peer worked. The message lists each attempt.
#[derive(Debug, thiserror::Error)]
pub struct Unreachable(Vec<FailedAttempt>);

impl fmt::Display for Unreachable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0.is_empty() {
            return f.write_str("it has no address");
        }

        let reasons: Vec<String> = self.0.iter().map(ToString::to_string).collect();
        f.write_str(&reasons.join("; "))
    }
}

/// Builds the QUIC configuration for a connection outside the pool.
pub(crate) fn client_config(
    credentials: Arc<Credentials>,
    protocol: Protocol,
    expect: Expect,
) -> Result<quinn::ClientConfig, tls::TlsError> {
    let mut config = quinn::ClientConfig::new(Arc::new(tls::client(credentials, protocol, expect)?));
    config.transport_config(transport::dialing());
    Ok(config)
}

/// Like [`connect_any`] for a member's recorded addresses and then its hints. An address that is learned during the
/// dial is tried too, so a caller does not wait for the old address to time out.
pub(super) async fn connect_member(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    table: &PeerTable,
    hints: &Hints,
    router: &Arc<Router>,
    member: NodeId,
) -> Result<Connection, Unreachable> {
    router.suspect_if_slow(member, try_addresses(endpoint, config, table, hints, router, member)).await
}

/// Dials each known address once, with staggered starts, and returns the first connection. Fails once all attempts have
/// failed.
async fn try_addresses(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    table: &PeerTable,
    hints: &Hints,
    router: &Arc<Router>,
    member: NodeId,
) -> Result<Connection, Unreachable> {
    let mut new_records = table.changes();
    let mut new_hints = hints.changes();
    let mut new_topology = router.changes();

    let mut attempts = FuturesUnordered::new();
    let mut tried = Vec::new();
    let mut failures = Vec::new();
    let mut next_start = Instant::now();

    loop {
        let recorded = table.load().get(member).map(|peer| peer.addresses.clone()).unwrap_or_default();
        let addresses = router.addresses(member, &recorded, &hints.of(member));
        for address in addresses.into_iter().chain(router.last_resort(member)) {
            if tried.len() >= ATTEMPTS_MAX || tried.contains(&address) {
                continue;
            }
            tried.push(address);

            let start = next_start.max(Instant::now());
            next_start = start + NEXT_ADDRESS_AFTER;
            attempts.push(async move {
                sleep_until(start).await;
                (address, connect(endpoint, config, address).await)
            });
        }

        let finished = tokio::select! {
            biased;
            finished = attempts.next() => finished,
            Ok(()) = new_records.changed() => continue,
            Ok(()) = new_hints.changed() => continue,
            Ok(()) = new_topology.changed() => continue,
        };
        let Some((address, outcome)) = finished else { return Err(Unreachable(failures)) };

        match outcome {
            Ok(connection) => {
                // A detour also reaches a member that has left its recorded address.
                if recorded.contains(&address) && !router.is_diverted(address) {
                    hints.clear(member);
                }
                return Ok(connection);
            }
            Err(error) if is_virtual(address) => failures.push(FailedAttempt::Routed(error)),
            Err(error) => failures.push(FailedAttempt::At(address, error)),
        }
    }
}

/// Tries the addresses in order with staggered starts. The first to respond wins.
pub async fn connect_any(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    addresses: &[SocketAddr],
) -> Result<Connection, Unreachable> {
    race(addresses, |address| handshake(endpoint, config, address)).await
}

/// Like [`connect_any`], for any kind of endpoint. It adds a timeout to each `handshake`.
pub async fn race<C, F>(addresses: &[SocketAddr], handshake: impl Fn(SocketAddr) -> F) -> Result<C, Unreachable>
where
    F: Future<Output = Result<C, ConnectError>>,
{
    let handshake = &handshake;
    let mut attempts = FuturesUnordered::new();
    for (index, &address) in addresses.iter().enumerate() {
        attempts.push(async move {
            sleep(NEXT_ADDRESS_AFTER * index as u32).await;
            with_timeout(handshake(address)).await.map_err(|error| FailedAttempt::At(address, error))
        });
    }

    let mut failures = Vec::new();
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Ok(connection) => return Ok(connection),
            Err(failure) => failures.push(failure),
        }
    }
    Err(Unreachable(failures))
}

pub(crate) async fn connect(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    address: SocketAddr,
) -> Result<Connection, ConnectError> {
    with_timeout(handshake(endpoint, config, address)).await
}

async fn handshake(
    endpoint: &quinn::Endpoint,
    config: &quinn::ClientConfig,
    address: SocketAddr,
) -> Result<Connection, ConnectError> {
    Ok(endpoint.connect_with(config.clone(), address, tls::SERVER_NAME)?.await?)
}

async fn with_timeout<C>(handshake: impl Future<Output = Result<C, ConnectError>>) -> Result<C, ConnectError> {
    timeout(CONNECT_TIMEOUT, handshake).await.map_err(|_| ConnectError::TimedOut)?
}
