//! Accepts the TCP connections of members, and of joining nodes, whose network blocks UDP.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tracing::{debug, warn};

use super::Router;
use super::tcp::{self, CONNECT_TIMEOUT};
use crate::hints::canonical;
use crate::limit::PerKeyLimit;
use crate::{Caller, Protocol, key, tls};

/// Maximum connections that are still in their handshake or belong to non-members.
const UNAUTHORIZED_MAX: usize = 128;

/// Maximum of those per source address, so that one host cannot lock all others out.
const UNAUTHORIZED_PER_ADDRESS: usize = 16;

/// Maximum connections per member: one in use, and a few that are about to time out.
const PER_MEMBER: usize = 8;

/// How long a non-member may stay connected, which is enough to join.
const JOIN_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before binding or accepting is tried again.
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
        let (router, mut changes) = (self.clone(), self.topology_changed.subscribe());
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

    async fn serve_port(self: &Arc<Self>, audience: Audience) {
        let listener = self.bind().await;
        let Ok(config) = tls::server_over_tcp(self.credentials.clone(), &[Protocol::Link]) else {
            warn!("cannot configure TLS; nodes whose network blocks UDP cannot connect");
            return std::future::pending().await;
        };
        let (acceptor, members) = (TlsAcceptor::from(Arc::new(config)), PerKeyLimit::new(PER_MEMBER));
        let (unauthorized, sources) =
            (Arc::new(Semaphore::new(UNAUTHORIZED_MAX)), PerKeyLimit::new(UNAUTHORIZED_PER_ADDRESS));
        let mut connections = JoinSet::new();
        loop {
            let Ok((stream, from)) = listener.accept().await else {
                sleep(RETRY).await;
                continue;
            };
            while connections.try_join_next().is_some() {}
            if let Some(permits) = sources.take(from.ip()).zip(unauthorized.clone().try_acquire_owned().ok()) {
                let (router, acceptor, members) = (self.clone(), acceptor.clone(), members.clone());
                connections
                    .spawn(async move { router.serve_stream(stream, &acceptor, audience, &members, permits).await });
            }
        }
    }

    async fn bind(&self) -> TcpListener {
        let mut has_warned = false;
        loop {
            match TcpListener::bind(self.local).await {
                Ok(listener) => return listener,
                Err(error) if !std::mem::replace(&mut has_warned, true) => {
                    warn!(address = %self.local, %error, "cannot listen on TCP; nodes whose network blocks UDP cannot connect");
                }
                Err(_) => {}
            }
            sleep(RETRY).await;
        }
    }

    async fn serve_stream(
        &self,
        stream: TcpStream,
        acceptor: &TlsAcceptor,
        audience: Audience,
        members: &Arc<PerKeyLimit>,
        unauthorized: (impl Send, OwnedSemaphorePermit),
    ) -> Option<()> {
        let from: SocketAddr = canonical(tcp::configure(&stream).and_then(|()| stream.peer_addr()).ok()?);
        let accepted = timeout(CONNECT_TIMEOUT, acceptor.accept(stream)).await.ok()?;
        let stream = accepted.inspect_err(|error| debug!(%from, %error, "TLS handshake failed")).ok()?;
        let key = key::of_certificate(stream.get_ref().1.peer_certificates()?.first()?)?;
        let (mut changes, is_member) = (self.peers.changes(), || self.peers.load().caller(&key) != Caller::Anonymous);
        if !is_member() {
            let (_, serve) = (audience == Audience::Joiners).then(|| self.streams.add(stream, from))?;
            return timeout(JOIN_TIMEOUT, serve).await.ok();
        }
        let _permit = members.take(key)?;
        drop(unauthorized);
        let removed = async { changes.wait_for(|_| !is_member()).await.map(drop).ok() };
        tokio::select! {
            () = self.streams.add(stream, from).1 => Some(()),
            removed = removed => removed,
        }
    }
}
