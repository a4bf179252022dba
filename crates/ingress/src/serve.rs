//! Accepts and serves client connections.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use connection_budget::http::Meter;
use connection_budget::{Cost, Permit, Source};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use hyper_util::server::graceful::GracefulShutdown;
use ingress_core::{Rule, Table, host};
use parking_lot::Mutex;
use socket2::SockRef;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tokio_rustls::LazyConfigAcceptor;
use tokio_rustls::server::TlsStream;
use tracing::{Instrument, Span, debug, debug_span};

use crate::batched_writes::BatchedWrites;
use crate::buffers::{
    BACKEND_STREAM_WINDOW, BATCH_BYTES, CONNECTION_WINDOW, HEAD_BYTES, HEADERS_MAX, PROFILE, SEND_BUFFER,
    STREAM_WINDOW, STREAMS_MAX, TLS_SEND_BUFFER, TUNNEL, UNSENT_BYTES_MAX,
};
use crate::certificates::{Handshake, Tls};
use crate::client_certificates::Presented;
use crate::forwarded::Origin;
use crate::handler::{Client, handle_request};
use crate::pool::liveness::has_undelivered_data;
use crate::request_stream::RequestStream;
use crate::workers::{Assignment, Workers};
use crate::{State, forwarded, passthrough};

/// Timeout for a TLS handshake.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(15);

/// A new connection is closed after this long without a complete request head.
const FIRST_REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The same between requests. This is Traefik's default, which is longer than nginx's.
const IDLE_TIMEOUT: Duration = Duration::from_secs(180);

/// A client connection, with or without TLS.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send + 'static {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send + 'static> Stream for T {}

/// With this, hyper is compiled once instead of for each kind of stream.
type BoxedStream = Box<dyn Stream>;

/// A listening port's protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Plain,
    Tls,
    /// Determined by the Gateway listener for the connection's original destination.
    Translated,
}

/// The server for one port.
pub(crate) struct Server {
    pub(crate) state: Arc<State>,
    pub(crate) port: u16,
    pub(crate) mode: Mode,
    pub(crate) tls: Tls,
    /// Taken when the port shuts down.
    pub(crate) graceful: Arc<Mutex<Option<GracefulShutdown>>>,
}

/// hyper's connection. Its type is erased, because rustc cannot prove it `Send` inside an `async fn`.
type HttpConnection = Pin<Box<dyn Future<Output = Result<(), crate::body::Error>> + Send>>;

/// The state that the requests of one connection share.
struct Session {
    state: Arc<State>,
    client: Client,
    meter: Arc<Meter>,
    has_had_request: AtomicBool,
}

impl Session {
    /// Returns when to check again whether the connection has been idle for too long, or `None` if it has.
    fn next_idle_check(&self) -> Option<Duration> {
        let client = &self.client;
        let idle_time = client.permit.idle_time().unwrap_or_default();
        let has_had_request = self.has_had_request.load(Relaxed);

        let limit = if has_had_request { IDLE_TIMEOUT } else { FIRST_REQUEST_TIMEOUT };
        if idle_time < limit {
            return Some(limit - idle_time);
        }

        // A response has left hyper while its end still waits in buffers for a paused client.
        (has_had_request && has_undelivered_data(client.local_socket, client.peer_socket)).then_some(limit)
    }
}

impl Client {
    /// Counts the connection towards the client that a trusted proxy currently uses it for. An HTTP/2 connection carries
    /// many clients at once, so it stays the proxy's.
    pub(crate) fn attribute_to(&self, origin: Origin, version: Version) {
        if origin.is_forwarded && version < Version::HTTP_2 {
            self.permit.set_source(Source::of(origin.address));
        }
    }
}

impl Server {
    /// Accepts connections until aborted.
    pub(crate) async fn accept(self: Arc<Self>, listener: TcpListener, workers: Arc<Workers>) {
        loop {
            let (stream, client, permit) = self.state.budget.accept(&listener).await;
            if let Err(error) = self.clone().hand_over(stream, client, permit, &workers) {
                debug!(%error, "failed to pass a connection to its thread");
            }
        }
    }

