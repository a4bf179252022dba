//! Holds the API listening socket for the control process. While the control process does not accept connections, the
//! data plane accepts them and relays each to a voter. If there is no other voter, clients wait in the listen backlog
//! until the control process is back.

mod relay;
mod successor;

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::pin::pin;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use connection_budget::{Budget, Permit, Share, Source};
use net_pod::dataplane::{Handover, HandoverListener, HandoverMessage};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use self::relay::{RELAYED, Relay, carry};

/// How long clients of a single voter wait for its control process, enough for a restart with a large state. After
/// that, connections are refused.
const RETURN_TIMEOUT: Duration = Duration::from_secs(60);

/// The limits of relayed connections. Each takes two file descriptors, and the ingress proxy has most of them.
static BUDGET: LazyLock<Budget> = LazyLock::new(|| {
    Budget::new(Share { listener: "api-relay", memory_percent: 12, files_percent: 15, files_max: 8192 })
});

/// Delay after a failed `accept`, for example when out of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Timeout for handing over relayed connections at shutdown. Each has only a few bytes in flight.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(3);

/// The latest state received from the control process.
#[derive(Clone, Debug, Default)]
struct ControlState {
    /// The API's listening socket.
    socket: Option<Arc<std::net::TcpListener>>,
    /// API addresses of the other voters, the nearest first.
    voters: Arc<[SocketAddr]>,
    /// The connected control process.
    control: Option<Arc<Handover>>,
    /// Whether the control process accepts connections itself.
    accepts: bool,
}

/// The data plane's side of the shared API listening socket.
#[derive(Debug, Default)]
pub struct ApiSocket {
    state: watch::Sender<ControlState>,
    relay: Relay,
    relayed: TaskTracker,
    /// Held while the socket is in use, so that a close can be confirmed.
    using: Mutex<()>,
    /// Cancelled at shutdown.
    stop: CancellationToken,
}

