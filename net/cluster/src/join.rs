//! The client side of joining. Verifies that the cluster matches the token's CA hash before it sends the token's
//! secret.

pub mod admit;
pub mod probe;
pub mod wire;

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use futures::FutureExt;
use futures::future::select_ok;
use membership_core::features;
use membership_core::ranges::host::HostNetwork;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout};

use self::wire::{Barriers, JoinDetails, JoinRejection, JoinRequest, JoinResponse, ReplyFrames, RequestFrames};
use crate::crypto::ca::{self, CaError, is_signed_by};
use crate::crypto::key::{self, KeyError};
use crate::crypto::tls::{self, Credentials, Expect, TlsError};
use crate::endpoint::connect::{Unreachable, client_config, connect, connect_any};
use crate::hints::canonical;
use crate::os::host;
use crate::os::socket::Adapter;
use crate::outdated::{self, OUTDATED_RELEASES, PREVIOUS_RELEASE, RELEASE};
use crate::router::tcp::JoinStream;
use crate::rpc::{CallError, End};
use crate::{Channel, ChannelError, Identity, KeyFingerprint, Method, Protocol, Token};
use join_token::CaHash;

/// The method of a join request in [`Protocol::Join`].
pub(crate) const JOIN: Method = Method(0);

/// Response timeout. The server decides within half of this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum jitter, which spreads the retries of nodes that were rejected together.
const JITTER_MS: u64 = 1000;

/// Retry delay when no member responds. A member may be restarting or busy.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Upper bound on the retry delay that a server can request.
const RETRY_AFTER_LIMIT: Duration = Duration::from_secs(10);

/// How long UDP has a head start over TCP.
const TCP_DELAY: Duration = Duration::from_millis(700);

/// The least time that UDP gets for a second attempt once TCP has connected.
const UDP_RECHECK: Duration = Duration::from_millis(400);

/// How long to wait for the close to be sent. If it is lost, the member drops the connection by itself.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(100);

/// The most networks that are sent. Each takes up to 110 bytes of [`wire::REQUEST_LIMIT`].
const NETWORKS_MAX: usize = 256;

/// The result of joining.
#[derive(Clone, Debug)]
pub struct Joined {
    /// The cluster's response.
    pub response: JoinResponse,
    /// How the members are connected.
    pub barriers: Barriers,
    /// The key of the member that responded.
    pub entry: Option<KeyFingerprint>,
    /// The address at which it responded.
    pub dialed: SocketAddr,
}

/// A connection to the member through which this node joins.
pub(crate) struct Entry {
    endpoint: quinn::Endpoint,
    pub(crate) connection: quinn::Connection,
    details: JoinDetails,
}