    /// Moves an accepted connection to a worker thread, and serves it there.
    fn hand_over(
        self: Arc<Self>,
        stream: TcpStream,
        client: SocketAddr,
        permit: Permit,
        workers: &Workers,
    ) -> io::Result<()> {
        let assignment = workers.assign()?;
        let runtime = assignment.runtime();

        // A socket reports its events to the runtime in which it is registered.
        let stream = stream.into_std()?;
        runtime.spawn(async move {
            let stream = match TcpStream::from_std(stream) {
                Ok(stream) => stream,
                Err(error) => return debug!(%error, "failed to register a connection"),
            };
            permit.until_shed(pin!(self.connection(stream, client, permit.clone(), assignment))).await;
        });
        Ok(())
    }

    /// Serves one connection. Later phases are boxed, so that a client that sends nothing costs little.
    async fn connection(&self, mut stream: TcpStream, client: SocketAddr, permit: Permit, assignment: Assignment) {
        // The connection works without these options.
        let _ = stream.set_nodelay(true);
        let _ = SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX);

        let Some(mut client) = self.client(&stream, client, permit, assignment) else { return };
        let table = self.state.table.load_full();
        let has_header = table.settings.proxy_protocol && table.settings.trusts(client.address);
        if table.settings.shared_ports.is_some() && client.gateway.is_none() {
            client.shared_address = Some(client.local_socket.ip().to_canonical());
        }
        drop(table);

        if has_header {
            match timeout(CLIENT_TIMEOUT, forwarded::read_proxy_header(&mut stream)).await {
                Ok(Ok(address)) => client.address = address.unwrap_or(client.address),
                failed => return debug!(?failed, proxy = %client.address, "expected a PROXY protocol header"),
            }
            client.permit.set_source(Source::of(client.address));
        }

        // Wait for the first byte, and give up after a timeout, an error or the end of the stream. Readiness alone
        // could be left over from the PROXY protocol header.
        let limit = if client.secure { CLIENT_TIMEOUT } else { FIRST_REQUEST_TIMEOUT };
        let Ok(Ok(1)) = timeout(limit, stream.peek(&mut [0])).await else { return };

