//! Sends a challenge on every path that may lead to another holder of this node's key.
//!
//! The connections use temporary sockets. Using the endpoint would teach the witnesses this machine's address, and
//! using its router would take the relay links away from the other holder.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use quinn::Connection;
use tokio::time::timeout;

use super::Detector;
use super::challenge::{self, CHALLENGE, FORWARD_CHALLENGE, Nonce, Responder};
use crate::crypto::tls::Expect;
use crate::endpoint::connect::{client_config, connect_any};
use crate::join::{client_endpoint, connect_over_tcp};
use crate::os::host;
use crate::router::Topology;
use crate::rpc::CallError;
use crate::{KeyFingerprint, Peer, Protocol, Role};

/// Maximum number of witnesses. One that responds is enough, and the rest stand in for those that are down.
const WITNESSES_MAX: usize = 6;

/// Maximum number of relays among the witnesses, which leaves room for voters.
const RELAYS_MAX: usize = 3;

/// Where and how long to search for a duplicate.
#[derive(Clone, Copy, Debug)]
pub struct Search<'a> {
    /// The control addresses in this node's member record.
    pub recorded: &'a [SocketAddr],
    /// How the members are connected.
    pub topology: &'a Topology,
    /// Whether this process has contacted the members. They may then reach it although a duplicate exists.
    pub is_announced: bool,
    /// How long to wait for paths that do not respond.
    pub time_limit: Duration,
}

/// Where another holder of this node's key was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Duplicate {
    /// It responded at this address.
    At(SocketAddr),
    /// It responded to the member with this name.
    ReachedBy(String),
}

impl fmt::Display for Duplicate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::At(address) => write!(f, "at {address}"),
            Self::ReachedBy(witness) => write!(f, "connected to node {witness}"),
        }
    }
}

/// The result of one path.
enum Finding {
    Duplicate(Duplicate),
    /// A witness that dials this node's ID reaches this process.
    Confirmed,
}

impl Detector {
    /// Returns the first duplicate that proves that it has the key.
    pub(crate) async fn search(&self, search: Search<'_>) -> Option<Duplicate> {
        let _searching = self.searching.lock().await;
        let nonce = self.challenger.issue();
        let topology = search.topology;
        let networks = host::local_networks();

        let mut paths = FuturesUnordered::new();
        for address in topology.direct_addresses(self.id, search.recorded, &networks) {
            paths.push(self.challenge_address(address, nonce).boxed());
        }
        for witness in self.witnesses(topology) {
            let addresses = topology.direct_addresses(witness.id, &witness.addresses, &networks);
            let tries_tcp = topology.closed.contains(&self.id) && topology.relays.contains_key(&witness.id);
            paths.push(self.challenge_through(witness, addresses, tries_tcp, nonce).boxed());
        }

        let first_duplicate = async {
            while let Some(finding) = paths.next().await {
                match finding {
                    Some(Finding::Duplicate(duplicate)) => return Some(duplicate),
                    // This process has not contacted the members, so a witness that reaches it rules out a duplicate.
                    Some(Finding::Confirmed) if !search.is_announced => return None,
                    Some(Finding::Confirmed) | None => {}
                }
            }
            None
        };
        timeout(search.time_limit, first_duplicate).await.ok().flatten()
    }

    /// Returns this node's relays, then the voters, then other members.
    fn witnesses(&self, topology: &Topology) -> Vec<Arc<Peer>> {
        let mut relays = topology.relays_of(self.id);
        relays.truncate(RELAYS_MAX);

        let peers = self.peers.load();
        let mut witnesses: Vec<_> = peers.iter().filter(|peer| peer.id != self.id).cloned().collect();
        witnesses.sort_by_key(|peer| (!relays.contains(&peer.id), peer.role != Role::Voter));
        witnesses.truncate(WITNESSES_MAX);
        witnesses
    }

    /// Challenges whatever holds this node's key at an address. Returns `None` unless that is another process.
    async fn challenge_address(&self, address: SocketAddr, nonce: Nonce) -> Option<Finding> {
        let connection = self.connect(self.key, &[address], false).await?;

        let responder = match challenge::send(&connection, CHALLENGE, &nonce).await {
            Ok(tag) => self.challenger.verify(&nonce, &tag)?,
            // The handshake proved the key, and this process would have responded.
            Err(CallError::Closed) => Responder::Other,
            Err(_) => return None,
        };

        // Finding this process confirms nothing: a copy may have recorded another address while this node was down.
        (responder == Responder::Other).then_some(Finding::Duplicate(Duplicate::At(address)))
    }

    /// Has a witness challenge the machine that it reaches under this node's ID. Returns `None` without a valid
    /// response.
    async fn challenge_through(
        &self,
        witness: Arc<Peer>,
        addresses: Vec<SocketAddr>,
        tries_tcp: bool,
        nonce: Nonce,
    ) -> Option<Finding> {
        let connection = self.connect(witness.key, &addresses, tries_tcp).await?;
        let tag = challenge::send(&connection, FORWARD_CHALLENGE, &nonce).await.ok()?;

        Some(match self.challenger.verify(&nonce, &tag)? {
            Responder::Issuer => Finding::Confirmed,
            Responder::Other => Finding::Duplicate(Duplicate::ReachedBy(witness.name.clone())),
        })
    }

    /// Connects to a holder of `key` from a temporary socket, which closes with the connection.
    async fn connect(&self, key: KeyFingerprint, addresses: &[SocketAddr], tries_tcp: bool) -> Option<Connection> {
        let expect = Expect::Key(key);
        let config = client_config(self.credentials.clone(), Protocol::Rpc, expect.clone()).ok()?;
        let endpoint = client_endpoint(addresses).ok()?;

        let over_udp = connect_any(&endpoint, &config, addresses);
        let mut attempts = vec![over_udp.map(|connected| connected.map_err(drop)).boxed()];
        if tries_tcp {
            for address in addresses {
                let over_tcp = connect_over_tcp(*address, &self.credentials, &expect, &config);
                attempts.push(over_tcp.map(|connected| connected.map(|entry| entry.connection).map_err(drop)).boxed());
            }
        }

        let (connection, _) = select_ok(attempts).await.ok()?;
        Some(connection)
    }
}
