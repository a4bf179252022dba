//! Probes a seed: queries whether the machine at an address is a member, and of which cluster. **Stable wire format.**
//!
//! Neither end knows the other's key in advance. Each proves that it has the bootstrap token with an HMAC over a value that
//! is exported from the TLS session (RFC 8446 §7.5). A proof is therefore useless on any other connection, and reveals
//! nothing about the token.

use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use membership_core::seeds::{ProbeError, Report, SeedState};
use quinn::{Connection, Incoming, VarInt};
use serde::{Deserialize, Serialize};
use tokio::sync::{oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::debug;

use super::{CLOSE_TIMEOUT, JoinError, connect_to, open_channel};
use crate::crypto::ca;
use crate::crypto::key::constant_time_eq;
use crate::crypto::tls::{self, Credentials, Expect};
use crate::endpoint::accept::read_method;
use crate::endpoint::transport;
use crate::os::socket::udp::Udp;
use crate::rpc::{Bincode, End};
use crate::{Channel, Identity, KeyFingerprint, Method, Protocol};
use join_token::BootstrapToken;

/// The method of a probe in [`Protocol::Join`].
pub(crate) const PROBE: Method = Method(1);

/// Time limit of one probe at either end. It allows for the fallback to TCP.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);

/// Maximum size of a query or a reply, in bytes. A name has up to 253.
const FRAME_LIMIT: usize = 2 << 10;

/// Maximum number of probes that a waiting machine serves at a time. A rejected machine probes again.
const PROBES_MAX: usize = 256;

/// The purposes of the two proofs. They differ, so that an impostor cannot send a proof back.
const CLIENT_PROOF: &str = "probe client";
const SERVER_PROOF: &str = "probe server";

type Proof = [u8; 32];
type QueryFrame = Bincode<Query, FRAME_LIMIT>;
type ReplyFrame = Bincode<Reply, FRAME_LIMIT>;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Query {
    V1 { proof: Proof, name: String, addresses: Vec<SocketAddr> },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Reply {
    OtherToken,
    Waiting { proof: Proof, pledge: Option<KeyFingerprint> },
    Member { proof: Proof, authority: KeyFingerprint, has_predecessor: bool },
}

/// A machine that is not a member yet. It probes the seeds, and may be one itself.
#[derive(Debug)]
pub struct Prober {
    identity: Arc<Identity>,
    credentials: Arc<Credentials>,
    token: BootstrapToken,
    name: String,
    addresses: Vec<SocketAddr>,
}

impl Prober {
    /// Takes the name and the control addresses under which this machine would join.
    ///
    /// # Errors
    /// Fails if no certificate can be created for the identity.
    pub fn new(
        identity: Arc<Identity>,
        token: BootstrapToken,
        name: String,
        addresses: Vec<SocketAddr>,
        now: SystemTime,
    ) -> Result<Self, JoinError> {
        let credentials = Credentials::new(vec![ca::self_signed(identity.key(), now)?], identity.key())?;
        Ok(Self { identity, credentials, token, name, addresses })
    }

    /// Probes the one machine that has these addresses.
    ///
    /// # Errors
    /// See [`ProbeError`].
    pub async fn probe(&self, addresses: &[SocketAddr]) -> Result<Report, ProbeError> {
        match timeout(PROBE_TIMEOUT, self.exchange(addresses)).await {
            Ok(Ok(report)) => report.ok_or(ProbeError::OtherToken),
            Ok(Err(error)) => {
                debug!(?addresses, %error, "probe failed");
                Err(ProbeError::Unreachable)
            }
            Err(_) => Err(ProbeError::Unreachable),
        }
    }

    /// Returns `None` if the machine does not prove that it has the token.
    async fn exchange(&self, addresses: &[SocketAddr]) -> Result<Option<Report>, JoinError> {
        let entry = connect_to(&self.credentials, Expect::Anyone, addresses).await?;
        let connection = &entry.connection;
        let key = tls::peer_key(connection.peer_identity()).ok_or(JoinError::BadResponse("it has no key"))?;

        let channel = open_channel(connection, PROBE).await?;
        let (mut sender, mut receiver): End<QueryFrame, ReplyFrame> = channel.typed();
        let proof = prove(&self.token, CLIENT_PROOF, connection);
        sender.send(&Query::V1 { proof, name: self.name.clone(), addresses: self.addresses.clone() }).await?;
        let reply = receiver.receive().await?;

        let expected = prove(&self.token, SERVER_PROOF, connection);
        connection.close(VarInt::from_u32(0), b"thank you");
        let _ = timeout(CLOSE_TIMEOUT, entry.endpoint.wait_idle()).await;

        let (proof, state) = match reply {
            Reply::OtherToken => return Ok(None),
            Reply::Waiting { proof, pledge } => (proof, SeedState::Waiting { pledge }),
            Reply::Member { proof, authority, has_predecessor } => {
                (proof, SeedState::Member { authority, has_predecessor })
            }
        };
        Ok(constant_time_eq(&proof, &expected).then_some(Report { key, state }))
    }

    /// Responds to probes on the control socket until `work` has finished. `pledge` must already be durable.
    ///
    /// # Errors
    /// Fails if the socket cannot be used.
    pub async fn respond_during<T>(
        &self,
        socket: &UdpSocket,
        pledge: watch::Receiver<Option<KeyFingerprint>>,
        work: impl Future<Output = T>,
    ) -> Result<T, JoinError> {
        let crypto = tls::server(self.credentials.clone(), &[Protocol::Join])?;
        let mut config = quinn::ServerConfig::with_crypto(Arc::new(crypto));
        config.transport_config(transport::accepting());

        let server = WaitingServer {
            endpoint_config: transport::endpoint_config(&self.identity),
            config,
            socket: socket.try_clone().map_err(JoinError::Socket)?,
            token: self.token.clone(),
            pledge,
        };

        // The node's endpoint takes over the socket, so no task of quinn may still read from it. Only the end of their
        // runtime guarantees that.
        let (stop, stopped) = oneshot::channel::<()>();
        let mut serving = tokio::task::spawn_blocking(move || {
            tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(server.run(stopped))
        });

        let outcome = tokio::select! {
            outcome = work => outcome,
            ended = &mut serving => {
                let error = ended.map_or_else(|panic| Some(io::Error::other(panic)), Result::err);
                return Err(JoinError::Socket(error.unwrap_or_else(|| io::ErrorKind::BrokenPipe.into())));
            }
        };

        drop(stop);
        serving.await.map_err(io::Error::other).flatten().map_err(JoinError::Socket)?;
        Ok(outcome)
    }
}

/// Serves only probes, on a machine that is not a member.
struct WaitingServer {
    endpoint_config: quinn::EndpointConfig,
    config: quinn::ServerConfig,
    socket: UdpSocket,
    token: BootstrapToken,
    pledge: watch::Receiver<Option<KeyFingerprint>>,
}

impl WaitingServer {
    async fn run(self, mut stopped: oneshot::Receiver<()>) -> io::Result<()> {
        let socket = Arc::new(Udp::new(self.socket)?);
        let runtime = Arc::new(quinn::TokioRuntime);
        let endpoint =
            quinn::Endpoint::new_with_abstract_socket(self.endpoint_config, Some(self.config), socket, runtime)?;

        let mut probes = JoinSet::new();
        loop {
            let incoming = tokio::select! {
                _ = &mut stopped => return Ok(()),
                Some(_) = probes.join_next() => continue,
                incoming = endpoint.accept() => incoming.ok_or(io::ErrorKind::BrokenPipe)?,
            };

            if !incoming.remote_address_validated() && incoming.may_retry() {
                // Spoofed sources cannot answer a Retry packet, so they cannot use up the limit (RFC 9000 §8.1.2).
                let _ = incoming.retry();
            } else if probes.len() >= PROBES_MAX {
                incoming.refuse();
            } else {
                probes.spawn(timeout(PROBE_TIMEOUT, serve(incoming, self.token.clone(), self.pledge.clone())));
            }
        }
    }
}

async fn serve(incoming: Incoming, token: BootstrapToken, pledge: watch::Receiver<Option<KeyFingerprint>>) {
    let Ok(connection) = incoming.await else { return };
    let Ok((writer, mut reader)) = connection.accept_bi().await else { return };
    if read_method(&mut reader).await != Some(PROBE) {
        return;
    }

    let state = |_: &str, _: &[SocketAddr]| SeedState::Waiting { pledge: *pledge.borrow() };
    respond(&connection, Channel::new(reader, writer), Some(&token), state).await;

    // Dropping the connection here could discard the unsent reply.
    connection.closed().await;
}

/// Responds to one probe. `state` gets the name and the addresses of a machine that has proved that it has `token`.
pub(crate) async fn respond(
    connection: &Connection,
    channel: Channel,
    token: Option<&BootstrapToken>,
    state: impl FnOnce(&str, &[SocketAddr]) -> SeedState,
) {
    let (mut sender, mut receiver): End<ReplyFrame, QueryFrame> = channel.typed();
    let Ok(Query::V1 { proof, name, addresses }) = receiver.receive().await else { return };

    let reply = match token {
        Some(token) if constant_time_eq(&proof, &prove(token, CLIENT_PROOF, connection)) => {
            let proof = prove(token, SERVER_PROOF, connection);
            match state(&name, &addresses) {
                SeedState::Waiting { pledge } => Reply::Waiting { proof, pledge },
                SeedState::Member { authority, has_predecessor } => Reply::Member { proof, authority, has_predecessor },
            }
        }
        _ => Reply::OtherToken,
    };

    if let Err(error) = sender.send(&reply).await {
        debug!(%error, "cannot respond to a probe");
    }
}

fn prove(token: &BootstrapToken, purpose: &str, connection: &Connection) -> Proof {
    let mut session = [0; 32];
    connection
        .export_keying_material(&mut session, b"EXPORTER-mesh-probe-1", &[])
        .expect("the handshake is complete, and 32 bytes are within the limit");
    token.derive(purpose, &session)
}

#[cfg(test)]
mod tests;
