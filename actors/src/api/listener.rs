//! The API listening socket, which the control process and the data plane share.
//!
//! The control process accepts connections while its own API server is ready. Otherwise the data plane accepts them and
//! relays them to voters, so the port stays available while the control process restarts. Without a data plane, a
//! non-voter relays its clients to a voter from here. TLS terminates on the voter, so a non-voter sees only encrypted
//! bytes.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use apiserver::ApiServer;
use apiserver::http::handshake::Remote;
use connection_budget::{Budget, Cost, Permit, Share, Source};
use net_cluster::pipe::PipeListener;
use net_cluster::socket::tcp::limit_segment_size;
use net_cluster::{Endpoint, NodeId};
use net_pod::dataplane::{Handover, HandoverMessage};
use net_pod::pod::overlay_address;
use node_base::config::Config;
use node_base::handles::network::api_addresses;
use node_base::handles::{LocalApi, LocalNode, Members};
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::boot::{StartError, listen};

/// Delay after a failed `accept`, for example when out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The limits of the connections that this process relays. With the allowance for new clients, they fit into the 2,048
/// streams of one voter's QUIC connection. The API server limits its own connections.
const PIPE_SHARE: Share = Share { listener: "api-pipe", memory_percent: 12, files_percent: 25, files_max: 1792 };

/// The copy buffers and the QUIC stream of a relayed connection.
const PIPE_BUFFERS: Cost = Cost::memory(48 << 10);

/// Timeout for a relayed client's first byte, the same as the API server's for the handshake.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(10);

/// How long clients are held back from a new API server that has no quorum or has not loaded its rules yet. After that
/// it serves what it can.
const READY_TIMEOUT: Duration = Duration::from_secs(5);

/// Interval for polling for a data plane that has not announced itself.
const PERIOD: Duration = Duration::from_secs(10);

/// Timeout for reading the remaining messages of a disconnected data plane. They are already buffered.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);

/// Maximum relayed connections held for the next data plane.
const HELD_LIMIT: usize = 4096;

/// The control process's side of the shared API listening socket.
pub(crate) struct ApiPort {
    socket: Mutex<Option<Arc<TcpListener>>>,
    /// Connection to the data plane that holds the socket.
    handover: watch::Sender<Option<Arc<Handover>>>,
    /// Whether this node's API server is ready.
    ready: watch::Sender<bool>,
}

impl ApiPort {
    /// Takes the socket back from the data plane that holds it, or binds the configured address.
    pub(crate) async fn open(config: &Config) -> Result<Self, StartError> {
        let (socket, handover) = match connect_to_dataplane(config).await {
            Some((handover, inherited)) => {
                let socket = take_back(&handover, inherited, config.api_listen).await?;
                (socket, Some(Arc::new(handover)))
            }
            None => (listen(config.api_listen)?, None),
        };

        // On a LAN, pods and relays reach this port directly, without the overlay's path MTU discovery.
        if !config.api_listen.ip().is_loopback()
            && let Err(error) = limit_segment_size(&socket)
        {
            warn!(%error, "failed to limit the API port's TCP segment size");
        }

        Ok(Self {
            socket: Mutex::new(Some(Arc::new(socket))),
            handover: watch::Sender::new(handover),
            ready: watch::Sender::default(),
        })
    }

    /// Drops this process's copy of the socket. The data plane takes over if it has one. Stop the port's actors first.
    pub(crate) fn leave(&self) {
        self.socket.lock().take();
        self.handover.send_replace(None);
    }

    /// Tells the data plane to close the socket, because no control process will take it back.
    pub(crate) async fn release(&self) {
        let handover = self.handover.borrow().clone();
        if let Some(handover) = handover
            && let Err(error) = handover.send(HandoverMessage::Close, &[]).await
        {
            debug!(%error, "the data plane has already exited");
        }
    }
}

/// Returns the connection to a running data plane, with the API socket if it holds one.
async fn connect_to_dataplane(config: &Config) -> Option<(Handover, Option<OwnedFd>)> {
    if !config.pods {
        return None;
    }

    Handover::connect(&config.state_dir).await.unwrap_or_else(|error| {
        warn!(%error, "failed to query the data plane for the API socket");
        None
    })
}

/// Returns the inherited socket if it listens on `address`, and binds a new one otherwise.
async fn take_back(
    handover: &Handover,
    inherited: Option<OwnedFd>,
    address: SocketAddr,
) -> Result<TcpListener, StartError> {
    if let Some(socket) = inherited.and_then(|inherited| reopen(inherited, address)) {
        return Ok(socket);
    }

    // The old socket may use the same port on another address.
    if let Err(error) = handover.close().await {
        warn!(%error, "the data plane failed to close the previous API socket");
    }
    listen(address)
}

