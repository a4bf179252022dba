//! Relays client connections from this node's API address to a voter, byte for byte. TLS terminates on the voter.
//!
//! A voter is chosen once it responds to the ClientHello (RFC 8446 §4.1.2). Until then the same bytes can safely be
//! replayed to the next voter. If several nodes relay, a ClientHello may loop; a node that is already waiting on the
//! same one rejects it.

use std::collections::HashSet;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use connection_budget::{Charge, Cost, Permit, Source};
use net_cluster::failover::Failover;
use nix::sys::socket::{setsockopt, sockopt};
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tracing::debug;

/// Timeout for the ClientHello, the same as the API server's.
const CLIENT_HELLO_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout for a voter's response while there is another voter to try.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// An idle connection to a voter is probed after this many seconds, and then at the shorter interval.
const KEEP_ALIVE_IDLE_SECONDS: u32 = 10;
const KEEP_ALIVE_INTERVAL_SECONDS: u32 = 2;

/// The connection fails after this many unanswered probes, which outlast a drop of 8 s. `TCP_USER_TIMEOUT` would also
/// fail an upload that a live voter is not reading.
const KEEP_ALIVE_PROBES: u32 = 8;

/// TLS record type of a handshake message (RFC 8446 §5.1).
const HANDSHAKE: u8 = 22;

/// TLS record type of an alert.
const ALERT: u8 = 21;

/// Size of a TLS record header.
const HEADER: usize = 5;

/// Copy buffer size.
const BUFFER: usize = 16 << 10;

/// The socket to the voter, and a copy buffer for each direction.
pub(super) const RELAYED: Cost = Cost { bytes: 2 * BUFFER, files: 1 };

/// Chooses a voter for each client connection.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// ClientHellos that are waiting for a response.
    pending_hellos: Mutex<HashSet<Vec<u8>>>,
    failover: Failover<SocketAddr>,
}

/// Removes a pending ClientHello on drop.
struct Waiting<'a> {
    relay: &'a Relay,
    hello: &'a [u8],
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.relay.pending_hellos.lock().remove(self.hello);
    }
}

impl Relay {
    /// Finds the first of `voters` that responds. The last one gets `last_timeout`, because it may be restarting.
    ///
    /// # Errors
    /// Fails if the client does not speak TLS or no voter responds.
    pub(super) async fn connect(
        &self,
        client: &mut TcpStream,
        permit: &Permit,
        voters: &[SocketAddr],
        last_timeout: Duration,
    ) -> io::Result<TcpStream> {
        let source = Source::of(client.peer_addr()?.ip());
        let (hello, _copies) = timeout(CLIENT_HELLO_TIMEOUT, read_client_hello(client, permit)).await??;

        if !self.pending_hellos.lock().insert(hello.clone()) {
            return Err(io::Error::other("relay loop detected: no voter responds"));
        }
        let _waiting = Waiting { relay: self, hello: &hello };
        let _connecting = permit.busy(RELAYED);

        for (index, voter) in self.failover.order(voters.to_vec()).into_iter().enumerate() {
            let limit = if index + 1 == voters.len() { last_timeout } else { RESPONSE_TIMEOUT };
            match timeout(limit, send_client_hello(voter, source, &hello)).await {
                Ok(Ok(stream)) => return Ok(stream),
                Ok(Err(error)) => debug!(%voter, %error, "skipping a voter"),
                Err(_) => debug!(%voter, "skipping a voter: no response within {limit:?}"),
            }
            self.failover.on_failure(voter);
        }
        Err(io::Error::other("no voter responds"))
    }
}

/// Reads the client's first TLS record, and charges for the three copies that relaying it takes.
async fn read_client_hello(client: &mut TcpStream, permit: &Permit) -> io::Result<(Vec<u8>, Charge)> {
    let mut record = vec![0; HEADER];
    client.read_exact(&mut record).await?;
    if record[0] != HANDSHAKE {
        return Err(io::Error::new(ErrorKind::InvalidData, "the client does not speak TLS"));
    }

    // The header is the record type, two bytes of version, and two bytes of length.
    let length = usize::from(u16::from_be_bytes([record[3], record[4]]));
    let copies = permit.charge(Cost::memory(3 * length));
    record.resize(HEADER + length, 0);
    client.read_exact(&mut record[HEADER..]).await?;
    Ok((record, copies))
}

/// Names the client to the voter, sends the ClientHello, and returns once a response is available.
async fn send_client_hello(voter: SocketAddr, source: Source, hello: &[u8]) -> io::Result<TcpStream> {
    let mut stream = TcpStream::connect(voter).await?;
    let response = send_and_peek(&mut stream, &[&source.preamble(), hello].concat()).await;
    if response.is_ok_and(|first| first != ALERT) {
        return Ok(stream);
    }

    // The data plane of a voter that is restarting rejects the preamble.
    drop(stream);
    let mut stream = TcpStream::connect(voter).await?;
    send_and_peek(&mut stream, hello).await?;
    Ok(stream)
}

/// Returns the first byte of the response without consuming it.
async fn send_and_peek(stream: &mut TcpStream, bytes: &[u8]) -> io::Result<u8> {
    stream.set_nodelay(true)?;
    stream.write_all(bytes).await?;

    let mut first = [0];
    match stream.peek(&mut first).await? {
        0 => Err(ErrorKind::UnexpectedEof.into()),
        _ => Ok(first[0]),
    }
}

