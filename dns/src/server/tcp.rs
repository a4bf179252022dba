//! Serves DNS over TCP (RFC 7766). The queries on a connection are handled sequentially.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hickory_proto::op::ResponseCode;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

use super::Shared;
use super::message::{InvalidQuery, Question, TCP_MAX};
use super::resolve::{self, Resolution};

/// Maximum connections per address. Others wait in the listen backlog.
const CONNECTIONS: usize = 256;

/// A connection is closed if reading a query or writing a response takes longer than this.
const IDLE: Duration = Duration::from_secs(10);

/// Maximum query size in bytes.
const MAX_QUERY_SIZE: usize = 4096;

/// Delay after `accept` fails, for example when out of file descriptors.
const PAUSE: Duration = Duration::from_millis(100);

/// Serves a listener until the future is dropped.
pub(super) async fn serve(shared: Arc<Shared>, listener: TcpListener) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS));
    let mut connections = tokio::task::JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let Ok(permit) = permits.clone().acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, _)) => {
                shared.metrics.connections.inc();
                let shared = shared.clone();
                connections.spawn(async move {
                    if let Err(error) = serve_connection(&shared, stream).await {
                        debug!(%error, "DNS connection failed");
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                debug!(%error, "cannot accept a DNS connection");
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn serve_connection(shared: &Shared, mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    while let Some(packet) = timeout(IDLE, read(&mut stream)).await?? {
        let Some(answer) = answer(shared, &packet).await else { return Ok(()) };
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

async fn answer(shared: &Shared, packet: &[u8]) -> Option<Vec<u8>> {
    shared.metrics.requests.inc();
    build_response(shared, packet).await.inspect(|response| shared.metrics.count_response(response))
}

async fn build_response(shared: &Shared, packet: &[u8]) -> Option<Vec<u8>> {
    let question = match Question::read(packet) {
        Ok(question) => question,
        Err(InvalidQuery::Respond(bytes)) => return Some(bytes),
        Err(InvalidQuery::Drop) => {
            shared.metrics.dropped.inc();
            return None;
        }
    };
    let message = match shared.zone.with(|zone| resolve::resolve_locally(zone, &question)) {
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