/// The actor that tracks whether this node's API server is ready.
#[derive(Clone)]
pub(crate) struct Readiness {
    pub(crate) port: Arc<ApiPort>,
    pub(crate) api: LocalApi,
}

impl Readiness {
    pub(crate) async fn run(self) {
        let mut api = self.api.subscribe();
        loop {
            let server = api.borrow_and_update().as_ref().map(|serving| serving.server.clone());
            if let Some(server) = &server {
                let _ = timeout(READY_TIMEOUT, ApiServer::ready(server)).await; // After the timeout it serves what it can.
            }
            self.port.ready.send_replace(server.is_some());

            if api.changed().await.is_err() {
                return;
            }
        }
    }
}

/// The actor that shares the socket with the current data plane and with each successor.
#[derive(Clone)]
pub(crate) struct Sharer {
    pub(crate) port: Arc<ApiPort>,
    pub(crate) node: LocalNode,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
    pub(crate) dataplane_started: Arc<Notify>,
}

/// The sockets of each connection that one data plane has relayed, to be passed to the next.
type HeldConnections = Vec<Vec<OwnedFd>>;

/// Tells the data plane whether to relay clients, and where to.
#[derive(PartialEq)]
struct RelaySettings {
    voters: Vec<SocketAddr>,
    is_local_server_ready: bool,
}

impl Sharer {
    /// Keeps the connected data plane informed, and connects to the next one when it exits. Holds the connections that
    /// one hands over until the next can take them.
    pub(crate) async fn run(self) {
        let Some(socket) = self.port.socket.lock().clone() else { return };
        let mut held = HeldConnections::new();

        loop {
            let handover = self.port.handover.borrow().clone();
            if let Some(handover) = handover {
                if let Err(error) = self.sync_dataplane(&handover, &socket, &mut held).await {
                    debug!(%error, "the data plane no longer holds the API socket");
                    receive_remaining(&handover, &mut held).await;
                }
                self.port.handover.send_replace(None);
            }

            let _ = timeout(PERIOD, self.dataplane_started.notified()).await;
            match Handover::connect(&self.node.config.state_dir).await {
                Ok(Some((handover, _))) => drop(self.port.handover.send_replace(Some(Arc::new(handover)))),
                Ok(None) => {}
                Err(error) => debug!(%error, "failed to connect to the data plane to share the API socket"),
            }
        }
    }

    /// Sends voter addresses and readiness to one data plane until it disconnects.
    async fn sync_dataplane(
        &self,
        handover: &Handover,
        socket: &TcpListener,
        held: &mut HeldConnections,
    ) -> io::Result<()> {
        let mut ready = self.port.ready.subscribe();
        let mut feed = self.members.feed.subscribe();
        let mut live = self.members.liveness.live();
        let mut last_sent = None;

        loop {
            // Ordering the voters reads the liveness again. Holding the borrow would deadlock with an update.
            let reachable = live.borrow_and_update().clone();
            let voters = voter_addresses(&self.members, &self.endpoint, &reachable);
            feed.mark_unchanged();

            let settings = RelaySettings { voters, is_local_server_ready: *ready.borrow_and_update() };
            if last_sent.as_ref() != Some(&settings) {
                handover.send(HandoverMessage::Voters(settings.voters.clone()), &[]).await?;
                handover.send(HandoverMessage::Accepts(settings.is_local_server_ready), &[]).await?;
            }

            // Send the socket only after the data plane knows what to do with it.
            if last_sent.is_none() {
                handover.send(HandoverMessage::Keep, &[socket]).await?;
                send_held(handover, held).await?;
            }
            last_sent = Some(settings);

            tokio::select! {
                received = handover.next() => match received? {
                    Some((HandoverMessage::Relay, sockets)) if held.len() < HELD_LIMIT => held.push(sockets),
                    Some(_) => {}
                    None => return Ok(()),
                },
                _ = ready.changed() => {}
                _ = feed.changed() => {}
                _ = live.changed() => {}
            }
        }
    }
}

/// Passes connections to a data plane. Those that it does not take stay held for the next one.
async fn send_held(handover: &Handover, held: &mut HeldConnections) -> io::Result<()> {
    // Remove a connection only after it was sent, so that an error does not close it.
    while let Some(sockets) = held.last() {
        let sockets: Vec<_> = sockets.iter().map(|socket| socket as _).collect();
        handover.send(HandoverMessage::Relay, &sockets).await?;
        held.pop();
    }
    Ok(())
}

