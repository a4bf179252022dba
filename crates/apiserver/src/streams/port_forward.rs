//! `pods/portforward` over SPDY, SPDY tunneled through a WebSocket, or WebSocket channels.
//!
//! See
//! <https://github.com/kubernetes/enhancements/tree/master/keps/sig-api-machinery/4006-transition-spdy-to-websockets>.

mod channels;

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use http::Response;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinSet;
use tracing::debug;

use super::direct::UpgradedClient;
use super::exec::require_node;
use super::session::Idle;
use super::spdy::{self, Stream};
use super::upgrade::{self, Transport, UNNAMED};
use super::websocket::WebSocket;
use super::{ResourceRequest, container};
use crate::http::body::ReplyBody;
use crate::node_client::kubelet::{self, Kubelets, PodTarget};
use crate::request::head::Head;
use crate::state::ServerState;
use crate::status::ApiError;

/// The subprotocol that tunnels SPDY through WebSocket messages.
const TUNNEL: &str = "SPDY/3.1+portforward.k8s.io";
const OVER_SPDY: &[&str] = &["portforward.k8s.io", UNNAMED];
const OVER_WEBSOCKET: &[&str] = &[TUNNEL, channels::BINARY_PROTOCOL, channels::TEXT_PROTOCOL, UNNAMED];

/// Maximum number of concurrent connections per port forward.
const CONNECTIONS_MAX: usize = 256;

/// Maximum number of streams that wait for their paired stream.
const HALVES_MAX: usize = 256;

/// Buffer size of a tunnel.
const TUNNEL_BYTES: usize = 64 << 10;
const READ_BYTES: usize = 32 << 10;

/// Handles a port forward request.
pub(super) async fn handle(
    shared: &Arc<ServerState>,
    req: ResourceRequest<'_>,
) -> Result<Response<ReplyBody>, ApiError> {
    let pod = container::pod(shared, &req.target).await?;
    let destination = kubelet::of_pod(&pod);
    require_node(&destination)?;

    let (transport, ports, response) = negotiate(req.head)?;
    let permit = Arc::clone(&shared.streams.permits).try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
    let kubelets = shared.streams.kubelets()?;
    let upgrade = req.upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;

    spawn_session(
        UpgradedClient { transport, upgrade, permit, until: Box::pin(req.lifetime.ended()) },
        kubelets,
        destination,
        ports,
    );
    Ok(response)
}

/// Negotiates the transport. Only the WebSocket channel protocols specify their ports up front.
pub(super) fn negotiate(head: &Head) -> Result<(Transport, Vec<u16>, Response<ReplyBody>), ApiError> {
    let (transport, response) = upgrade::negotiate(head, OVER_WEBSOCKET, OVER_SPDY)?;
    let ports = match transport {
        Transport::WebSocket(protocol) if protocol != TUNNEL => channels::ports(&head.query)?,
        _ => Vec::new(),
    };
    Ok((transport, ports, response))
}

/// Spawns the task that forwards ports until the client disconnects.
pub(super) fn spawn_session(
    client: UpgradedClient,
    kubelets: Arc<dyn Kubelets>,
    destination: PodTarget,
    ports: Vec<u16>,
) {
    let UpgradedClient { transport, upgrade, permit, until } = client;
    tokio::spawn(async move {
        let _permit = permit;
        let served = async {
            let io = TokioIo::new(upgrade.await.map_err(io::Error::other)?);
            match transport {
                Transport::Spdy(_) => forward(io, &kubelets, &destination).await,
                Transport::WebSocket(protocol) if protocol != TUNNEL => {
                    channels::serve(io, protocol == channels::TEXT_PROTOCOL, &ports, &kubelets, &destination).await
                }
                Transport::WebSocket(_) => {
                    let (spdy_end, tunnel_end) = tokio::io::duplex(TUNNEL_BYTES);
                    tokio::select! {
                        outcome = tunnel(io, tunnel_end) => outcome,
                        outcome = forward(spdy_end, &kubelets, &destination) => outcome,
                    }
                }
            }
        };

        tokio::select! {
            outcome = served => drop(outcome.inspect_err(|error| debug!(%error, "port forward stream failed"))),
            () = until => {}
        }
    });
}

/// Tunnels a byte stream through WebSocket messages.
async fn tunnel<S: AsyncRead + AsyncWrite + Unpin>(io: S, inner: DuplexStream) -> io::Result<()> {
    let socket = WebSocket::new(io).await;
    let (mut from, mut to) = tokio::io::split(inner);

    let reading = async {
        while let Some(data) = socket.receive().await? {
            to.write_all(&data).await?;
        }
        to.shutdown().await
    };

    let writing = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ_BYTES);
            if from.read_buf(&mut buffer).await? == 0 {
                return socket.close().await;
            }
            socket.send_binary(buffer.split().freeze()).await?;
        }
    };

    tokio::select! { outcome = reading => outcome, outcome = writing => outcome }
}

