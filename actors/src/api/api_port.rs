//! The API's listening socket, which the node's two processes share: whoever can answer accepts. Main type: [`ApiPort`].
//!
//! This process accepts while its own API server answers. Else the data plane does, which relays clients to voters; so it goes on while this process
//! is restarted, and no connection waits for longer than a look takes. Without a data plane clients of a node that does not vote are piped
//! to a voter from here. TLS ends on the voter: a node that is none sees only encrypted bytes.

use std::collections::BTreeSet;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use apiserver::ApiServer;
use net_cluster::NodeId;
use net_cluster::pipe::PipeListener;
use net_pod::dataplane::{Handover, Note};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tracing::{debug, warn};

use crate::boot::{StartError, listen};
use crate::config::Config;
use crate::context::Context;

/// Pause after the system could not accept (out of descriptors, say).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Connections of clients to this node, local or piped on; as many as an API server takes.
const CONNECTIONS: usize = 8192;

/// How long clients are kept from an API server that has just started, and does not see a quorum or its rules yet. Then it answers what it can.
const READY_LIMIT: Duration = Duration::from_secs(5);

/// The data plane is looked for although nobody said that there is one.
const PERIOD: Duration = Duration::from_secs(10);

/// How long a data plane's last words may take: they are there already.
const REST_LIMIT: Duration = Duration::from_millis(100);

/// Relayed connections that wait for the data plane that follows.
const HELD_LIMIT: usize = 4096;

/// See the file's head.
pub(crate) struct ApiPort {
    socket: Mutex<Option<Arc<TcpListener>>>,
    /// The data plane that keeps the socket.
    keeper: watch::Sender<Option<Arc<Handover>>>,
    /// This node's API server answers.
    ready: watch::Sender<bool>,
    tasks: Mutex<JoinSet<()>>,
}

impl ApiPort {
    /// Binds the address of the settings, or has the socket back from the data plane that kept it.
    pub(crate) async fn open(config: &Config) -> Result<Self, StartError> {
        let found = match config.pods {
            true => Handover::connect(&config.state_dir).await.unwrap_or_else(|error| {
                warn!(%error, "the data plane does not tell whether it keeps the API's socket");
                None
            }),
            false => None,
        };
        let (keeper, kept) = found.map_or((None, None), |(keeper, kept)| (Some(Arc::new(keeper)), kept));
        let socket = match (kept.and_then(|kept| reopen(kept, config.api_listen)), &keeper) {
            (Some(socket), _) => socket,
            (None, Some(keeper)) => {
                // It may be the same port at another address.
                if let Err(error) = keeper.close().await {
                    warn!(%error, "the data plane does not close the API's former socket");
                }
                listen(config.api_listen).await?
            }
            (None, None) => listen(config.api_listen).await?,
        };
        let (socket, keeper) = (Mutex::new(Some(Arc::new(socket))), watch::Sender::new(keeper));
        Ok(Self { socket, keeper, ready: watch::Sender::default(), tasks: Mutex::default() })
    }

    /// Serves clients until [`ApiPort::leave`].
    pub(crate) fn serve(self: &Arc<Self>, context: &Arc<Context>, pipe: Arc<PipeListener>) {
        let Some(socket) = self.socket.lock().clone() else { return };
        let mut tasks = self.tasks.lock();
        tasks.spawn(self.clone().look(context.clone()));
        if context.config.pods {
            tasks.spawn(self.clone().share(context.clone(), socket.clone()));
        }
        tasks.spawn(self.clone().accept(context.clone(), socket, pipe));
    }

    /// Accepts no more: the data plane does from now on, if it keeps the socket.
    pub(crate) async fn leave(&self) {
        let mut tasks = std::mem::take(&mut *self.tasks.lock());
        tasks.shutdown().await;
        self.socket.lock().take();
        self.keeper.send_replace(None);
    }

    /// Has the data plane keep the socket no longer: nobody comes back for it.
    pub(crate) async fn give_up(&self) {
        let keeper = self.keeper.borrow().clone();
        if let Some(keeper) = keeper
            && let Err(error) = keeper.send(Note::Close, &[]).await
        {
            debug!(%error, "the data plane is gone already");
        }
    }

    /// Sees whether this node's API server answers.
    async fn look(self: Arc<Self>, context: Arc<Context>) {
        let mut api = context.api.subscribe();
        loop {
            let server = api.borrow_and_update().as_ref().map(|serving| serving.server.clone());
            if let Some(server) = &server {
                let _ = timeout(READY_LIMIT, ApiServer::ready(server)).await; // then it answers what it can
            }
            self.ready.send_replace(server.is_some());
            if api.changed().await.is_err() {
                return;
            }
        }
    }