/// Reads the connections that a data plane handed over before it exited. Dropping them would disconnect their clients.
async fn receive_remaining(handover: &Handover, held: &mut HeldConnections) {
    // Stop at a timeout, an error or the end of the connection.
    while let Ok(Ok(Some((message, sockets)))) = timeout(DRAIN_TIMEOUT, handover.next()).await {
        if message == HandoverMessage::Relay && held.len() < HELD_LIMIT {
            held.push(sockets);
        }
    }
}

/// The actor that passes each client connection to the local API server, or relays it to a voter.
#[derive(Clone)]
pub(crate) struct Acceptor {
    pub(crate) port: Arc<ApiPort>,
    pub(crate) api: LocalApi,
    pub(crate) members: Members,
    pub(crate) endpoint: Endpoint,
}

impl Acceptor {
    fn pipe_to_voters(&self) -> Arc<PipeListener> {
        let Self { members, endpoint, .. } = self.clone();
        PipeListener::new(Arc::new(endpoint.clone()), move || members.nearest_voters(&endpoint))
    }

    fn has_other_voter(&self) -> bool {
        !voter_addresses(&self.members, &self.endpoint, &BTreeSet::new()).is_empty()
    }

    /// Accepts clients while the local API server is ready, or while there is no data plane but another voter to relay
    /// to.
    pub(crate) async fn run(self) {
        let Some(socket) = self.port.socket.lock().clone() else { return };
        let pipe = self.pipe_to_voters();
        let pipes = Budget::new(PIPE_SHARE);
        let mut ready = self.port.ready.subscribe();
        let mut handover = self.port.handover.subscribe();

        loop {
            let is_ready = *ready.borrow_and_update();
            let has_dataplane = handover.borrow_and_update().is_some();
            // With no data plane and no voter to relay to, clients wait until the local server is ready.
            let should_accept = is_ready || (!has_dataplane && self.has_other_voter());

            let accepted = tokio::select! {
                accepted = socket.accept(), if should_accept => accepted,
                _ = ready.changed() => continue,
                _ = handover.changed() => continue,
            };
            let (stream, client) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "failed to accept an API connection");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };

            // Responses are small and latency-sensitive, so disable Nagle's algorithm.
            let _ = stream.set_nodelay(true);

            if let Some(running) = self.api.get() {
                let remote = classify(&self.members, client);
                tokio::spawn(async move { running.server.serve_stream(Box::new(stream), remote).await });
            } else {
                tokio::spawn(relay(pipe.clone(), stream, pipes.admit(Source::of(client.ip()))));
            }
        }
    }
}

/// Returns whether a connection comes from an address that a member's data plane relays from.
fn classify(members: &Members, client: SocketAddr) -> Remote {
    let feed = members.feed.get();
    let is_member = feed.iter().flat_map(|feed| &feed.members).any(|member| {
        let direct = member.addresses.iter().chain(&member.api_addresses).map(SocketAddr::ip);
        let overlay = member.pod_ranges.iter().filter_map(|range| overlay_address(*range));
        direct.chain(overlay).any(|address| address == client.ip().to_canonical())
    });

    if is_member { Remote::Member(client) } else { Remote::Client(client) }
}

/// Relays a client to a voter. A client that sends nothing costs the voter nothing.
async fn relay(pipe: Arc<PipeListener>, stream: TcpStream, permit: Permit) {
    let relaying = pin!(async {
        if matches!(timeout(FIRST_BYTE_TIMEOUT, stream.peek(&mut [0])).await, Ok(Ok(1))) {
            permit.relay_to_api(PIPE_BUFFERS, Box::pin(pipe.pipe(stream))).await;
        }
    });
    permit.until_shed(relaying).await;
}

/// Returns the inherited socket if it listens on the configured address.
fn reopen(inherited: OwnedFd, expected: SocketAddr) -> Option<TcpListener> {
    let socket = std::net::TcpListener::from(inherited);
    if socket.local_addr().ok()? != expected {
        return None;
    }
    TcpListener::from_std(socket).ok()
}

/// Returns the API addresses of the other reachable voters, or of all other voters if none is reachable. The
/// nearest comes first.
fn voter_addresses(members: &Members, endpoint: &Endpoint, live: &BTreeSet<NodeId>) -> Vec<SocketAddr> {
    let Some(feed) = members.feed.get() else { return Vec::new() };

    let voters = members.nearest_voters(endpoint).into_iter().filter_map(|id| feed.member(id));
    let (reachable, unreachable): (Vec<_>, Vec<_>) = voters.partition(|voter| live.contains(&voter.id));
    let voters = if reachable.is_empty() { unreachable } else { reachable };

    let layout = feed.layout();
    voters.into_iter().flat_map(|voter| api_addresses(voter, layout)).collect()
}