/// An error from joining. The messages suggest a fix.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No member responded.
    #[error("no member responds ({reason}): check that mesh is running there and that its UDP port is open")]
    Unreachable {
        /// The addresses that were tried.
        addresses: Vec<SocketAddr>,
        /// The network error.
        reason: String,
    },
    /// The server's CA does not match the token. The secret was not sent.
    #[error(
        "the cluster at {addresses:?} does not match the token: its CA key hash is {}, but the token has \
         {expected}; run `mesh token create` on a member of the cluster that you want to join",
        found.map_or("missing".into(), |hash| hash.to_string())
    )]
    WrongCluster {
        /// The addresses that were tried.
        addresses: Vec<SocketAddr>,
        /// The CA hash in the token.
        expected: CaHash,
        /// The server's CA hash.
        found: Option<CaHash>,
    },
    /// The member at this address runs a release that is too old. The secret was not sent.
    #[error(
        "the member at {0} runs mesh {OUTDATED_RELEASES}, which does not work with {RELEASE}: upgrade every member to \
         {PREVIOUS_RELEASE} first, or join with the release that the cluster runs"
    )]
    OutdatedCluster(SocketAddr),
    /// The cluster rejected the request.
    #[error(transparent)]
    Refused(JoinRejection),
    /// The connection failed before the response arrived.
    #[error("the connection failed before the response arrived: run the same command again")]
    Broken(#[from] ChannelError),
    /// The connection closed without a response.
    #[error("the member did not respond: it may not accept joins yet; run the same command again")]
    NoResponse,
    /// The response is inconsistent or does not match the token.
    #[error("the cluster's response cannot be trusted: {0}")]
    BadResponse(&'static str),
    /// The self-signed certificate could not be created.
    #[error("cannot create a certificate for this node's key")]
    Certificate(#[from] CaError),
    /// The CSR could not be created.
    #[error("cannot create a certificate request for this node's key")]
    Request(#[from] KeyError),
    /// The TLS configuration could not be created.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The UDP socket could not be opened.
    #[error("cannot open a UDP socket for joining")]
    Socket(#[source] std::io::Error),
}

/// Joins through the first of `addresses` that responds, or through the voters that it redirects to.
///
/// Fills in the request's token, secret, node ID and CSR from `token` and `identity`. Retries while the cluster is busy
/// or unreachable, for at most `time_limit`. `networks` are those of this machine, the most important first.
///
/// # Errors
/// See [`JoinError`].
pub async fn join(
    identity: &Identity,
    token: &Token,
    addresses: &[SocketAddr],
    mut request: JoinRequest,
    networks: &[HostNetwork],
    now: SystemTime,
    time_limit: Duration,
) -> Result<Joined, JoinError> {
    request.token = token.id;
    request.secret = token.secret.clone();
    request.node = identity.id();
    request.csr = ca::csr(identity.key())?;
    let credentials = Credentials::new(vec![ca::self_signed(identity.key(), now)?], identity.key())?;

    let deadline = Instant::now() + time_limit;
    let mut addresses = addresses.to_vec();
    let mut was_redirected = false;
    let mut has_warned = false;

    loop {
        let error = match send_request(&credentials, token, &addresses, request.clone(), networks).await {
            Ok(joined) => {
                verify_response(identity, token, &joined.response)?;
                return Ok(joined);
            }
            Err(error) => error,
        };

        // Only the first redirect is followed without a pause, so that a cycle of redirects cannot spin.
        if let Some(voters) = error.voters() {
            addresses = voters;
            if !was_redirected {
                was_redirected = true;
                continue;
            }
        }

        let Some(pause) = error.retry_after() else { return Err(error) };
        let wait = pause + Duration::from_millis(rand::rng().random_range(0..JITTER_MS));
        if Instant::now() + wait >= deadline {
            return Err(error);
        }

        if !has_warned {
            has_warned = true;
            tracing::warn!(%error, "cannot join yet, retrying for up to {} s", time_limit.as_secs());
        }
        sleep(wait).await;
    }
}

impl From<CallError> for JoinError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Channel(error) => Self::Broken(error),
            CallError::Dial(_) | CallError::Closed => Self::NoResponse,
            CallError::Malformed(_) => {
                Self::BadResponse("it is malformed; check whether the cluster runs another version of mesh")
            }
        }
    }
}

impl JoinError {
    /// Returns the voters' addresses if the error is a redirect to them.
    fn voters(&self) -> Option<Vec<SocketAddr>> {
        if let Self::Refused(rejection) = self { rejection.voters() } else { None }
    }

    /// Returns the retry delay, or `None` if the error is permanent.
    fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Refused(JoinRejection::Busy { retry_after_ms }) => {
                Some(Duration::from_millis(u64::from(*retry_after_ms)).min(RETRY_AFTER_LIMIT))
            }
            Self::Unreachable { .. } | Self::Broken(_) | Self::NoResponse => Some(RETRY_PAUSE),
            // The set of voters is changing.
            _ => self.voters().map(|_| RETRY_PAUSE),
        }
    }
}

