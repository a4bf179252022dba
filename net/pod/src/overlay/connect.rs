//! How the engine comes by tunnels: dialing, accepting, judging, and telling which paths are dead.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quinn::{ConnectionError, Incoming};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::{Instant, sleep, sleep_until, timeout},
};
use tracing::{debug, error, info};

use super::{
    Carriage, PathState,
    engine::Engine,
    peers::{Origin, Slot},
    sealed::Offer,
    tunnel::{Greeting, GreetingError, Tunnel, code},
};
use net_cluster::{
    Caller, Protocol,
    callers::opens,
    hints::canonical,
    pool::connect_any,
    tls::{self, Expect},
};

/// How long a path may be without a tunnel before it is dead: at the start, and after the peer ended one, as it does to start anew.
const FOUND_WITHIN: Duration = Duration::from_secs(3);

/// The same where the peer said goodbye for good.
const BACK_WITHIN: Duration = Duration::from_millis(500);

/// The node with the higher id lets the other dial first, so that two connections are seldom made.
const LET_THE_OTHER_DIAL: Duration = Duration::from_millis(250);

/// Time between dials: grows from one to the other, each with jitter.
const REDIAL_FIRST: Duration = Duration::from_millis(100);
const REDIAL_MAX: Duration = Duration::from_secs(2);

/// Handshakes under way at once: 200 nodes that come back at once fit.
const HANDSHAKES: usize = 512;

/// From so many on, a peer must first show that it receives at the address it sends from (RFC 9000 §8.1.2).
const HANDSHAKES_UNVALIDATED: usize = 128;

/// A handshake takes a round trip or two.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);

/// Keys are replaced after so long, used up or not: what somebody learns of one end is of no use for packets older than that.
const KEYS_LAST: Duration = Duration::from_secs(3600);

/// Between two tries to replace them; half of what a key seals is left then.
const RENEW_AGAIN: Duration = Duration::from_secs(5);

/// A narrow way has been felt out after so long.
const FELT_OUT_AFTER: Duration = Duration::from_secs(5);

/// Of two tunnels the other one is read for so long yet.
const CLOSE_OTHER_AFTER: Duration = Duration::from_secs(1);

/// Whether the peer said that it stops for good.
fn has_left(reason: &ConnectionError) -> bool {
    matches!(reason, ConnectionError::ApplicationClosed(close) if close.error_code == code::LEFT)
}

impl Engine {
    /// Puts a tunnel to use whose peer is proven. Both sides may dial at once and judge at different times, so that one which is not
    /// preferred is read a while yet: the peer may have sent on it.
    fn adopt(self: &Arc<Self>, slot: &Arc<Slot>, origin: Origin, tunnel: &Arc<Tunnel>) {
        debug!(peer = %slot.id, dialed_by = %origin.dialed_by, "tunnel up");
        tokio::spawn(self.clone().downlink(slot.clone(), tunnel.clone()));
        if let Some(other) = slot.adopt(self.me, origin, tunnel.clone()) {
            tokio::spawn(async move {
                sleep(CLOSE_OTHER_AFTER).await;
                other.close(code::DUPLICATE, "another connection is preferred");
            });
        }
    }

