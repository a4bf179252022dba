//! Establishes overlay tunnels: dials, accepts and authorizes peers, and reports dead paths.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use net_cluster::callers::may_connect;
use net_cluster::hints::canonical;
use net_cluster::pool::race;
use net_cluster::router::is_virtual;
use net_cluster::tls::{self, Expect};
use net_cluster::{Caller, Protocol};
use quinn::ConnectionError;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, error, info};

use super::engine::Engine;
use super::greeting::Greeting;
use super::peers::{Origin, Slot};
use super::quic::Connection;
use super::receive::Inbox;
use super::tunnel::{GreetingError, Tunnel, code};
use super::{PathState, TransportMode, transport};

/// How long a path may have no tunnel before it is dead. Applies at startup and after the peer closes a tunnel, for
/// example to restart.
const CONNECT_GRACE: Duration = Duration::from_secs(3);

/// The same limit after the peer announced that it stops permanently.
const LEFT_GRACE: Duration = Duration::from_millis(500);

/// The node with the higher ID waits this long before dialing, which makes duplicate connections rare.
const DIAL_DELAY: Duration = Duration::from_millis(250);

/// The start of the exponential backoff between dials. Jitter is added.
const REDIAL_FIRST: Duration = Duration::from_millis(100);

/// Maximum concurrent handshakes. Large enough for 200 nodes that reconnect at once.
const HANDSHAKES: usize = 512;

/// Above this many concurrent handshakes, a peer must first pass address validation (RFC 9000 §8.1.2).
const HANDSHAKES_UNVALIDATED: usize = 128;

/// A handshake takes one or two round trips.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Keys are rotated after this long regardless of use, so that a compromised node does not expose older traffic.
const KEY_LIFETIME: Duration = Duration::from_secs(3600);

/// Retry interval for key rotation. Rotation starts when a key has half of its packet budget left.
const REKEY_RETRY: Duration = Duration::from_secs(5);

/// How long a duplicate tunnel is still read before it is closed.
const DUPLICATE_LINGER: Duration = Duration::from_secs(1);

/// Returns whether the peer announced that it stops permanently.
fn has_left(reason: &ConnectionError) -> bool {
    matches!(reason, ConnectionError::ApplicationClosed(close) if close.error_code == code::LEFT)
}

impl Engine {
    /// Starts using an authenticated tunnel. Both sides may dial at once and choose at different times, so the losing
    /// tunnel is read a little longer in case the peer sent on it.
    fn adopt(self: &Arc<Self>, slot: &Arc<Slot>, origin: Origin, tunnel: &Arc<Tunnel>) {
        debug!(peer = %slot.id, dialed_by = %origin.dialed_by, "tunnel up");
        self.router.on_connected(slot.id, (origin.dialed_by == self.me).then(|| tunnel.address()));
        tokio::spawn(self.clone().remove_keys_when_closed(tunnel.clone()));

        if let Some(unused) = slot.adopt(self.me, origin, tunnel.clone()) {
            tokio::spawn(async move {
                sleep(DUPLICATE_LINGER).await;
                unused.close(code::DUPLICATE, "another connection is preferred");
            });
        }

        // Deliver last, so that the responses find the tunnel.
        if let Some(received) = tunnel.connection().authorize(slot) {
            self.deliver_datagrams(&mut Inbox::default(), &received);
        }
    }

    async fn remove_keys_when_closed(self: Arc<Self>, tunnel: Arc<Tunnel>) {
        tunnel.closed().await;
        self.openers.remove(&tunnel);
    }