/// Copies bytes in both directions until both sides close or `leave` is cancelled. After cancellation no bytes are
/// buffered here, so another process can continue with the two sockets.
///
/// # Errors
/// Fails if either connection fails.
pub(super) async fn carry(client: &mut TcpStream, voter: &mut TcpStream, leave: &CancellationToken) -> io::Result<()> {
    detect_death(voter)?;

    let (client_read, client_write) = client.split();
    let (voter_read, voter_write) = voter.split();

    tokio::try_join!(copy_one_way(client_read, voter_write, leave), copy_one_way(voter_read, client_write, leave))?;
    Ok(())
}

/// Makes the connection fail if the voter's machine dies. A client that only watches would never notice.
fn detect_death(voter: &TcpStream) -> nix::Result<()> {
    setsockopt(voter, sockopt::TcpKeepIdle, &KEEP_ALIVE_IDLE_SECONDS)?;
    setsockopt(voter, sockopt::TcpKeepInterval, &KEEP_ALIVE_INTERVAL_SECONDS)?;
    setsockopt(voter, sockopt::TcpKeepCount, &KEEP_ALIVE_PROBES)?;
    setsockopt(voter, sockopt::KeepAlive, &true)
}

async fn copy_one_way(from: ReadHalf<'_>, mut to: WriteHalf<'_>, leave: &CancellationToken) -> io::Result<()> {
    loop {
        // Cancellation is checked only here, between a finished write and the next read, so no bytes are lost.
        tokio::select! {
            biased;
            () = leave.cancelled() => return Ok(()),
            ready = from.readable() => ready?,
        }

        // Most connections are idle most of the time, so allocate the buffer only when there is data.
        let mut bytes = Vec::with_capacity(BUFFER);
        match from.try_read_buf(&mut bytes) {
            Ok(0) => return to.shutdown().await,
            Ok(_) => to.write_all(&bytes).await?,
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use connection_budget::{Budget, Share};
    use tokio::net::TcpListener;

    use super::*;

    const HELLO: &[u8] = &[HANDSHAKE, 3, 1, 0, 3, 1, 2, 3];

    async fn connect(relay: &Relay, client: &mut TcpStream, voters: &[SocketAddr]) -> io::Result<TcpStream> {
        let permit = Budget::new(Share::small("test", 8)).admit(Source::default());
        relay.connect(client, &permit, voters, RESPONSE_TIMEOUT).await
    }

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let near = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        (near, listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn skips_unresponsive_voter_without_losing_bytes() {
        let dead = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let live = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let voters = [dead.local_addr().unwrap(), live.local_addr().unwrap()];
        let (mut near, mut far) = pair().await;
        near.write_all(HELLO).await.unwrap();
        let relay = Relay::default();
        let refuse = async move { drop(dead.accept().await.unwrap()) };
        let response = async {
            // As during a restart, this voter rejects the preamble.
            let mut rejected = live.accept().await.unwrap().0;
            assert_eq!(rejected.read_u8().await.unwrap(), Source::PREAMBLE_TAG);
            rejected.write_u8(ALERT).await.unwrap();

            let mut stream = live.accept().await.unwrap().0;
            let mut read = [0; HELLO.len()];
            stream.read_exact(&mut read).await.unwrap();
            assert_eq!(read, HELLO);
            stream.write_all(b"hello").await.unwrap();
            stream
        };
        let (voter, (), mut server) = tokio::join!(connect(&relay, &mut far, &voters), refuse, response);
        let mut voter = voter.unwrap();
        let leave = CancellationToken::new();
        assert!(relay.pending_hellos.lock().is_empty());
        let talk = async {
            let mut read = [0; 5];
            near.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, b"hello");
            near.write_all(b"one").await.unwrap();
            let mut read = [0; 3];
            server.read_exact(&mut read).await.unwrap();
            assert_eq!(&read, b"one");
            leave.cancel();
        };
        tokio::join!(async { carry(&mut far, &mut voter, &leave).await.unwrap() }, talk);
        // Another relay continues with the same sockets.
        near.write_all(b"two").await.unwrap();
        near.shutdown().await.unwrap();
        let rest = async {
            let mut read = Vec::new();
            server.read_to_end(&mut read).await.unwrap();
            assert_eq!(read, b"two");
            drop(server);
        };
        tokio::join!(async { carry(&mut far, &mut voter, &CancellationToken::new()).await.unwrap() }, rest);
    }

    #[tokio::test]
    async fn rejects_loops_and_non_tls_clients() {
        let own = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let relay = Relay::default();
        let voters = [own.local_addr().unwrap()];
        let (mut near, mut far) = pair().await;
        near.write_all(HELLO).await.unwrap();
        let round = async {
            let mut with_preamble = own.accept().await.unwrap().0;
            connect(&relay, &mut with_preamble, &voters).await.unwrap_err();
            drop(with_preamble);

            let mut again = own.accept().await.unwrap().0;
            connect(&relay, &mut again, &voters).await.unwrap_err()
        };
        let (first, second) = tokio::join!(connect(&relay, &mut far, &voters), round);
        assert!(first.is_err() && second.to_string().contains("relay loop"), "{second}");
        near.write_all(b"GET / HTTP/1.1").await.unwrap();
        assert_eq!(connect(&relay, &mut far, &voters).await.unwrap_err().kind(), ErrorKind::InvalidData);
    }
}