/// Makes one attempt to join: connects, sends the request and waits for the decision.
async fn send_request(
    credentials: &Arc<Credentials>,
    token: &Token,
    addresses: &[SocketAddr],
    request: JoinRequest,
    networks: &[HostNetwork],
) -> Result<Joined, JoinError> {
    let entry = connect_to_cluster(credentials, token, addresses).await?;

    // An existing member starts in any case, and then reports its outdated peers.
    if request.cluster.is_none() {
        check_release(credentials, &entry).await?;
    }

    let Entry { endpoint, connection, mut details } = entry;
    details.networks = networks.iter().take(NETWORKS_MAX).cloned().collect();

    let exchange = async {
        let channel = open_channel(&connection, JOIN).await?;
        let stream: End<RequestFrames<JoinDetails>, ReplyFrames> = channel.typed();
        admit::exchange(stream, &request, &details).await
    };
    let decision = timeout(RESPONSE_TIMEOUT, exchange).await.map_err(|_| JoinError::NoResponse)??;

    let entry = tls::peer_key(connection.peer_identity());
    connection.close(quinn::VarInt::from_u32(0), b"thank you");

    // `close` only queues its frame. Wait until it is sent, so that the member frees this join's permit at once.
    let _ = timeout(CLOSE_TIMEOUT, endpoint.wait_idle()).await;

    let (response, barriers) = decision.map_err(JoinError::Refused)?;
    Ok(Joined { response, barriers, entry, dialed: details.dialed })
}

/// Fails if the member is [`crate::outdated`]. That takes a second handshake: a join response does not show the release,
/// and by then the cluster would have a member that it cannot reach.
async fn check_release(credentials: &Arc<Credentials>, entry: &Entry) -> Result<(), JoinError> {
    let dialed = entry.details.dialed;
    let key = tls::peer_key(entry.connection.peer_identity()).ok_or(JoinError::BadResponse("it has no key"))?;

    let config = outdated::probe_config(credentials.clone(), key)?;
    match connect(&entry.endpoint, &config, entry.connection.remote_address()).await {
        Ok(connection) if outdated::is_supported(&connection) => Ok(()),
        Ok(_) => Err(JoinError::OutdatedCluster(dialed)),
        Err(error) => Err(JoinError::Unreachable { addresses: vec![dialed], reason: error.to_string() }),
    }
}

async fn open_channel(connection: &quinn::Connection, method: Method) -> Result<Channel, ChannelError> {
    let (mut writer, reader) = connection.open_bi().await.map_err(std::io::Error::from)?;
    writer.write_all(&method.0.to_le_bytes()).await.map_err(std::io::Error::from)?;
    Ok(Channel::new(reader, writer))
}

/// Connects to a member whose CA matches the token.
async fn connect_to_cluster(
    credentials: &Arc<Credentials>,
    token: &Token,
    addresses: &[SocketAddr],
) -> Result<Entry, JoinError> {
    let presented_ca = Arc::new(Mutex::new(None));
    let outcome = connect_to(credentials, Expect::Authority(token.ca, presented_ca.clone()), addresses).await;

    let presented_ca = *presented_ca.lock().unwrap_or_else(PoisonError::into_inner);
    match outcome {
        Err(JoinError::Unreachable { addresses, .. }) if presented_ca.is_some_and(|hash| hash != token.ca) => {
            Err(JoinError::WrongCluster { addresses, expected: token.ca, found: presented_ca })
        }
        outcome => outcome,
    }
}

/// Connects to the first of `addresses` that has the expected identity, over UDP if possible.
async fn connect_to(
    credentials: &Arc<Credentials>,
    expect: Expect,
    addresses: &[SocketAddr],
) -> Result<Entry, JoinError> {
    let config = client_config(credentials.clone(), Protocol::Join, expect.clone())?;
    let endpoint = client_endpoint(addresses).map_err(JoinError::Socket)?;

    let connector = Connector { credentials, expect, config, endpoint, addresses };
    let outcome = first_success(connector.over_udp(), connector.fall_back_to_tcp()).await;
    outcome.map_err(|reason| JoinError::Unreachable { addresses: addresses.to_vec(), reason: reason.to_string() })
}

/// The two ways to connect to any of `addresses`.
struct Connector<'a> {
    credentials: &'a Arc<Credentials>,
    expect: Expect,
    config: quinn::ClientConfig,
    endpoint: quinn::Endpoint,
    addresses: &'a [SocketAddr],
}

