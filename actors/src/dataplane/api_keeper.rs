//! Keeps the API's listening socket for the control process, and accepts at it while that one does not: each connection is relayed to a voter.
//! Where there is no other voter, clients wait in the socket's queue until the control process is back. Main type: [`ApiKeeper`].

use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use net_pod::dataplane::{Handover, HandoverListener, Note};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, info, warn};

use super::relay::{Relay, carry};
use super::successor;

/// How long clients of the only voter wait for its control process: a restart with a large state. Then they are refused.
const RETURN_LIMIT: Duration = Duration::from_secs(60);

/// Connections relayed at once; each takes two descriptors. More wait in the queue.
const RELAYS: usize = 4096;

/// Pause after the system could not accept (out of descriptors, say).
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How long relayed connections may take to be handed on when this process ends: each has a few bytes under way.
const HAND_ON_LIMIT: Duration = Duration::from_secs(3);

/// What the control process said last.
#[derive(Clone, Debug, Default)]
struct Told {
    /// The API's listening socket.
    socket: Option<Arc<std::net::TcpListener>>,
    /// Where other nodes serve the API themselves.
    voters: Arc<[SocketAddr]>,
    /// The control process that is there.
    control: Option<Arc<Handover>>,
    /// It accepts by itself.
    accepts: bool,
}

/// See the file's head.
#[derive(Debug, Default)]
pub(super) struct ApiKeeper {
    told: watch::Sender<Told>,
    relay: Relay,
    relayed: TaskTracker,
    /// Held by whoever uses the socket, so that it is known when it is closed.
    using: Mutex<()>,
    /// Ends it all.
    leave: CancellationToken,
}