        if !client.secure {
            Box::pin(self.serve(Box::new(stream), client, None)).await;
        } else if client.shared_address.is_some() || self.check_port(&client, Table::has_passthrough) {
            Box::pin(self.pass_or_terminate(stream, client)).await;
        } else {
            Box::pin(self.terminate(stream, client)).await;
        }
    }

    /// Returns `None` if the original destination belongs to no Gateway.
    fn client(&self, stream: &TcpStream, from: SocketAddr, permit: Permit, assignment: Assignment) -> Option<Client> {
        let mut client = Client {
            address: from.ip().to_canonical(),
            local_socket: stream.local_addr().ok()?,
            peer_socket: from,
            gateway: None,
            shared_address: None,
            port: self.port,
            secure: self.mode == Mode::Tls,
            server_name: None,
            certificates: None,
            permit,
            assignment,
            origin_text: OnceLock::new(),
        };

        if self.mode == Mode::Translated {
            let destination = original_destination(stream)?;
            client.gateway = Some(destination.ip().to_canonical());
            client.port = destination.port();
            client.secure = self.state.table.load().at(client.gateway, client.port)?.is_secure(client.port);
        }
        Some(client)
    }

    /// Applies `test` to the table and port that a client connected to.
    fn check_port(&self, client: &Client, test: impl FnOnce(&Table, u16) -> bool) -> bool {
        self.state.table.load().at(client.gateway, client.port).is_some_and(|table| test(table, client.port))
    }

    /// On a port with passthrough routes, the SNI name decides whether TLS is terminated here.
    async fn pass_or_terminate(&self, stream: TcpStream, client: Client) {
        let hello = client.permit.charge(Cost::TLS_HANDSHAKE);
        let Ok(Ok((stream, host))) = timeout(CLIENT_TIMEOUT, passthrough::read_client_hello(stream)).await else {
            return;
        };
        drop(hello);

        let rule = client
            .table_for_server_name(&self.state.table.load(), &host)
            .and_then(|table| table.stream(client.port, &host));
        match rule {
            Some(rule) if rule.terminates_tls => Box::pin(self.pass_decrypted(stream, client, &rule)).await,
            Some(rule) => {
                // The requests are encrypted, so the connection never counts as idle.
                let _tunnel = client.permit.busy(TUNNEL);
                passthrough::pass(&self.state, &rule, stream).await;
            }
            None => Box::pin(self.terminate(stream, client)).await,
        }
    }

    /// Terminates TLS for a TLSRoute, and relays the stream inside.
    async fn pass_decrypted(&self, stream: impl Stream, mut client: Client, rule: &Rule) {
        match timeout(CLIENT_TIMEOUT, Box::pin(self.handshake(stream, &mut client, |_, _| Handshake::Stream))).await {
            Ok(Ok(stream)) => {
                let _tunnel = client.permit.busy(TUNNEL);
                passthrough::pass(&self.state, rule, stream).await;
            }
            Ok(Err(error)) => debug!(%error, "TLS handshake failed"),
            Err(_) => debug!("TLS handshake timed out"),
        }
    }

    /// Terminates TLS. On a passthrough-only port, closes the connection instead.
    async fn terminate(&self, stream: impl Stream, mut client: Client) {
        if !self.check_port(&client, Table::terminates) {
            return;
        }

        let choose = |client: &Client, host: &str| self.http_handshake(client, host);
        match timeout(CLIENT_TIMEOUT, Box::pin(self.handshake(stream, &mut client, choose))).await {
            Ok(Ok(mut stream)) if stream.get_ref().1.alpn_protocol() == Some(b"h2") => {
                stream.get_mut().1.set_buffer_limit(Some(BATCH_BYTES));
                let batched = BatchedWrites::<BoxedStream>::new(stream, client.permit.clone());
                self.serve(Box::new(batched.clone()), client, Some(batched)).await;
            }
            Ok(Ok(stream)) => self.serve(stream, client, None).await,
            Ok(Err(error)) => debug!(%error, "TLS handshake failed"),
            Err(_) => debug!("TLS handshake timed out"),
        }
    }

    fn http_handshake(&self, client: &Client, host: &str) -> Handshake {
        let tables = self.state.table.load();
        match tables.at(client.gateway, client.port) {
            Some(table) if table.wants_client_certificate(client.port, host) => {
                table.required_client_ca(client.port, host).map_or(Handshake::Requesting, Handshake::Requiring)
            }
            _ => Handshake::Anonymous,
        }
    }

    /// Performs the TLS handshake that `choose` returns for the SNI name, and records that name and the certificates in
    /// `client`.
    async fn handshake<S: Stream>(
        &self,
        stream: S,
        client: &mut Client,
        choose: impl FnOnce(&Client, &str) -> Handshake,
    ) -> io::Result<Box<TlsStream<S>>> {
        let buffers = client.permit.charge(Cost::TLS_HANDSHAKE);
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), stream).await?;

        let hello = start.client_hello();
        let name = hello.server_name().map(host::of_authority);
        let groups = hello.named_groups().unwrap_or_default();
        let handshake = choose(client, name.as_deref().unwrap_or_default());
        let config = self.tls.config(client, name.as_deref(), groups, &handshake).map_err(io::Error::other)?;
        let mut stream = start.into_stream(config).await?;
        drop(buffers);

        let (_, session) = stream.get_mut();
        session.set_buffer_limit(Some(TLS_SEND_BUFFER));
        let chain = session.peer_certificates();
        client.permit.charge_until_closed(Cost::tls_session(chain.unwrap_or_default()));

        client.server_name = name.map(Arc::from);
        let wants_certificate = matches!(handshake, Handshake::Requesting | Handshake::Requiring(_));
        client.certificates = wants_certificate.then(|| Presented::new(chain));
        Ok(Box::new(stream))
    }

    /// `batched` is the other handle of `stream`, if its writes are batched.
    async fn serve(&self, stream: BoxedStream, client: Client, batched: Option<BatchedWrites<BoxedStream>>) {
        let (meter, stream) = Meter::new(stream, client.permit.clone(), &PROFILE);
        let session = Arc::new(Session { state: self.state.clone(), client, meter, has_had_request: false.into() });
        let Some(mut connection) = self.start_http(RequestStream::new(stream), session.clone()) else { return };

        let mut connection = poll_fn(|cx| {
            let outcome = connection.as_mut().poll(cx);
            if let Some(batched) = &batched {
                // A full socket wakes this task when it has capacity again.
                let _ = batched.poll_send(cx)?;
            }
            outcome
        });

        // This also limits the wait for a request head, so hyper needs no timer for each request.
        while let Some(remaining) = session.next_idle_check() {
            if let Ok(result) = timeout(remaining, session.meter.drive(Pin::new(&mut connection))).await {
                return result.unwrap_or_else(|error| debug!(%error, "client connection failed"));
            }
        }
    }

    /// Returns `None` if the port is shutting down.
    fn start_http(&self, stream: impl Stream, session: Arc<Session>) -> Option<HttpConnection> {
        let service = service_fn(move |request: Request<Incoming>| {
            session.has_had_request.store(true, Relaxed);
            let mut busy = session.meter.begin(&request);
            let session = session.clone();
            let span = request_span(&session.client, &request);

            // Each `async fn` that took the head by value would add two copies of it to the future.
            let (head, body) = request.into_parts();
            let mut head = Request::from_parts(head, ());

            // Unboxed, the handler's memory would stay allocated while an HTTP/1 connection is idle.
            let handling = Box::pin(async move {
                let response = handle_request(&session.state, &session.client, &mut head, body).await;
                if response.version() == Version::HTTP_2 {
                    busy.add_bytes(BACKEND_STREAM_WINDOW as usize);
                }

                Ok::<_, Infallible>(session.meter.respond(busy, response))
            });
            handling.instrument(span)
        });

        let builder = builder();
        let connection = builder.serve_connection_with_upgrades(TokioIo::new(stream), service);
        let connection = self.graceful.lock().as_ref()?.watch(connection.into_owned());
        Some(Box::pin(connection))
    }
}

