//! Opens and closes listening sockets as the routing table changes.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use hyper_util::server::graceful::GracefulShutdown;
use parking_lot::Mutex;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tracing::info;

use crate::serve::{Mode, Server};
use crate::workers::Workers;
use crate::{State, certificates};

/// The listen backlog.
const BACKLOG: i32 = 4096;

/// Detects a client that has vanished, after 150 s. `TCP_USER_TIMEOUT` and HTTP/2 pings would also drop a live client
/// that does not read, such as a paused player.
const KEEP_ALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(30)).with_interval(Duration::from_secs(15)).with_retries(8);

/// The proxy's listeners by port.
#[derive(Debug)]
pub(crate) struct Listeners {
    state: Arc<State>,
    pub(crate) workers: Arc<Workers>,
    mark: Option<u32>,
    ports: Mutex<BTreeMap<u16, Listening>>,
}

#[derive(Debug)]
struct Listening {
    mode: Mode,
    graceful: Arc<Mutex<Option<GracefulShutdown>>>,
    /// Aborting this stops accepting but leaves connections open.
    accepting: JoinSet<()>,
}

impl Listeners {
    pub(crate) fn new(state: Arc<State>, mark: Option<u32>) -> Self {
        Self { state, workers: Arc::new(Workers::new()), mark, ports: Mutex::default() }
    }

    /// Listens on exactly these ports. Returns those that could not be bound.
    pub(crate) async fn serve(&self, desired: BTreeMap<u16, Mode>) -> BTreeMap<u16, io::Error> {
        let is_obsolete = |port: &u16, listening: &mut Listening| desired.get(port) != Some(&listening.mode);
        let obsolete: Vec<_> = self.ports.lock().extract_if(.., is_obsolete).collect();
        for (port, listening) in obsolete {
            listening.close().await;
            info!(port, "stopped listening");
        }

        let mut failed = BTreeMap::new();
        for (port, mode) in desired {
            if self.ports.lock().contains_key(&port) {
                continue;
            }
            match self.listen(port, mode) {
                Ok(listening) => _ = self.ports.lock().insert(port, listening),
                Err(error) => _ = failed.insert(port, error),
            }
        }
        failed
    }

    fn listen(&self, port: u16, mode: Mode) -> io::Result<Listening> {
        // A flood of connections must not occupy the caller's runtime either.
        let runtime = self.workers.assign()?.runtime();
        let _entered = runtime.enter();

        let listener = bind_shared((Ipv6Addr::UNSPECIFIED, port).into(), self.mark)?;
        // Accepted sockets inherit this.
        SockRef::from(&listener).set_tcp_keepalive(&KEEP_ALIVE)?;

        let tls = certificates::Tls::new(self.state.clone()).map_err(io::Error::other)?;
        info!(port, ?mode, "listening for ingress traffic");

        let graceful = Arc::new(Mutex::new(Some(GracefulShutdown::new())));
        let server = Arc::new(Server { state: self.state.clone(), port, mode, tls, graceful: graceful.clone() });
        let mut accepting = JoinSet::new();
        accepting.spawn(server.accept(listener, self.workers.clone()));
        Ok(Listening { mode, graceful, accepting })
    }

    /// Closes all listeners and waits up to `limit` for in-flight requests.
    pub(crate) async fn drain(&self, limit: Duration) {
        let ports = std::mem::take(&mut *self.ports.lock());
        let mut ending = JoinSet::new();
        for (_, mut listening) in ports {
            listening.accepting.abort_all();
            if let Some(graceful) = listening.graceful.lock().take() {
                ending.spawn(graceful.shutdown());
            }
        }

        // Requests that take longer are cut off.
        let _ = timeout(limit, async { while ending.join_next().await.is_some() {} }).await;
    }
}

impl Listening {
    /// Stops accepting. Connections close after their current request.
    async fn close(mut self) {
        self.accepting.shutdown().await;
        if let Some(graceful) = self.graceful.lock().take() {
            tokio::spawn(graceful.shutdown());
        }
    }
}

/// Binds an address. `SO_REUSEPORT` lets another data plane process listen too during a takeover. An unspecified IPv6
/// address includes IPv4, if the kernel has IPv6, and otherwise stands for IPv4 alone.
///
/// # Errors
/// Fails if the address is in use or the socket cannot be configured.
pub fn bind_shared(address: SocketAddr, mark: Option<u32>) -> io::Result<TcpListener> {
    let open = |address: SocketAddr| {
        let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_reuse_address(true)?;
        socket.set_reuse_port(true)?;
        socket.set_nonblocking(true)?;
        if let Some(mark) = mark {
            socket.set_mark(mark)?;
        }

        socket.bind(&address.into())?;
        socket.listen(BACKLOG)?;
        TcpListener::from_std(socket.into())
    };

    match open(address) {
        // Any error other than "address in use" may mean that the kernel has no IPv6.
        Err(error) if error.kind() != io::ErrorKind::AddrInUse && address.ip() == Ipv6Addr::UNSPECIFIED => {
            open((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        other => other,
    }
}