impl ApiKeeper {
    /// Hears the control process, one after the other.
    pub(super) async fn hear(self: Arc<Self>, mut listener: HandoverListener) {
        loop {
            match listener.accept().await {
                Ok(link) => drop(tokio::spawn(self.clone().serve(Arc::new(link)))),
                Err(error) => {
                    warn!(%error, "the control process was not heard");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn serve(self: Arc<Self>, link: Arc<Handover>) {
        if let Err(error) = self.listen_to(&link).await {
            debug!(%error, "the control process said something strange");
        }
        // Another one may be there already.
        self.told.send_if_modified(|told| {
            let was_it = told.control.as_ref().is_some_and(|control| Arc::ptr_eq(control, &link));
            if was_it {
                (told.control, told.accepts) = (None, false);
            }
            was_it
        });
    }

    async fn listen_to(self: &Arc<Self>, link: &Arc<Handover>) -> io::Result<()> {
        // While it starts it does not accept yet.
        self.told.send_modify(|told| (told.control, told.accepts) = (Some(link.clone()), false));
        let kept = self.told.borrow().socket.clone();
        match &kept {
            Some(socket) => link.send(Note::Kept, &[socket]).await?,
            None => link.send(Note::Kept, &[]).await?,
        }
        drop(kept);
        while let Some((note, sockets)) = link.next().await? {
            match note {
                Note::Keep => {
                    let socket = sockets.into_iter().next().map(|socket| Arc::new(socket.into()));
                    self.told.send_modify(|told| told.socket = socket);
                }
                Note::Close => {
                    self.told.send_modify(|told| told.socket = None);
                    drop(self.using.lock().await);
                    link.send(Note::Kept, &[]).await?;
                }
                Note::Voters(voters) => {
                    self.note(|told| (*told.voters != *voters).then(|| told.voters = voters.into()))
                }
                Note::Accepts(accepts) => self.note(|told| (told.accepts != accepts).then(|| told.accepts = accepts)),
                Note::Relay => self.go_on(sockets)?,
                Note::Kept => {}
            }
        }
        Ok(())
    }

    /// Wakes whoever follows where that was news.
    fn note(&self, change: impl FnOnce(&mut Told) -> Option<()>) {
        self.told.send_if_modified(|told| change(told).is_some());
    }

    /// Goes on with a connection that was relayed elsewhere until now.
    fn go_on(self: &Arc<Self>, sockets: Vec<OwnedFd>) -> io::Result<()> {
        let Ok([client, voter]) = <[OwnedFd; 2]>::try_from(sockets) else { return Ok(()) };
        let open = |socket: OwnedFd| TcpStream::from_std(socket.into());
        let (client, voter) = (open(client)?, open(voter)?);
        self.relayed.spawn(self.clone().carry(client, voter));
        Ok(())
    }

    /// Accepts whenever the control process does not, until the end.
    pub(super) async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.follow() => {}
            () = self.make_way() => {}
            () = self.leave.cancelled() => {}
        }
    }

    async fn follow(self: &Arc<Self>) {
        let mut changes = self.told.subscribe();
        let (places, mut relays) = (Arc::new(Semaphore::new(RELAYS)), false);
        loop {
            let using = self.using.lock().await;
            let told = changes.borrow_and_update().clone();
            let socket = told.socket.filter(|_| !told.accepts);
            let relayed = std::mem::replace(&mut relays, socket.is_some() && !told.voters.is_empty());
            if relays && !relayed {
                info!(voters = told.voters.len(), "clients of the API are relayed to voters");
            }
            let ended = match socket {
                None => {
                    drop(using);
                    changes.changed().await
                }
                Some(socket) if told.voters.is_empty() => {
                    drop((socket, using));
                    match timeout(RETURN_LIMIT, changes.changed()).await {
                        Ok(ended) => ended,
                        Err(_) => {
                            self.give_up();
                            Ok(())
                        }
                    }
                }
                Some(socket) => tokio::select! {
                    never = self.accept(&socket, &told.voters, &places) => match never {
                        Ok(never) => match never {},
                        Err(error) => {
                            warn!(%error, "clients of the API are not accepted");
                            sleep(ACCEPT_PAUSE).await;
                            Ok(())
                        }
                    },
                    changed = changes.changed() => changed,
                },
            };
            if ended.is_err() {
                return;
            }
        }
    }

    /// Closes the socket while the control process that would follow binds the port itself.
    async fn make_way(&self) {
        let mut changes = self.told.subscribe();
        let awaited = |told: &Told| told.control.is_none() && told.socket.is_some();
        while changes.wait_for(awaited).await.is_ok() {
            tokio::select! {
                () = successor::binds_itself() => {
                    info!("the program that is installed binds the API's port itself: it is free");
                    self.told.send_modify(|told| told.socket = None);
                }
                _ = changes.wait_for(|told| !awaited(told)) => {}
            }
        }
    }

    /// The only voter's control process does not come back: its clients are to know.
    fn give_up(&self) {
        let gone = self.told.send_if_modified(|told| {
            let is_gone = told.control.is_none();
            told.socket.take_if(|_| is_gone).is_some()
        });
        if gone {
            warn!("clients of the API are refused: the control process did not come back within {RETURN_LIMIT:?}");
        }
    }

    async fn accept(
        self: &Arc<Self>,
        socket: &std::net::TcpListener,
        voters: &Arc<[SocketAddr]>,
        places: &Arc<Semaphore>,
    ) -> io::Result<std::convert::Infallible> {
        // Known to this process's poll only while it accepts, or every client would wake it.
        let listener = TcpListener::from_std(socket.try_clone()?)?;
        loop {
            let place = places.clone().acquire_owned().await.map_err(io::Error::other)?;
            let (mut client, _) = listener.accept().await?;
            let (keeper, voters) = (self.clone(), voters.clone());
            self.relayed.spawn(async move {
                let _ = client.set_nodelay(true);
                match keeper.relay.connect(&mut client, &voters, RETURN_LIMIT).await {
                    Ok(voter) => keeper.carry(client, voter).await,
                    Err(error) => debug!(%error, "a client of the API was not relayed"),
                }
                drop(place);
            });
        }
    }

    async fn carry(self: Arc<Self>, mut client: TcpStream, mut voter: TcpStream) {
        let carried = carry(&mut client, &mut voter, &self.leave).await;
        let control = self.told.borrow().control.clone();
        if let (Ok(()), true, Some(control)) = (&carried, self.leave.is_cancelled(), control)
            && let Err(error) = control.send(Note::Relay, &[&client, &voter]).await
        {
            debug!(%error, "a relayed connection was cut");
        }
    }

    /// Hands what is relayed to the control process, which gives it to the data plane that follows.
    pub(super) async fn end(&self) {
        self.leave.cancel();
        self.relayed.close();
        if timeout(HAND_ON_LIMIT, self.relayed.wait()).await.is_err() {
            info!(connections = self.relayed.len(), "relayed connections are cut");
        }
    }
}