    /// Accepts until the endpoint closes.
    pub(super) async fn accept(self: Arc<Self>) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES));
        while let Some(incoming) = self.endpoint.accept().await {
            let busy = handshakes.available_permits() < HANDSHAKES - HANDSHAKES_UNVALIDATED;
            if busy && !incoming.remote_address_validated() && incoming.may_retry() {
                let _ = incoming.retry();
                continue;
            }
            match handshakes.clone().try_acquire_owned() {
                Ok(permit) => drop(tokio::spawn(self.clone().greet(incoming, permit))),
                Err(_) => incoming.refuse(),
            }
        }
    }

    /// Judges one that dialed, by its proven key.
    async fn greet(self: Arc<Self>, incoming: Incoming, _permit: OwnedSemaphorePermit) {
        let address = incoming.remote_address();
        let mut server = self.server.clone();
        server.transport_config(self.widths.transport(&[address], false));
        let Ok(connecting) = incoming.accept_with(Arc::new(server)) else { return };
        let connection = match timeout(HANDSHAKE_TIMEOUT, connecting).await {
            Ok(Ok(connection)) => connection,
            failed => {
                // He was heard: what we answered may have been too long for the way.
                self.widths.lost(address.ip());
                return debug!(%address, ?failed, "handshake failed or took too long");
            }
        };
        let caller = match tls::proven_key(connection.peer_identity()) {
            Some(key) => self.table.load().caller(&key),
            None => Caller::Anonymous,
        };
        let slot = match caller {
            Caller::Member(id, _) if opens(Protocol::Pods, caller) => self.directory.slot(id),
            _ => None,
        };
        let tunnel = Arc::new(Tunnel::new(connection));
        let Some(slot) = slot else {
            debug!(%address, ?caller, "caller refused");
            return tunnel.close(code::REFUSED, "not a member");
        };
        match tunnel.greeted().await {
            Ok(greeting) => self.welcome(&slot, greeting, &tunnel),
            Err(reason) => {
                self.note(address, &reason);
                debug!(%address, %reason, "caller did not greet");
            }
        }
    }

    /// A greeting is as long as any packet: where one was lost, here or there, the way is narrow.
    fn note(&self, address: SocketAddr, reason: &GreetingError) {
        match reason {
            GreetingError::Timeout(_) => self.widths.lost(address.ip()),
            GreetingError::Closed(ConnectionError::ApplicationClosed(close)) if close.error_code == code::UNHEARD => {
                self.widths.lost(address.ip());
            }
            _ => {}
        }
    }

    /// Greets one that dialed, and puts its tunnel to use.
    fn welcome(self: &Arc<Self>, slot: &Arc<Slot>, theirs: Greeting, tunnel: &Arc<Tunnel>) {
        match tunnel.greet(self.greeting(slot, tunnel)) {
            Ok(()) => {
                self.seal_to(tunnel, theirs);
                self.adopt(slot, Origin { dialed_by: slot.id, instance: theirs.instance }, tunnel);
            }
            Err(reason) => debug!(peer = %slot.id, %reason, "not greeted"),
        }
    }

    /// What this node says at first to a peer, whose sealed packets are opened from now on.
    fn greeting(&self, slot: &Arc<Slot>, tunnel: &Arc<Tunnel>) -> Greeting {
        let seals = self.carriage != Carriage::Quic;
        let id = seals.then(|| self.openers.add(slot, tunnel, self.packets_per_key)).flatten();
        Greeting { instance: self.instance, offer: id.map(|id| Offer { id, longest: self.mtu }) }
    }

    /// Seals what goes to a peer that opens it.
    fn seal_to(&self, tunnel: &Tunnel, theirs: Greeting) {
        if let Some(offer) = theirs.offer.filter(|_| self.carriage != Carriage::Quic) {
            tunnel.seal(offer, self.mtu, self.packets_per_key);
        }
    }

    /// Whoever dialed gives the way fresh keys in time, by a new connection; the one before is used until then.
    async fn renew(self: Arc<Self>, slot: Arc<Slot>, mut tunnel: Arc<Tunnel>) {
        // QUIC sees to its own keys.
        while tunnel.sealed().is_some() {
            tokio::select! {
                () = tunnel.worn().notified() => {}
                () = sleep(KEYS_LAST.mul_f64(rand::random_range(0.8..1.0))) => {}
                _ = tunnel.closed() => return,
            }
            while tunnel.is_open() {
                match self.connect(&slot, false).await {
                    Ok((origin, fresh)) => {
                        self.adopt(&slot, origin, &fresh);
                        tunnel = fresh;
                        break;
                    }
                    Err(reason) => debug!(peer = %slot.id, %reason, "no fresh keys yet, next try in {RENEW_AGAIN:?}"),
                }
                sleep(RENEW_AGAIN).await;
            }
        }
    }

    /// Keeps the way to one peer, for as long as it is one.
    pub(super) async fn keep(self: Arc<Self>, slot: Arc<Slot>) {
        let mut patience = FOUND_WITHIN;
        loop {
            self.seek(&slot, Instant::now() + patience).await;
            self.directory.tell(slot.id, PathState::Alive);
            while let Some(tunnel) = slot.standing() {
                patience = self.outlast(&slot, &tunnel).await;
            }
        }
    }

    /// Waits for a tunnel's end; tells how long the next one may take.
    async fn outlast(&self, slot: &Slot, tunnel: &Tunnel) -> Duration {
        let reason = tokio::select! {
            reason = tunnel.closed() => reason,
            () = self.until_silent(slot) => {
                tunnel.close(code::SILENT, "not heard");
                ConnectionError::TimedOut
            }
        };
        debug!(peer = %slot.id, %reason, "tunnel down");
        self.note(tunnel.address(), &GreetingError::Closed(reason.clone()));
        match reason {
            ConnectionError::TimedOut => Duration::ZERO,
            _ if has_left(&reason) => BACK_WITHIN,
            _ => FOUND_WITHIN,
        }
    }

    /// Waits for a tunnel that stands, dialing all the while. The path is told dead when its time has come.
    async fn seek(self: &Arc<Self>, slot: &Arc<Slot>, dead_at: Instant) {
        let mut adopted = slot.adopted.subscribe();
        let dying = async {
            sleep_until(dead_at).await;
            info!(peer = %slot.id, "no way to this node");
            self.directory.tell(slot.id, PathState::Dead);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            () = self.dial(slot) => {}
            () = dying => {}
            // The sender is the slot's own.
            _ = adopted.wait_for(|_| slot.standing().is_some()) => {}
        }
    }

    async fn dial(self: &Arc<Self>, slot: &Arc<Slot>) {
        let mut pause = if self.me < slot.id { Duration::ZERO } else { LET_THE_OTHER_DIAL };
        // Who does not answer is away, or never got a packet so long.
        for narrow in [false, true, true].into_iter().cycle() {
            if slot.standing().is_some() {
                return;
            }
            sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
            // Not broken off when the other side's dial succeeds first: it may have given up its own for this one.
            let dialing = tokio::spawn(self.clone().dial_once(slot.clone(), narrow));
            if let Err(error) = dialing.await {
                error!(%error, "dialing panicked");
            }
            pause = (pause * 2).clamp(REDIAL_FIRST, REDIAL_MAX);
        }
    }

    /// Dials a peer at its new address at once, so that its tunnel is replaced before the path counts as dead.
    pub(super) fn redial(self: &Arc<Self>, slot: Arc<Slot>) {
        let addresses = &slot.peer.load_full().addresses;
        if slot.standing().is_none_or(|tunnel| !addresses.contains(&canonical(tunnel.address()))) {
            tokio::spawn(self.clone().dial_once(slot, false));
        }
    }

    async fn dial_once(self: Arc<Self>, slot: Arc<Slot>, narrow: bool) {
        match self.connect(&slot, narrow).await {
            Ok((origin, tunnel)) => {
                self.adopt(&slot, origin, &tunnel);
                // Sealed packets find out for themselves how long they may be.
                if tunnel.sealed().is_some() {
                    tokio::spawn(self.renew(slot, tunnel));
                } else if narrow {
                    tokio::spawn(self.widen(slot, tunnel));
                }
            }
            Err(reason) => debug!(peer = %slot.id, %reason, "not reached"),
        }
    }

    /// Where all packets fit after all, the peer was only away: the way gets one size for good.
    async fn widen(self: Arc<Self>, slot: Arc<Slot>, tunnel: Arc<Tunnel>) {
        sleep(FELT_OUT_AFTER).await;
        if !tunnel.is_open() || !self.widths.fit(tunnel.limit()) {
            return;
        }
        if let Ok((origin, tunnel)) = self.connect(&slot, false).await {
            self.adopt(&slot, origin, &tunnel);
        }
    }

    async fn connect(&self, slot: &Arc<Slot>, narrow: bool) -> Result<(Origin, Arc<Tunnel>), String> {
        let peer = slot.peer.load_full();
        let client = tls::client(self.credentials.clone(), Protocol::Pods, Expect::Key(peer.key));
        let mut config = quinn::ClientConfig::new(Arc::new(client.map_err(|error| error.to_string())?));
        config.transport_config(self.widths.transport(&peer.addresses, narrow));
        let connection = connect_any(&self.endpoint, &config, &peer.addresses).await?;
        let tunnel = Arc::new(Tunnel::new(connection));
        tunnel.greet(self.greeting(slot, &tunnel)).map_err(|error| error.to_string())?;
        let greeted = tunnel.greeted().await.inspect_err(|reason| self.note(tunnel.address(), reason));
        let theirs = greeted.map_err(|error| error.to_string())?;
        self.seal_to(&tunnel, theirs);
        Ok((Origin { dialed_by: self.me, instance: theirs.instance }, tunnel))
    }
}
