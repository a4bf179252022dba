//! Serves DNS over UDP.

use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use tokio::net::UdpSocket;
use tracing::debug;

use super::Shared;
use super::message::{InvalidQuery, Question};
use super::resolve::{self, Resolution};

/// Receive buffer size, larger than any query.
const PACKET_MAX: usize = 4096;

/// Delay after a socket error, so that a persistent one does not spin.
const PAUSE: Duration = Duration::from_millis(10);

/// Answers the queries that are still queued on a socket when serving ends.
///
/// During an upgrade, two servers share the address. A query that the kernel gave to the old one would be lost when its
/// socket closes, and most clients wait 5 s before they repeat it.
struct Drain(Arc<Shared>, Arc<UdpSocket>);

impl Drain {
    fn run(&self) -> io::Result<()> {
        // The runtime may not have noticed yet that the socket is readable.
        let socket = std::net::UdpSocket::from(self.1.as_fd().try_clone_to_owned()?);
        // A connected socket receives nothing more from clients, so the other server gets all new queries.
        socket.connect(socket.local_addr()?)?;
        let mut buffer = vec![0; PACKET_MAX];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let Ok(question) = Question::read(&buffer[..length]) else { continue };
            let message = match self.0.zone.with(|zone| resolve::resolve_locally(zone, &question)) {
                Resolution::Done(message) => message,
                // This makes the client repeat its query at once.
                Resolution::Forward(_) => question.reply(ResponseCode::ServFail),
            };
            socket.send_to(&question.encode(message, question.udp_limit()), client)?;
        }
        Ok(())
    }
}

impl Drop for Drain {
    fn drop(&mut self) {
        if let Err(error) = self.run() {
            debug!(%error, "cannot answer the last DNS queries");
        }
    }
}

/// Serves a socket until the future is dropped.
pub(super) async fn serve(shared: Arc<Shared>, socket: Arc<UdpSocket>) {
    let _drain = Drain(shared.clone(), socket.clone());
    let mut buffer = vec![0; PACKET_MAX];
    loop {
        match socket.recv_from(&mut buffer).await {
            Ok((length, client)) => handle(&shared, &socket, &buffer[..length], client),
            Err(error) => {
                debug!(%error, "cannot receive a DNS packet");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

fn handle(shared: &Arc<Shared>, socket: &Arc<UdpSocket>, packet: &[u8], client: SocketAddr) {
    shared.metrics.requests.inc();
    let question = match Question::read(packet) {
        Ok(question) => question,
        Err(InvalidQuery::Respond(bytes)) => return send(shared, socket, &bytes, client),
        Err(InvalidQuery::Drop) => {
            shared.metrics.dropped.inc();
            return;
        }
    };
    let limit = question.udp_limit();
    match shared.zone.with(|zone| resolve::resolve_locally(zone, &question)) {
        Resolution::Done(message) => {
            shared.metrics.local.inc();
            send(shared, socket, &question.encode(message, limit), client);
        }
        Resolution::Forward(pending) => {
            let Ok(permit) = shared.forwards.clone().try_acquire_owned() else {
                shared.metrics.dropped.inc();
                let full = question.reply(ResponseCode::ServFail);
                return send(shared, socket, &question.encode(full, limit), client);
            };
            // Hold the socket weakly, so that a stopped server releases its address immediately.
            let (shared, socket) = (shared.clone(), Arc::downgrade(socket));
            tokio::spawn(async move {
                let message = resolve::resolve_upstream(&shared, &question, pending).await;
                if let Some(socket) = socket.upgrade() {
                    send(&shared, &socket, &question.encode(message, limit), client);
                }
                drop(permit);
            });
        }
    }
}

/// Drops the response if the send buffer is full, like any lost packet.
fn send(shared: &Shared, socket: &UdpSocket, bytes: &[u8], client: SocketAddr) {
    shared.metrics.count_response(bytes);
    if socket.try_send_to(bytes, client).is_err() {
        shared.metrics.dropped.inc();
    }
}
