//! The server in every test pod: `mesh chaos-agent RUN APP NODE`.
//!
//! All pods listen on the same ports and name their application in each response, so a stale endpoint shows up as a
//! response from a wrong pod.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::Ipv4Addr;
use std::process::ExitCode;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

pub(crate) const SUBCOMMAND: &str = "chaos-agent";

/// Serves `/bytes?COUNT`, `/append?ID` and `/ledger`.
pub(crate) const HTTP_PORT: u16 = 8080;

/// Returns every byte that it receives.
pub(crate) const ECHO_PORT: u16 = 8081;

/// Sends one byte every [`FEED_INTERVAL`].
pub(crate) const FEED_PORT: u16 = 8082;
pub(crate) const FEED_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) const APP_HEADER: &str = "chaos-app";
pub(crate) const NODE_HEADER: &str = "chaos-node";
pub(crate) const INSTANCE_HEADER: &str = "chaos-instance";

pub(crate) const VOLUME_PATH: &str = "/data";

/// The IDs of all writes, eight bytes each.
const LEDGER_PATH: &str = "/data/ledger";

/// The size of the largest download, about 100 packets.
pub(crate) const DOWNLOAD_BYTES_MAX: usize = 128 << 10;

/// The limit for each port. Faults leave connections behind whose clients are gone.
const CONNECTIONS_MAX: usize = 10_000;

/// Runs the server if the command line requests it. Returns `None` for any other command line.
pub fn agent_main() -> Option<ExitCode> {
    if std::env::args_os().nth(1)? != SUBCOMMAND {
        return None;
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let Err(error) = runtime.and_then(|runtime| runtime.block_on(serve())) {
        eprintln!("error: {error}");
    }
    Some(ExitCode::FAILURE)
}

async fn serve() -> io::Result<()> {
    let arguments: Vec<_> = std::env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
    let [_, _, _run, app, node] = arguments.as_slice() else {
        return Err(io::Error::other("this command is internal, and is started by `mesh chaos run`"));
    };

    let mut identity = HeaderMap::new();
    identity.insert(APP_HEADER, app.parse().map_err(io::Error::other)?);
    identity.insert(NODE_HEADER, node.parse().map_err(io::Error::other)?);
    identity.insert(INSTANCE_HEADER, rand::random::<u64>().into());

    let http = listen(HTTP_PORT, |stream| serve_http(stream, identity.clone()));
    tokio::try_join!(http, listen(ECHO_PORT, echo), listen(FEED_PORT, feed)).map(drop)
}

async fn listen<F>(port: u16, handle: impl Fn(TcpStream) -> F) -> io::Result<()>
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await?;
    let mut connections = JoinSet::new();

    loop {
        let (stream, _) = listener.accept().await?;
        while connections.try_join_next().is_some() {}

        if connections.len() < CONNECTIONS_MAX {
            // The kernel outlives a killed test node, and must not keep sending for its pods.
            stream.set_zero_linger()?;
            connections.spawn(handle(stream));
        }
    }
}

async fn echo(mut stream: TcpStream) -> io::Result<()> {
    let (mut reader, mut writer) = stream.split();
    tokio::io::copy(&mut reader, &mut writer).await.map(drop)
}

async fn feed(mut stream: TcpStream) -> io::Result<()> {
    loop {
        stream.write_all(b".").await?;
        tokio::time::sleep(FEED_INTERVAL).await;
    }
}

async fn serve_http(stream: TcpStream, identity: HeaderMap) -> io::Result<()> {
    let service = service_fn(move |request: Request<Incoming>| {
        let response = respond(&request).map(|body| {
            let mut response = Response::new(Full::new(Bytes::from(body)));
            *response.headers_mut() = identity.clone();
            response
        });
        std::future::ready(response)
    });
    http1::Builder::new().serve_connection(TokioIo::new(stream), service).await.map_err(io::Error::other)
}

/// Returns the body of the response. It blocks the only thread, which keeps the writes in order.
fn respond(request: &Request<Incoming>) -> io::Result<Vec<u8>> {
    let number: u64 = request.uri().query().and_then(|query| query.parse().ok()).unwrap_or(0);

    match request.uri().path() {
        "/append" => append(number).map(|()| Vec::new()),
        "/ledger" => fs::read(LEDGER_PATH),
        _ => Ok(vec![0; usize::try_from(number).unwrap_or(0).min(DOWNLOAD_BYTES_MAX)]),
    }
}

fn append(id: u64) -> io::Result<()> {
    let mut ledger = File::options().create(true).append(true).open(LEDGER_PATH)?;
    if ledger.metadata()?.len() == 0 {
        // The file is new, and its directory entry must be as durable as the writes.
        File::open(VOLUME_PATH)?.sync_all()?;
    }

    ledger.write_all(&id.to_le_bytes())?;
    ledger.sync_data()
}