/// Pairs the error and data streams of each connection, and connects them to the pod.
async fn forward<S: AsyncRead + AsyncWrite>(
    io: S,
    kubelets: &Arc<dyn Kubelets>,
    destination: &PodTarget,
) -> io::Result<()> {
    let (mut streams, connection) = spdy::serve(io);
    let idle = Idle::new();
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));

    let pairing = async {
        let mut halves: HashMap<String, Stream> = HashMap::new();
        let mut connections = JoinSet::new();
        while let Some(stream) = streams.recv().await {
            // Finished tasks stay in the set until they are joined.
            while connections.try_join_next().is_some() {}

            let id = format!("{} {}", stream.header("port"), stream.header("requestid"));
            // The first stream of a pair waits in `halves` for the second. At either limit, the stream is reset.
            let (Some(other), Ok(slot)) = (halves.remove(&id), slots.clone().try_acquire_owned()) else {
                match halves.len() < HALVES_MAX && slots.available_permits() > 0 {
                    true => drop(halves.insert(id, stream)),
                    false => stream.output.reset().await,
                }
                continue;
            };

            let is_error = |stream: &Stream| stream.header("streamtype") == "error";
            let (error, data) = if is_error(&stream) { (stream, other) } else { (other, stream) };
            let kubelets = kubelets.clone();
            let destination = destination.clone();
            let idle = idle.clone();
            connections.spawn(async move {
                let _slot = slot;
                let port = data.header("port").to_owned();
                if let Err(why) = forward_connection(&*kubelets, &destination, &port, data, &idle).await {
                    error.output.data(forward_error(&destination, &port, &why)).await;
                }
                error.output.finish().await;
            });
        }

        std::future::pending::<()>().await;
    };

    tokio::select! {
        outcome = connection => outcome,
        () = pairing => Ok(()),
        () = idle.expired() => Ok(()),
    }
}

/// Returns the error message for a port that could not be forwarded.
fn forward_error(destination: &PodTarget, port: &str, why: &str) -> Bytes {
    let PodTarget { pod, namespace, uid, .. } = destination;
    debug!(%pod, %namespace, %why, "cannot forward port");
    format!("error forwarding port {port} to pod {uid}, uid : {why}").into()
}

/// Forwards one connection's data stream to a port of the pod, and then closes the stream. The error is the reason to
/// send on the error stream.
async fn forward_connection(
    kubelets: &dyn Kubelets,
    destination: &PodTarget,
    port: &str,
    mut data: Stream,
    idle: &Idle,
) -> Result<(), String> {
    let number = port.parse().ok().filter(|port: &u16| *port > 0);
    let joined = match number {
        Some(number) => {
            let output = Sink::Stream(data.output.clone());
            splice(kubelets, destination, number, &mut data.input, &output, idle).await
        }
        None => Err(format!("{port:?} is not a valid port")),
    };
    data.output.finish().await;
    joined
}

/// The destination of the pod's output.
enum Sink {
    Stream(spdy::Output),
    Channel(channels::Channel),
}

impl Sink {
    async fn write(&self, bytes: Bytes) {
        match self {
            Self::Stream(output) => output.data(bytes).await,
            Self::Channel(channel) => channel.write(bytes).await,
        }
    }
}

/// Connects to a port and copies data in both directions until the pod closes its side.
async fn splice(
    kubelets: &dyn Kubelets,
    destination: &PodTarget,
    port: u16,
    input: &mut mpsc::Receiver<Bytes>,
    output: &Sink,
    idle: &Idle,
) -> Result<(), String> {
    let opened = kubelets.port_forward(destination, port).await.map_err(|error| error.to_string())?;
    let (mut from, mut to) = tokio::io::split(opened);

    let sending = async {
        while let Some(bytes) = input.recv().await {
            idle.touch();
            to.write_all(&bytes).await?;
            to.flush().await?;
        }
        to.shutdown().await
    };

    let receiving = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(READ_BYTES);
            if from.read_buf(&mut buffer).await? == 0 {
                return Ok::<_, io::Error>(());
            }
            idle.touch();
            output.write(buffer.split().freeze()).await;
        }
    };

    tokio::pin!(sending);
    tokio::pin!(receiving);
    let outcome = tokio::select! {
        // The client has finished sending, but the pod may still respond.
        sent = &mut sending => match sent {
            Ok(()) => receiving.await,
            Err(error) => Err(error),
        },
        received = &mut receiving => received,
    };
    outcome.map_err(|error| error.to_string())
}
