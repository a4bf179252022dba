//! Sends one query to one upstream server.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use hickory_proto::op::{Edns, Message, MessageType, Query, ResponseCode};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UdpSocket};
use tokio::time::timeout;

use super::cache::MAX_TTL;

/// When an unanswered query is first sent again.
const FIRST_RESEND: Duration = Duration::from_millis(400);

/// The interval between further attempts.
const RESEND_INTERVAL: Duration = Duration::from_secs(2);

/// Maximum UDP response size in bytes.
const UDP_MAX: u16 = 1232;

/// The TC flag in the third byte of a message.
const TRUNCATED: u8 = 0x02;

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
    // This asks the server to report whether it has validated the response.
    message.metadata.authentic_data = true;
    message.metadata.checking_disabled = request.checking_disabled;
    message.add_query(request.query.clone());
    message.set_edns(edns);

    Box::pin(async move {
        let response = send(server, &message).await?;

        // Some home routers do not know EDNS. See RFC 6891, section 7.
        if response.metadata.response_code == ResponseCode::FormErr && response.edns.is_none() {
            message.edns = None;
            return send(server, &message).await;
        }
        Ok(response)
    })
}

/// Sends a query over UDP, and again over TCP if the response is too large. Caps the TTLs at [`MAX_TTL`].
async fn send(server: SocketAddr, request: &Message) -> io::Result<Message> {
    let packet = request.to_vec().map_err(io::Error::other)?;

    let mut response = match over_udp(server, &packet, request).await? {
        Some(response) => response,
        None => over_tcp(server, &packet, request).await?,
    };

    // As with CoreDNS, a client's own cache then follows a change as quickly as this server's.
    for record in response.answers.iter_mut().chain(&mut response.authorities).chain(&mut response.additionals) {
        record.ttl = record.ttl.min(MAX_TTL);
    }
    Ok(response)
}

/// Repeats a query until the server responds. Returns `None` if the response is too large for UDP.
///
/// Uses a new socket for each query, so that a spoofer must also guess the source port. All attempts share the socket,
/// so that a late response to the first one is still accepted.
async fn over_udp(server: SocketAddr, packet: &[u8], request: &Message) -> io::Result<Option<Message>> {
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

/// Waits for the response to `request`, and skips other packets. Returns `None` if it is too large for UDP.
async fn receive(socket: &UdpSocket, request: &Message) -> io::Result<Option<Message>> {
    // The extra byte reveals a response that exceeds the limit.
    let mut buffer = [0; UDP_MAX as usize + 1];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let packet = &buffer[..length];

        // Some servers ignore the size limit, or cut a response within a record. Neither can be parsed.
        let is_incomplete = length > usize::from(UDP_MAX) || packet.get(2).is_some_and(|flags| flags & TRUNCATED != 0);
        if is_incomplete && packet.starts_with(&request.metadata.id.to_be_bytes()) {
            return Ok(None);
        }

        if let Some(response) = read(packet, request) {
            return Ok(Some(response));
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

#[cfg(test)]
mod tests {
    use hickory_proto::rr::{Name, RData, Record, RecordType};
    use tokio::net::TcpListener;

    use super::*;

    fn respond(query: &[u8]) -> Vec<u8> {
        let mut response = Message::from_vec(query).unwrap();
        response.metadata.message_type = MessageType::Response;
        response.add_answer(Record::from_rdata(Name::root(), 3600, RData::A(Ipv4Addr::LOCALHOST.into())));
        response.to_vec().unwrap()
    }

    fn reject_edns(response: &mut Vec<u8>) {
        let mut message = Message::from_vec(response).unwrap();
        if message.edns.take().is_some() {
            message.metadata.response_code = ResponseCode::FormErr;
        }
        *response = message.to_vec().unwrap();
    }

    fn cut_within_record(response: &mut Vec<u8>) {
        response[2] |= TRUNCATED;
        response.pop();
    }

    fn exceed_limit(response: &mut Vec<u8>) {
        response.truncate(12);
        response.resize(2000, 0xff);
    }

    #[tokio::test]
    async fn tolerates_faulty_servers() {
        for fault in [reject_edns, cut_within_record, exceed_limit] {
            let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let server = tcp.local_addr().unwrap();
            let udp = UdpSocket::bind(server).await.unwrap();

            tokio::spawn(async move {
                let mut query = [0; 512];
                while let Ok((length, client)) = udp.recv_from(&mut query).await {
                    let mut response = respond(&query[..length]);
                    fault(&mut response);
                    udp.send_to(&response, client).await.unwrap();
                }
            });
            tokio::spawn(async move {
                let (mut stream, _) = tcp.accept().await.unwrap();
                let length = stream.read_u16().await.unwrap();
                let mut query = vec![0; length.into()];
                stream.read_exact(&mut query).await.unwrap();

                let response = respond(&query);
                stream.write_u16(response.len().try_into().unwrap()).await.unwrap();
                stream.write_all(&response).await.unwrap();
            });

            let query = Query::query(Name::root(), RecordType::A);
            let request = Request { query, dnssec_ok: false, checking_disabled: false };
            let response = timeout(Duration::from_secs(20), exchange(server, &request)).await.unwrap().unwrap();

            assert_eq!(response.metadata.response_code, ResponseCode::NoError);
            assert_eq!(response.answers[0].ttl, MAX_TTL);
            assert!(response.metadata.authentic_data);
        }
    }
}