impl Connector<'_> {
    async fn over_udp(&self) -> Result<Entry, Unreachable> {
        let connection = connect_any(&self.endpoint, &self.config, self.addresses).await?;

        let dialed = canonical(connection.remote_address());
        let source = host::source_towards(dialed.ip());
        let details = JoinDetails { features: features::NEWEST, dialed, source, networks: Vec::new() };
        Ok(Entry { endpoint: self.endpoint.clone(), connection, details })
    }

    /// Connects over TCP after UDP's head start. Returns a UDP connection instead if one then succeeds, and `None` if
    /// TCP fails.
    async fn fall_back_to_tcp(&self) -> Option<Entry> {
        sleep(TCP_DELAY).await;
        if self.addresses.is_empty() {
            return None;
        }

        let started = Instant::now();
        let mut attempts = Vec::new();
        for &address in self.addresses {
            attempts.push(connect_over_tcp(address, self.credentials, &self.expect, &self.config).boxed());
        }
        let (over_tcp, _) = select_ok(attempts).await.ok()?;

        // Joining over TCP marks the node as closed, so rule out that the member was only starting or busy.
        match timeout(started.elapsed().max(UDP_RECHECK), self.over_udp()).await {
            Ok(Ok(over_udp)) => Some(over_udp),
            _ => Some(over_tcp),
        }
    }
}

/// Returns whichever connection succeeds first, or else the reason why UDP failed.
async fn first_success(
    over_udp: impl Future<Output = Result<Entry, Unreachable>>,
    over_tcp: impl Future<Output = Option<Entry>>,
) -> Result<Entry, Unreachable> {
    tokio::pin!(over_udp, over_tcp);
    tokio::select! {
        outcome = &mut over_udp => match outcome {
            Ok(entry) => Ok(entry),
            Err(reason) => over_tcp.await.ok_or(reason),
        },
        outcome = &mut over_tcp => match outcome {
            Some(entry) => Ok(entry),
            None => over_udp.await,
        },
    }
}

/// Opens a QUIC connection whose datagrams travel over TLS on TCP.
pub(crate) async fn connect_over_tcp(
    to: SocketAddr,
    credentials: &Arc<Credentials>,
    expect: &Expect,
    config: &quinn::ClientConfig,
) -> std::io::Result<Entry> {
    let stream = JoinStream::connect(to, credentials.clone(), expect.clone()).await?;
    let address = stream.address;
    let details =
        JoinDetails { features: features::NEWEST, dialed: to, source: Some(stream.local.ip()), networks: Vec::new() };

    let socket = Arc::new(Adapter(Arc::new(stream)));
    let runtime = Arc::new(quinn::TokioRuntime);
    let endpoint = quinn::Endpoint::new_with_abstract_socket(quinn::EndpointConfig::default(), None, socket, runtime)?;

    let connection = connect(&endpoint, config, address).await.map_err(std::io::Error::other)?;
    Ok(Entry { endpoint, connection, details })
}

/// Opens a socket for the addresses' IP families. An IPv6 socket also reaches IPv4. Falls back to IPv4 if the system
/// has no IPv6.
pub(crate) fn client_endpoint(addresses: &[SocketAddr]) -> std::io::Result<quinn::Endpoint> {
    if addresses.iter().any(SocketAddr::is_ipv6)
        && let Ok(endpoint) = quinn::Endpoint::client((Ipv6Addr::UNSPECIFIED, 0).into())
    {
        return Ok(endpoint);
    }
    quinn::Endpoint::client((Ipv4Addr::UNSPECIFIED, 0).into())
}

/// Verifies that the response certifies our key under the CA that the token pins.
fn verify_response(identity: &Identity, token: &Token, response: &JoinResponse) -> Result<(), JoinError> {
    let authority = key::of_certificate(&response.authority).map(|key| CaHash::of(&key));
    if authority != Some(token.ca) {
        return Err(JoinError::BadResponse("its CA does not match the token"));
    }
    if key::of_certificate(&response.certificate) != Some(identity.fingerprint()) {
        return Err(JoinError::BadResponse("its certificate is for another key"));
    }
    if !is_signed_by(&response.certificate, &response.authority) {
        return Err(JoinError::BadResponse("its certificate is not signed by its CA"));
    }
    Ok(())
}

#[cfg(test)]
mod tests;
