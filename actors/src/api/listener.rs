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
use membership::reachability::Layout;
use net_cluster::NodeId;
use net_cluster::pipe::PipeListener;
use net_cluster::socket::tcp::limit_segment_size;
use net_pod::dataplane::{Handover, HandoverMessage};
use net_pod::pod::overlay_address;
use parking_lot::Mutex;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::boot::{StartError, listen};
use crate::config::Config;
use crate::context::Context;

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
    tasks: Mutex<JoinSet<()>>,
}

impl ApiPort {
    /// Takes the socket back from the data plane that holds it, or binds the configured address.
    pub(crate) async fn open(config: &Config) -> Result<Self, StartError> {
        let found = match config.pods {
            true => Handover::connect(&config.state_dir).await.unwrap_or_else(|error| {
                warn!(%error, "failed to query the data plane for the API socket");
                None
            }),
            false => None,
        };
        let (handover, inherited) =
            found.map_or((None, None), |(handover, inherited)| (Some(Arc::new(handover)), inherited));
        let socket = match (inherited.and_then(|inherited| reopen(inherited, config.api_listen)), &handover) {
            (Some(socket), _) => socket,
            (None, Some(handover)) => {
                // The old socket may use the same port on another address.
                if let Err(error) = handover.close().await {
                    warn!(%error, "the data plane failed to close the previous API socket");
                }
                listen(config.api_listen)?
            }
            (None, None) => listen(config.api_listen)?,
        };

        // On a LAN, pods and relays reach this port directly, without the overlay's path MTU discovery.
        if !config.api_listen.ip().is_loopback()
            && let Err(error) = limit_segment_size(&socket)
        {
            warn!(%error, "failed to limit the API port's TCP segment size");
        }

        let (socket, handover) = (Mutex::new(Some(Arc::new(socket))), watch::Sender::new(handover));
        Ok(Self { socket, handover, ready: watch::Sender::default(), tasks: Mutex::default() })
    }

    /// Serves clients until [`ApiPort::leave`].
    pub(crate) fn serve(self: &Arc<Self>, context: &Arc<Context>, pipe: Arc<PipeListener>) {
        let Some(socket) = self.socket.lock().clone() else { return };
        let mut tasks = self.tasks.lock();
        tasks.spawn(self.clone().track_readiness(context.clone()));
        if context.config.pods {
            tasks.spawn(self.clone().share(context.clone(), socket.clone()));
        }
        tasks.spawn(self.clone().accept(context.clone(), socket, pipe));
    }

