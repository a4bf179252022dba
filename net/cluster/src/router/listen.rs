//! Accepts the TCP connections of members, and of joining nodes, whose network blocks UDP.

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use connection_budget::{Budget, Cost, Permit, Share};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use super::Router;
use super::tcp::{self, CONNECT_TIMEOUT};
use crate::crypto::{key, tls};
use crate::hints::canonical;
use crate::rpc::limit::PerKeyLimit;
use crate::{Caller, Protocol};

/// The limits of connections that are still in their handshake or belong to non-members.
const SHARE: Share = Share::small("relay", 256);

/// The TLS buffers and the send queue of a non-member.
const JOINER: Cost = Cost::memory(384 << 10);

/// Maximum connections per member: one in use, and those that have yet to time out.
const PER_MEMBER: usize = 24;

/// How long a non-member may stay connected, which is enough to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before binding is tried again.
const RETRY: Duration = Duration::from_secs(5);

/// Who may connect over TCP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Members. The port is open only while this node is a relay.
    Members,
    /// Also nodes that want to join. The port is always open.
    Joiners,
}

impl Router {
    /// Listens on the TCP port that has the number of the UDP port.
    pub fn listen(self: &Arc<Self>, audience: Audience) {
        let router = self.clone();
        let mut changes = self.topology_changed.subscribe();

        self.spawn(async move {
            let is_wanted = || audience == Audience::Joiners || router.topology.load().relays.contains_key(&router.me);

            // `router` holds the sender, so waiting cannot fail.
            while changes.wait_for(|()| is_wanted()).await.is_ok() {
                let unwanted = async { changes.wait_for(|()| !is_wanted()).await.map(drop) };
                tokio::select! {
                    () = router.serve_port(audience) => {}
                    _ = unwanted => {}
                }
            }
        });
    }

    /// Binds the TCP port and serves its connections. Never returns.
    async fn serve_port(self: &Arc<Self>, audience: Audience) {
        let listener = self.bind().await;
        let Ok(config) = tls::server_over_tcp(self.credentials.clone(), &[Protocol::Link]) else {
            warn!("cannot configure TLS; nodes whose network blocks UDP cannot connect");
            return std::future::pending().await;
        };

        let acceptor = TlsAcceptor::from(Arc::new(config));
        let members = PerKeyLimit::new(PER_MEMBER);
        let budget = Budget::new(SHARE);

        let mut connections = JoinSet::new();
        loop {
            let (stream, _, permit) = budget.accept(&listener).await;
            while connections.try_join_next().is_some() {}

            let router = self.clone();
            let acceptor = acceptor.clone();
            let members = members.clone();
            connections.spawn(async move { router.serve_stream(stream, &acceptor, audience, &members, permit).await });
        }
    }

    /// Binds the TCP port, and retries until that succeeds.
    async fn bind(&self) -> TcpListener {
        let mut has_warned = false;
        loop {
            match TcpListener::bind(self.local).await {
                Ok(listener) => return listener,
                Err(error) if !has_warned => {
                    has_warned = true;
                    warn!(address = %self.local, %error, "cannot listen on TCP; nodes whose network blocks UDP cannot connect");
                }
                Err(_) => {}
            }
            sleep(RETRY).await;
        }
    }

    /// Authenticates a connection, and serves it until it closes or its peer loses access. The result has no meaning;
    /// it only lets `?` drop the connection.
    async fn serve_stream(
        &self,
        stream: TcpStream,
        acceptor: &TlsAcceptor,
        audience: Audience,
        members: &Arc<PerKeyLimit>,
        permit: Permit,
    ) -> Option<()> {
        tcp::configure(&stream).ok()?;
        let from: SocketAddr = canonical(stream.peer_addr().ok()?);

        let handshake = async {
            stream.readable().await?;
            let _buffers = permit.charge(Cost::TLS_HANDSHAKE);
            acceptor.accept(stream).await
        };
        // Give up if the budget sheds this connection, or if the handshake times out.
        let accepted = permit.until_shed(pin!(timeout(CONNECT_TIMEOUT, handshake))).await?.ok()?;
        let stream = accepted.inspect_err(|error| debug!(%from, %error, "TLS handshake failed")).ok()?;

        let (_, session) = stream.get_ref();
        let key = key::of_certificate(session.peer_certificates()?.first()?)?;

        let mut changes = self.peers.changes();
        let is_member = || self.peers.load().caller(&key) != Caller::Anonymous;
        if !is_member() {
            if audience != Audience::Joiners {
                return None;
            }

            let (_, serve) = self.streams.add(stream, from);
            let _joining = permit.busy(JOINER);
            return permit.until_shed(pin!(timeout(JOIN_TIMEOUT, serve))).await?.ok();
        }

        // Members have their own limit, so that anonymous clients cannot displace them.
        let _member_permit = members.take(key)?;
        drop(permit);

        let (_, serve) = self.streams.add(stream, from);
        let removed = async { changes.wait_for(|_| !is_member()).await.map(drop).ok() };
        tokio::select! {
            () = serve => Some(()),
            removed = removed => removed,
        }
    }
}
