//! Sends one query to one upstream server.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use hickory_proto::op::{Edns, Message, MessageType, Query};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

/// When an unanswered query is first sent again.
const FIRST_RESEND: Duration = Duration::from_millis(400);

/// The interval between further attempts.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum UDP response size in bytes.
const UDP_MAX: u16 = 1232;

/// A query with the flags that are passed upstream.
#[derive(Clone, Debug)]
pub(super) struct Request {
    pub(super) query: Query,
    pub(super) dnssec_ok: bool,
    pub(super) checking_disabled: bool,
}

/// The type of [`exchange`], which tests replace.
pub(super) type Exchange = fn(SocketAddr, &Request) -> BoxFuture<'_, io::Result<Message>>;

/// Returns the server's response. The caller sets the timeout.
pub(super) fn exchange(server: SocketAddr, request: &Request) -> BoxFuture<'_, io::Result<Message>> {
    let mut edns = Edns::new();
    edns.set_max_payload(UDP_MAX);
    edns.set_dnssec_ok(request.dnssec_ok);

    let mut message = Message::query();
    message.metadata.id = rand::random();
    message.metadata.recursion_desired = true;
    message.metadata.checking_disabled = request.checking_disabled;
    message.add_query(request.query.clone());
    message.set_edns(edns);

    Box::pin(async move {
        let packet = message.to_vec().map_err(io::Error::other)?;
        let response = over_udp(server, &packet, &message).await?;
        if response.metadata.truncation {
            return over_tcp(server, &packet, &message).await;
        }
        Ok(response)
    })
}

/// Uses a new socket for each query, so that a spoofer must also guess the source port. All attempts share the socket,
/// so that a late response to the first one is still accepted.
async fn over_udp(server: SocketAddr, packet: &[u8], request: &Message) -> io::Result<Message> {
    let any: SocketAddr = match server {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let socket = UdpSocket::bind(any).await?;
    socket.connect(server).await?;

    let mut wait = FIRST_RESEND;
    loop {
        socket.send(packet).await?;
        if let Ok(response) = timeout(wait, receive(&socket, request)).await {
            return response;
        }
        wait = RESEND_INTERVAL;
    }
}

async fn receive(socket: &UdpSocket, request: &Message) -> io::Result<Message> {
    let mut buffer = [0; UDP_MAX as usize];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if let Some(response) = read(&buffer[..length], request) {
            return Ok(response);
        }
    }
}

async fn over_tcp(server: SocketAddr, packet: &[u8], request: &Message) -> io::Result<Message> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(packet.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), packet].concat()).await?;
    let length = stream.read_u16().await?;
    let mut buffer = vec![0; length.into()];
    stream.read_exact(&mut buffer).await?;
    read(&buffer, request).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
}

/// Parses a packet if it is the response to `request`.
fn read(packet: &[u8], request: &Message) -> Option<Message> {
    let answer = Message::from_vec(packet).ok()?;
    let fits = answer.metadata.message_type == MessageType::Response
        && answer.metadata.id == request.metadata.id
        && answer.queries == request.queries;
    fits.then_some(answer)
}