    /// Accepts connections until the endpoint closes.
    pub(super) async fn accept(self: Arc<Self>) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
        while let Some(incoming) = self.endpoint.next_incoming().await {
            let is_busy = handshakes.available_permits() < HANDSHAKES - HANDSHAKES_UNVALIDATED;
            if is_busy && !incoming.remote_address_validated() && incoming.may_retry() {
                self.endpoint.retry(incoming);
                continue;
            }

            let Ok(permit) = handshakes.clone().try_acquire_owned() else {
                self.endpoint.refuse(incoming);
                continue;
            };
            if let Some(connecting) = self.endpoint.accept(incoming) {
                tokio::spawn(self.clone().handle_incoming(connecting, permit));
            }
        }
    }

    /// Authorizes an incoming connection by its authenticated key.
    async fn handle_incoming(self: Arc<Self>, connecting: Connection, _permit: OwnedSemaphorePermit) {
        let address = connecting.path().to;
        let connection = match timeout(HANDSHAKE_TIMEOUT, connecting.established()).await {
            // The outer result is the timeout's, and the inner one is the handshake's.
            Ok(Ok(connection)) => connection,
            failed => {
                // The peer's packet arrived, so our response may have exceeded the path MTU.
                self.path_mtus.record_loss(address.ip());
                return debug!(%address, ?failed, "handshake failed or timed out");
            }
        };

        let caller = match tls::peer_key(connection.inspect(|quic| quic.crypto_session().peer_identity())) {
            Some(key) => self.table.load().caller(&key),
            None => Caller::Anonymous,
        };
        let slot = match caller {
            Caller::Member(id, _) if may_connect(Protocol::Pods, caller) => self.directory.slot(id),
            _ => None,
        };

        let tunnel = Arc::new(Tunnel::new(connection, self.expected_mtu(address, false)));
        let Some(slot) = slot else {
            debug!(%address, ?caller, "caller rejected");
            return tunnel.close(code::REFUSED, "not a member");
        };

        match tunnel.receive_greeting().await {
            Ok(greeting) => self.welcome(&slot, greeting, &tunnel),
            Err(reason) => {
                self.record_greeting_error(address, &reason);
                debug!(%address, %reason, "no greeting from caller");
            }
        }
    }

    /// Returns the size of the pod packets that the path to `address` is expected to carry.
    /// A detour's envelope leaves less space than the route suggests.
    fn expected_mtu(&self, address: SocketAddr, use_minimum: bool) -> usize {
        self.path_mtus.expected(address, use_minimum || self.router.is_diverted(address))
    }

    /// Reduces the expected path MTU if a greeting was lost.
    /// A greeting is padded to full packet size, so losing one in either direction indicates a small path MTU.
    fn record_greeting_error(&self, address: SocketAddr, reason: &GreetingError) {
        match reason {
            GreetingError::Timeout(_) => self.path_mtus.record_loss(address.ip()),
            GreetingError::Closed(ConnectionError::ApplicationClosed(close))
                if close.error_code == code::NO_GREETING =>
            {
                self.path_mtus.record_loss(address.ip());
            }
            _ => {}
        }
    }

    /// Sends the greeting on an accepted tunnel and starts using it.
    fn welcome(self: &Arc<Self>, slot: &Arc<Slot>, theirs: Greeting, tunnel: &Arc<Tunnel>) {
        let own_greeting = self.greeting(slot, tunnel);
        let uses_quic = own_greeting.agree(theirs).uses_quic;

        // The peer drops QUIC datagrams until a greeting arrives, so it must precede them. It is sent twice, because one
        // lost packet must not interrupt traffic at a key rotation.
        if uses_quic {
            tunnel.send_greeting(own_greeting, 2);
        }

        tunnel.agree(own_greeting, theirs, self.packets_per_key);
        self.adopt(slot, Origin { dialed_by: slot.id, instance: theirs.instance }, tunnel);

        // Packets in Mesh's own format are delivered as soon as the peer sends them. If it got the greeting earlier,
        // their responses could still take the old tunnel.
        if !uses_quic {
            tunnel.send_greeting(own_greeting, 1);
        }
    }

    /// Builds this node's greeting and starts accepting the peer's encrypted datagrams.
    fn greeting(&self, slot: &Arc<Slot>, tunnel: &Arc<Tunnel>) -> Greeting {
        let key_id = self.openers.add(slot, tunnel, self.packets_per_key);
        Greeting {
            instance: self.instance,
            requires_quic: self.mode == TransportMode::Quic || key_id.is_none(),
            key_id: key_id.unwrap_or_default(),
            mtu: self.mtu,
            is_extended: key_id.is_some(),
            cipher: self.cipher,
        }
    }

    /// Rotates keys by opening a new connection, on the side that dialed. The old connection is used until then.
    async fn rekey(self: Arc<Self>, slot: Arc<Slot>, mut tunnel: Arc<Tunnel>) {
        // A tunnel without exported keys does not need this, because QUIC updates its own.
        while tunnel.sealer().is_some() {
            tokio::select! {
                () = tunnel.rekey_needed().notified() => {}
                () = sleep(KEY_LIFETIME.mul_f64(rand::random_range(0.8..1.0))) => {}
                _ = tunnel.closed() => return,
            }

            while tunnel.is_open() {
                match self.connect(&slot, false).await {
                    Ok((origin, fresh)) => {
                        self.adopt(&slot, origin, &fresh);
                        tunnel = fresh;
                        break;
                    }
                    Err(reason) => debug!(peer = %slot.id, %reason, "cannot rotate keys, retrying in {REKEY_RETRY:?}"),
                }
                sleep(REKEY_RETRY).await;
            }
        }
    }

    /// Maintains the tunnel to one peer until the peer is removed.
    pub(super) async fn maintain_tunnel(self: Arc<Self>, slot: Arc<Slot>) {
        let mut grace = CONNECT_GRACE;
        loop {
            self.wait_for_tunnel(&slot, Instant::now() + grace).await;
            self.directory.set_path_state(slot.id, PathState::Alive);

            // After a key rotation or a duplicate dial, another tunnel has already replaced the closed one.
            while let Some(tunnel) = slot.open_tunnel() {
                grace = self.wait_for_close(&slot, &tunnel).await;
            }
        }
    }

    /// Waits for a tunnel to close. Returns how long the next one may take before the path is dead.
    async fn wait_for_close(&self, slot: &Slot, tunnel: &Tunnel) -> Duration {
        let reason = tokio::select! {
            reason = tunnel.closed() => reason,
            () = self.heartbeat_until_dead(slot) => {
                tunnel.close(code::HEARTBEAT_TIMEOUT, "heartbeat timeout");
                ConnectionError::TimedOut
            }
        };

        debug!(peer = %slot.id, %reason, "tunnel down");
        self.record_greeting_error(tunnel.address(), &GreetingError::Closed(reason.clone()));

        match reason {
            ConnectionError::TimedOut => Duration::ZERO,
            _ if has_left(&reason) => LEFT_GRACE,
            _ => CONNECT_GRACE,
        }
    }

    /// Dials until a tunnel is open. Marks the path dead at `dead_at`.
    async fn wait_for_tunnel(self: &Arc<Self>, slot: &Arc<Slot>, dead_at: Instant) {
        let mut adopted = slot.adopted.subscribe();
        let mark_dead = async {
            sleep_until(dead_at).await;
            info!(peer = %slot.id, "node is unreachable over the overlay");
            self.directory.set_path_state(slot.id, PathState::Dead);
            // Dialing continues while the path is dead, so this branch must not end the `select!`.
            std::future::pending::<()>().await;
        };

        tokio::select! {
            () = self.dial(slot) => {}
            () = mark_dead => {}
            // The slot owns the sender, so this cannot fail.
            _ = adopted.wait_for(|_| slot.open_tunnel().is_some()) => {}
        }
    }

    /// Dials with exponential backoff until the peer has an open tunnel.
    async fn dial(self: &Arc<Self>, slot: &Arc<Slot>) {
        let mut pause = if self.me < slot.id { Duration::ZERO } else { DIAL_DELAY };
        let mut topology = self.router.changes();
        let began = Instant::now();

        // No response means that the peer is down or that full-size packets are lost, so also try the minimum MTU.
        for use_min_mtu in [false, true, true].into_iter().cycle() {
            if slot.open_tunnel().is_some() {
                return;
            }

            // A new topology may offer a path that the last dial lacked.
            let _ = timeout(pause.mul_f64(rand::random_range(0.5..1.0)), topology.changed()).await;

            // Spawn the dial so that it continues if the peer's dial succeeds first. The peer may have dropped its
            // connection in favour of this one.
            let dialing = tokio::spawn(self.clone().dial_once(slot.clone(), use_min_mtu));
            if let Err(error) = dialing.await {
                error!(%error, "dial task panicked");
            }

            pause = (pause * 2).clamp(REDIAL_FIRST, self.router.pace(slot.id).retry_pause(began.elapsed()));
        }
    }

    /// Immediately dials a peer at its new address, so that its tunnel is replaced before the path is declared dead.
    pub(super) fn redial(self: &Arc<Self>, slot: Arc<Slot>) {
        let addresses = &slot.peer.load_full().addresses;
        let is_current = |address: SocketAddr| addresses.contains(&canonical(address)) || is_virtual(address);
        if slot.open_tunnel().is_none_or(|tunnel| !is_current(tunnel.address())) {
            tokio::spawn(self.clone().dial_once(slot, false));
        }
    }

    /// Makes one attempt to connect. On success, starts using the tunnel and schedules its key rotation.
    async fn dial_once(self: Arc<Self>, slot: Arc<Slot>, use_min_mtu: bool) {
        match self.connect(&slot, use_min_mtu).await {
            Ok((origin, tunnel)) => {
                self.adopt(&slot, origin, &tunnel);
                if tunnel.sealer().is_some() {
                    tokio::spawn(self.rekey(slot, tunnel));
                }
            }
            Err(reason) => debug!(peer = %slot.id, %reason, "cannot connect to peer"),
        }
    }

    /// Dials the peer's addresses and exchanges greetings. The caller must adopt the returned tunnel.
    async fn connect(&self, slot: &Arc<Slot>, use_min_mtu: bool) -> Result<(Origin, Arc<Tunnel>), String> {
        let peer = slot.peer.load_full();
        let client = tls::monitored_client(self.credentials.clone(), Protocol::Pods, Expect::Key(peer.key));
        let mut config = quinn::ClientConfig::new(Arc::new(client.map_err(|error| error.to_string())?));
        let addresses = self.router.addresses(peer.id, &peer.addresses, &[]);
        config.transport_config(transport::config(self.mtu));

        let dial = race(&addresses, |address| self.endpoint.connect(config.clone(), address));
        let connected = self.router.suspect_if_slow(peer.id, dial).await;
        let connection = connected.map_err(|error| error.to_string())?;

        let expected_mtu = self.expected_mtu(connection.path().to, use_min_mtu);
        let tunnel = Arc::new(Tunnel::new(connection, expected_mtu));
        let own_greeting = self.greeting(slot, &tunnel);
        tunnel.send_greeting(own_greeting, 1);

        let greeted =
            tunnel.receive_greeting().await.inspect_err(|reason| self.record_greeting_error(tunnel.address(), reason));
        let theirs = greeted.map_err(|error| error.to_string())?;

        tunnel.agree(own_greeting, theirs, self.packets_per_key);
        Ok((Origin { dialed_by: self.me, instance: theirs.instance }, tunnel))
    }
}