/// The fields are evaluated only if debug logging is on. The query is left out, because it can hold credentials.
fn request_span(client: &Client, request: &Request<Incoming>) -> Span {
    debug_span!(
        "ingress_request",
        client = %client.address,
        method = request.method().as_str(),
        host = request.uri().host().or_else(|| request.headers().get(hyper::header::HOST)?.to_str().ok()),
        path = request.uri().path(),
    )
}

/// Returns the destination before DNAT (`SO_ORIGINAL_DST`).
fn original_destination(stream: &TcpStream) -> Option<SocketAddr> {
    let socket = SockRef::from(stream);
    let local = stream.local_addr().ok()?;
    let original =
        if local.ip().to_canonical().is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };

    // A connection without a conntrack entry was not translated.
    original.map_or(Some(local), |original| original.as_socket())
}

fn builder() -> Builder<TokioExecutor> {
    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().header_read_timeout(None).max_buf_size(HEAD_BYTES).max_headers(HEADERS_MAX);

    let mut http2 = builder.http2();
    http2.max_header_list_size(u32::try_from(HEAD_BYTES).unwrap_or(u32::MAX));
    http2.max_concurrent_streams(STREAMS_MAX).max_send_buf_size(SEND_BUFFER);
    http2.initial_stream_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    builder
}