impl ApiSocket {
    /// Accepts connections from successive control processes.
    pub async fn accept_control(self: Arc<Self>, listener: Arc<tokio::sync::Mutex<HandoverListener>>) {
        // The lock passes the listener on to the next instance after a panic.
        let mut listener = listener.lock().await;

        loop {
            match listener.accept().await {
                Ok(link) => drop(tokio::spawn(self.clone().serve(Arc::new(link)))),
                Err(error) => {
                    warn!(%error, "failed to accept a connection from the control process");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves one control process, and records that it is gone when its connection ends.
    async fn serve(self: Arc<Self>, link: Arc<Handover>) {
        if let Err(error) = self.listen_to(&link).await {
            debug!(%error, "the handover connection to the control process failed");
        }

        // Another control process may already have connected.
        self.state.send_if_modified(|state| {
            let is_current = state.control.as_ref().is_some_and(|control| Arc::ptr_eq(control, &link));
            if is_current {
                state.control = None;
                state.accepts = false;
            }
            is_current
        });
    }

    /// Sends the held socket, if any, to a control process that has just connected, and then handles its messages until
    /// the connection ends.
    async fn listen_to(self: &Arc<Self>, link: &Arc<Handover>) -> io::Result<()> {
        // A starting control process does not accept connections yet.
        self.state.send_modify(|state| {
            state.control = Some(link.clone());
            state.accepts = false;
        });

        let held = self.state.borrow().socket.clone();
        match &held {
            Some(socket) => link.send(HandoverMessage::HeldSocket, &[socket]).await?,
            None => link.send(HandoverMessage::HeldSocket, &[]).await?,
        }

        // This function runs as long as the link, and its copy would keep the port bound after a `Close`.
        drop(held);

        while let Some((message, sockets)) = link.next().await? {
            match message {
                HandoverMessage::Keep => {
                    let socket = sockets.into_iter().next().map(|socket| Arc::new(socket.into()));
                    self.state.send_modify(|state| state.socket = socket);
                }
                HandoverMessage::Close => {
                    self.state.send_modify(|state| state.socket = None);
                    // Confirm only once `follow` has dropped its copy of the socket.
                    drop(self.using.lock().await);
                    link.send(HandoverMessage::HeldSocket, &[]).await?;
                }
                HandoverMessage::Voters(voters) => self.set_voters(voters),
                HandoverMessage::Accepts(accepts) => {
                    self.state.send_if_modified(|state| std::mem::replace(&mut state.accepts, accepts) != accepts);
                }
                HandoverMessage::Relay => self.resume_relay(sockets)?,
                HandoverMessage::HeldSocket => {}
            }
        }
        Ok(())
    }

    fn set_voters(&self, voters: Vec<SocketAddr>) {
        self.state.send_if_modified(|state| {
            let changed = *state.voters != *voters;
            state.voters = voters.into();
            changed
        });
    }

    /// Resumes a connection that a previous data plane was relaying.
    fn resume_relay(self: &Arc<Self>, sockets: Vec<OwnedFd>) -> io::Result<()> {
        let Ok([client, voter]) = <[OwnedFd; 2]>::try_from(sockets) else { return Ok(()) };
        let open = |socket: OwnedFd| TcpStream::from_std(socket.into());
        let client = open(client)?;
        let voter = open(voter)?;

        let permit = BUDGET.admit(client.peer_addr().map(|address| Source::of(address.ip())).unwrap_or_default());
        // The connection's age is unknown, and most that are open at any moment carry watches.
        permit.mark_authenticated();
        self.relayed.spawn(self.clone().carry(client, voter, permit));
        Ok(())
    }

    /// Accepts connections whenever the control process does not, until shutdown.
    pub async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.follow() => {}
            () = self.release_for_successor() => {}
            () = self.stop.cancelled() => {}
        }
    }

    /// Follows the [`ControlState`], and accepts API clients while the control process does not and there is a voter to
    /// relay them to.
    async fn follow(self: &Arc<Self>) {
        let mut changes = self.state.subscribe();
        let mut was_relaying = false;

        loop {
            let using = self.using.lock().await;
            let state = changes.borrow_and_update().clone();
            let mut socket = state.socket;
            if state.accepts {
                socket = None;
            }

            let is_relaying = socket.is_some() && !state.voters.is_empty();
            if is_relaying && !was_relaying {
                info!(voters = state.voters.len(), "relaying API clients to voters");
            }
            was_relaying = is_relaying;

            let result = match socket {
                // There is no socket, or the control process accepts on it.
                None => {
                    drop(using);
                    changes.changed().await
                }
                // There is no voter to relay to, so clients wait in the listen backlog.
                Some(socket) if state.voters.is_empty() => {
                    drop((socket, using));
                    match timeout(RETURN_TIMEOUT, changes.changed()).await {
                        Ok(result) => result,
                        Err(_) => {
                            self.give_up();
                            Ok(())
                        }
                    }
                }
                Some(socket) => tokio::select! {
                    Err(error) = self.accept(&socket, &state.voters) => {
                        warn!(%error, "failed to accept an API connection");
                        sleep(ACCEPT_PAUSE).await;
                        Ok(())
                    }
                    changed = changes.changed() => changed,
                },
            };
            if result.is_err() {
                return;
            }
        }
    }

    /// Closes the socket if the next control process will bind the port itself.
    async fn release_for_successor(&self) {
        let mut changes = self.state.subscribe();
        let is_orphaned = |state: &ControlState| state.control.is_none() && state.socket.is_some();

        while changes.wait_for(is_orphaned).await.is_ok() {
            tokio::select! {
                () = successor::binds_itself() => {
                    info!("releasing the API port, because the installed binary binds it itself");
                    self.state.send_modify(|state| state.socket = None);
                }
                _ = changes.wait_for(|state| !is_orphaned(state)) => {}
            }
        }
    }

    /// Closes the socket so that clients fail quickly when the only voter's control process does not return.
    fn give_up(&self) {
        let closed = self.state.send_if_modified(|state| {
            if state.control.is_some() {
                return false;
            }
            state.socket.take().is_some()
        });

        if closed {
            warn!("refusing API connections: the control process did not return within {RETURN_TIMEOUT:?}");
        }
    }

    async fn accept(
        self: &Arc<Self>,
        socket: &std::net::TcpListener,
        voters: &Arc<[SocketAddr]>,
    ) -> io::Result<std::convert::Infallible> {
        // Register the socket with the event loop only while accepting. Otherwise every client would wake this process.
        let listener = TcpListener::from_std(socket.try_clone()?)?;
        loop {
            let (client, _, permit) = BUDGET.accept(&listener).await;
            self.relayed.spawn(self.clone().start_relay(client, voters.clone(), permit));
        }
    }

    /// Finds a voter for a new client, and relays the connection. Gives up if the budget sheds the connection first.
    async fn start_relay(self: Arc<Self>, mut client: TcpStream, voters: Arc<[SocketAddr]>, permit: Permit) {
        let _ = client.set_nodelay(true);

        let connected =
            permit.until_shed(pin!(self.relay.connect(&mut client, &permit, &voters, RETURN_TIMEOUT))).await;
        match connected {
            Some(Ok(voter)) => self.carry(client, voter, permit).await,
            Some(Err(error)) => debug!(%error, "failed to relay an API connection"),
            None => {}
        }
    }

    /// Relays a connection until it ends. If a shutdown interrupts it, hands both sockets to the control process.
    async fn carry(self: Arc<Self>, mut client: TcpStream, mut voter: TcpStream, permit: Permit) {
        let carried = {
            let copying = pin!(carry(&mut client, &mut voter, &self.stop));
            permit.until_shed(pin!(permit.relay_to_api(RELAYED, copying))).await
        };

        let was_interrupted = matches!(carried, Some(Ok(()))) && self.stop.is_cancelled();
        if !was_interrupted {
            return;
        }

        let control = self.state.borrow().control.clone();
        if let Some(control) = control
            && let Err(error) = control.send(HandoverMessage::Relay, &[&client, &voter]).await
        {
            debug!(%error, "failed to hand over a relayed connection");
        }
    }

    /// Hands the relayed connections to the control process, which passes them to the next data plane.
    pub async fn shutdown(&self) {
        self.stop.cancel();
        self.relayed.close();
        if timeout(HANDOVER_TIMEOUT, self.relayed.wait()).await.is_err() {
            info!(connections = self.relayed.len(), "closing relayed connections that were not handed over in time");
        }
    }
}
