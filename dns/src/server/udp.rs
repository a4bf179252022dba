//! Serves DNS over UDP.

use std::net::SocketAddr;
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

/// Serves a socket until the future is dropped.
pub(super) async fn serve(shared: Arc<Shared>, socket: Arc<UdpSocket>) {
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
