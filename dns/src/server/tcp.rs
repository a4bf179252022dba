//! Serves DNS over TCP (RFC 7766). The queries on a connection are handled sequentially.

use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use connection_budget::{Budget, Cost, Permit, Share};
use hickory_proto::op::ResponseCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::timeout;
use tracing::debug;

use super::Shared;
use super::message::{InvalidQuery, Question, TCP_MAX};
use super::resolve::{self, Resolution};

/// The limits of each listening address.
const SHARE: Share = Share::small("dns", 1024);

/// A query while it is read and resolved.
const QUERY: Cost = Cost::memory(2 * MAX_QUERY_SIZE);

/// A connection is closed if reading a query or writing a response takes longer than this.
const IDLE: Duration = Duration::from_secs(10);

/// Maximum query size in bytes.
const MAX_QUERY_SIZE: usize = 4096;

/// Serves a listener until the future is dropped.
pub(super) async fn serve(shared: Arc<Shared>, listener: TcpListener) {
    let budget = Budget::new(SHARE);
    let mut connections = tokio::task::JoinSet::new();

    loop {
        let (stream, _, permit) = budget.accept(&listener).await;
        // A `JoinSet` keeps each finished task until it is joined.
        while connections.try_join_next().is_some() {}
        shared.metrics.connections.inc();

        let shared = shared.clone();
        connections.spawn(async move {
            let serving = pin!(serve_connection(&shared, stream, &permit));
            if let Some(Err(error)) = permit.until_shed(serving).await {
                debug!(%error, "DNS connection failed");
            }
        });
    }
}

/// Answers queries until the client closes the connection, stays idle or sends a packet that gets no response.
async fn serve_connection(shared: &Shared, mut stream: TcpStream, permit: &Permit) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let _buffers = permit.charge(QUERY);

    while let Some(packet) = timeout(IDLE, read(&mut stream)).await?? {
        let _resolving = permit.busy(Cost::default());
        let Some(answer) = answer(shared, &packet).await else { return Ok(()) };

        let _unsent = permit.charge(Cost::memory(2 * answer.len()));
        let length = u16::try_from(answer.len()).map_err(io::Error::other)?;
        timeout(IDLE, stream.write_all(&[&length.to_be_bytes(), &*answer].concat())).await??;
    }
    Ok(())
}

/// Reads the next query, or returns `None` at the end of the stream.
async fn read(stream: &mut TcpStream) -> io::Result<Option<Vec<u8>>> {
    let length: usize = match stream.read_u16().await {
        Ok(length) => length.into(),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        Err(error) => return Err(error),
    };
    if length > MAX_QUERY_SIZE {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the query exceeds 4096 bytes"));
    }

    let mut packet = vec![0; length];
    stream.read_exact(&mut packet).await?;
    Ok(Some(packet))
}

/// Like [`build_response`], and counts the query and the response.
async fn answer(shared: &Shared, packet: &[u8]) -> Option<Vec<u8>> {
    shared.metrics.requests.inc();
    build_response(shared, packet).await.inspect(|response| shared.metrics.count_response(response))
}

/// Resolves a query and encodes the response. Returns `None` if the packet gets none.
async fn build_response(shared: &Shared, packet: &[u8]) -> Option<Vec<u8>> {
    let question = match Question::read(packet) {
        Ok(question) => question,
        Err(InvalidQuery::Respond(bytes)) => return Some(bytes),
        Err(InvalidQuery::Drop) => {
            shared.metrics.dropped.inc();
            return None;
        }
    };

    let message = match shared.zone.with(|zone| resolve::resolve_locally(zone, &question, None)) {
        Resolution::Done(message) => {
            shared.metrics.local.inc();
            message
        }
        Resolution::Forward(pending) => match shared.forwards.clone().try_acquire_owned() {
            Ok(_permit) => resolve::resolve_upstream(shared, &question, pending).await,
            Err(_) => question.reply(ResponseCode::ServFail),
        },
    };

    Some(question.encode(message, TCP_MAX))
}