    /// Has whatever data plane there is keep the socket.
    async fn share(self: Arc<Self>, context: Arc<Context>, socket: Arc<TcpListener>) {
        // What one data plane relayed goes to the next one.
        let mut held = Vec::new();
        loop {
            let keeper = self.keeper.borrow().clone();
            if let Some(keeper) = keeper {
                if let Err(error) = self.tell(&context, &keeper, &socket, &mut held).await {
                    debug!(%error, "the data plane keeps the API's socket no longer");
                    // What it handed on before it went is still to be read: dropped, those connections would be cut.
                    while let Ok(Ok(Some((note, sockets)))) = timeout(REST_LIMIT, keeper.next()).await {
                        if note == Note::Relay && held.len() < HELD_LIMIT {
                            held.push(sockets);
                        }
                    }
                }
                self.keeper.send_replace(None);
            }
            let _ = timeout(PERIOD, context.dataplane.notified()).await;
            match Handover::connect(&context.config.state_dir).await {
                Ok(Some((keeper, _))) => drop(self.keeper.send_replace(Some(Arc::new(keeper)))),
                Ok(None) => {}
                Err(error) => debug!(%error, "the data plane does not keep the API's socket"),
            }
        }
    }

    /// Tells one data plane what it needs, for as long as it is there.
    async fn tell(
        &self,
        context: &Context,
        keeper: &Handover,
        socket: &TcpListener,
        held: &mut Vec<Vec<OwnedFd>>,
    ) -> io::Result<()> {
        let (mut ready, mut feed, mut live) =
            (self.ready.subscribe(), context.feed.subscribe(), context.liveness.live());
        let mut told = None;
        loop {
            let voters = voters(context, &live.borrow_and_update());
            feed.mark_unchanged();
            let now = (voters, *ready.borrow_and_update());
            if told.as_ref() != Some(&now) {
                keeper.send(Note::Voters(now.0.clone()), &[]).await?;
                keeper.send(Note::Accepts(now.1), &[]).await?;
            }
            // Once it knows what to do with it.
            if told.replace(now).is_none() {
                keeper.send(Note::Keep, &[socket]).await?;
                // One that this data plane does not take goes to the next.
                while let Some(sockets) = held.last() {
                    let sockets: Vec<_> = sockets.iter().map(|socket| socket as _).collect();
                    keeper.send(Note::Relay, &sockets).await?;
                    held.pop();
                }
            }
            tokio::select! {
                heard = keeper.next() => match heard? {
                    Some((Note::Relay, sockets)) if held.len() < HELD_LIMIT => held.push(sockets),
                    Some(_) => {}
                    None => return Ok(()),
                },
                _ = ready.changed() => {}
                _ = feed.changed() => {}
                _ = live.changed() => {}
            }
        }
    }

    /// Gives each client's connection to the API server here, or pipes it to a voter's.
    async fn accept(self: Arc<Self>, context: Arc<Context>, socket: Arc<TcpListener>, pipe: Arc<PipeListener>) {
        let slots = Arc::new(Semaphore::new(CONNECTIONS));
        let (mut ready, mut keeper) = (self.ready.subscribe(), self.keeper.subscribe());
        loop {
            let Ok(slot) = slots.clone().acquire_owned().await else { return };
            let here = *ready.borrow_and_update();
            // Without a data plane, and with no voter to pipe to, clients wait until this node answers itself.
            let here = here || (keeper.borrow_and_update().is_none() && !voters(&context, &BTreeSet::new()).is_empty());
            let accepted = tokio::select! {
                accepted = socket.accept(), if here => accepted,
                _ = ready.changed() => continue,
                _ = keeper.changed() => continue,
            };
            let (stream, client) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    warn!(%error, "client not accepted");
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                }
            };
            let (server, pipe) = (context.api.borrow().clone(), pipe.clone());
            tokio::spawn(async move {
                // Answers are small and waited for: never hold them back.
                let _ = stream.set_nodelay(true);
                match server {
                    Some(running) => running.server.serve_stream(stream, Some(client)).await,
                    None => pipe.pipe(stream).await,
                }
                drop(slot);
            });
        }
    }
}

/// The socket that was kept, if it listens where it should.
fn reopen(kept: OwnedFd, wanted: SocketAddr) -> Option<TcpListener> {
    let socket = std::net::TcpListener::from(kept);
    let fits = socket.local_addr().is_ok_and(|address| address == wanted);
    fits.then(|| TcpListener::from_std(socket).ok()).flatten()
}

/// Where other voters serve the API; of those that live, if any does.
fn voters(context: &Context, live: &BTreeSet<NodeId>) -> Vec<SocketAddr> {
    let (feed, peers) = (context.feed.borrow().clone(), context.peers.load());
    let voters = peers.voters().filter(|peer| peer.id != context.id());
    let voters = voters.filter_map(|peer| feed.as_ref()?.member(peer.id));
    let (heard, silent): (Vec<_>, Vec<_>) = voters.partition(|voter| live.contains(&voter.id));
    let voters = if heard.is_empty() { silent } else { heard };
    voters.into_iter().flat_map(|voter| voter.api_addresses.clone()).collect()
}