    /// Stops accepting connections. The data plane takes over if it holds the socket.
    pub(crate) async fn leave(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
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

    /// Tracks whether this node's API server is ready.
    async fn track_readiness(self: Arc<Self>, context: Arc<Context>) {
        let mut api = context.api.subscribe();
        loop {
            let server = api.borrow_and_update().as_ref().map(|serving| serving.server.clone());
            if let Some(server) = &server {
                let _ = timeout(READY_TIMEOUT, ApiServer::ready(server)).await; // After the timeout it serves what it can.
            }
            self.ready.send_replace(server.is_some());
            if api.changed().await.is_err() {
                return;
            }
        }
    }

    /// Shares the socket with the current data plane and with each successor.
    async fn share(self: Arc<Self>, context: Arc<Context>, socket: Arc<TcpListener>) {
        // Connections relayed by one data plane, to be passed to the next.
        let mut held = Vec::new();
        loop {
            let handover = self.handover.borrow().clone();
            if let Some(handover) = handover {
                if let Err(error) = self.sync_dataplane(&context, &handover, &socket, &mut held).await {
                    debug!(%error, "the data plane no longer holds the API socket");
                    // Read the connections that it handed over before it exited. Dropping them would disconnect their
                    // clients.
                    while let Ok(Ok(Some((note, sockets)))) = timeout(DRAIN_TIMEOUT, handover.next()).await {
                        if note == HandoverMessage::Relay && held.len() < HELD_LIMIT {
                            held.push(sockets);
                        }
                    }
                }
                self.handover.send_replace(None);
            }
            let _ = timeout(PERIOD, context.dataplane.notified()).await;
            match Handover::connect(&context.config.state_dir).await {
                Ok(Some((handover, _))) => drop(self.handover.send_replace(Some(Arc::new(handover)))),
                Ok(None) => {}
                Err(error) => debug!(%error, "failed to connect to the data plane to share the API socket"),
            }
        }
    }

    /// Sends voter addresses and readiness to one data plane until it disconnects.
    async fn sync_dataplane(
        &self,
        context: &Context,
        handover: &Handover,
        socket: &TcpListener,
        held: &mut Vec<Vec<OwnedFd>>,
    ) -> io::Result<()> {
        let (mut ready, mut feed, mut live) =
            (self.ready.subscribe(), context.feed.subscribe(), context.liveness.live());
        let mut last_sent = None;
        loop {
            // Ordering the voters reads the liveness again. Holding the borrow would deadlock with an update.
            let reachable = live.borrow_and_update().clone();
            let voters = voters(context, &reachable);
            feed.mark_unchanged();
            let now = (voters, *ready.borrow_and_update());
            if last_sent.as_ref() != Some(&now) {
                handover.send(HandoverMessage::Voters(now.0.clone()), &[]).await?;
                handover.send(HandoverMessage::Accepts(now.1), &[]).await?;
            }
            // Send the socket only after the data plane knows what to do with it.
            if last_sent.replace(now).is_none() {
                handover.send(HandoverMessage::Keep, &[socket]).await?;
                // A connection that this data plane does not take is held for the next one.
                while let Some(sockets) = held.last() {
                    let sockets: Vec<_> = sockets.iter().map(|socket| socket as _).collect();
                    handover.send(HandoverMessage::Relay, &sockets).await?;
                    held.pop();
                }
            }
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

    /// Passes each client connection to the local API server, or relays it to a voter.
    async fn accept(self: Arc<Self>, context: Arc<Context>, socket: Arc<TcpListener>, pipe: Arc<PipeListener>) {
        let pipes = Budget::new(PIPE_SHARE);
        let mut ready = self.ready.subscribe();
        let mut handover = self.handover.subscribe();
        loop {
            let here = *ready.borrow_and_update();
            // With no data plane and no voter to relay to, clients wait until the local server is ready.
            let here =
                here || (handover.borrow_and_update().is_none() && !voters(&context, &BTreeSet::new()).is_empty());
            let accepted = tokio::select! {
                accepted = socket.accept(), if here => accepted,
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

            let server = context.api.borrow().clone();
            if let Some(running) = server {
                let remote = classify(&context, client);
                tokio::spawn(async move { running.server.serve_stream(Box::new(stream), remote).await });
            } else {
                tokio::spawn(relay(pipe.clone(), stream, pipes.admit(Source::of(client.ip()))));
            }
        }
    }
}

/// Returns whether a connection comes from an address that a member's data plane relays from.
fn classify(context: &Context, client: SocketAddr) -> Remote {
    let feed = context.feed.borrow().clone();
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
    let fits = socket.local_addr().is_ok_and(|address| address == expected);
    fits.then(|| TcpListener::from_std(socket).ok()).flatten()
}

/// Returns the API addresses of the other reachable voters, or of all other voters if none is reachable. The
/// nearest comes first.
fn voters(context: &Context, live: &BTreeSet<NodeId>) -> Vec<SocketAddr> {
    let feed = context.feed.borrow().clone();
    let voters = context.nearest_voters().into_iter().filter_map(|id| feed.as_ref()?.member(id));
    let (reachable, unreachable): (Vec<_>, Vec<_>) = voters.partition(|voter| live.contains(&voter.id));
    let voters = if reachable.is_empty() { unreachable } else { reachable };
    let layout = feed.as_ref().map_or(Layout::Flat, |feed| feed.layout());
    voters.into_iter().flat_map(|voter| crate::context::network::api_addresses(voter, layout)).collect()
}
