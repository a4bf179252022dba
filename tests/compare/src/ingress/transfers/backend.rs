//! The backend of all transfers. A request's path is the index of its transfer.

use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::{Context, Result};
use hyper::body::Incoming;
use hyper::header::CONTENT_LENGTH;
use hyper::service::service_fn;
use hyper::{Request, Response, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use serde_json::json;
use tokio::net::{TcpSocket, TcpStream};
use tokio::runtime::Runtime;

use super::bodies::{self, Body};
use super::scenario::{End, Framing};
use super::transfer::Transfer;
use crate::ingress::case::Backend;
use crate::ingress::fixtures::{MARKER_SET, create_service};
use crate::server::Server;

const PORT: u16 = 9200;
const BACKLOG: u32 = 4096;

pub(super) const HTTP1: Backend = Backend { service: MARKER_SET + 1, port: PORT };
pub(super) const GRPC: Backend = Backend { service: MARKER_SET + 2, port: PORT };

/// The streams that one HTTP/2 connection may have. Go's client assumes this many until it has read the settings.
const STREAMS_MAX: u32 = 100;

pub(super) fn create_services() -> Result<()> {
    let mut api = Server::on_node()?;
    let h2c = json!({ "traefik.ingress.kubernetes.io/service.serversscheme": "h2c" });

    create_service(&mut api, HTTP1.service, PORT..PORT + 1, &json!({}))?;
    create_service(&mut api, GRPC.service, PORT..PORT + 1, &h2c)
}

/// Serves until the runtime is dropped.
pub(super) fn start(transfers: Vec<Arc<Transfer>>) -> Result<Runtime> {
    let runtime = Runtime::new()?;
    let socket = TcpSocket::new_v4()?;
    socket.bind((Ipv4Addr::UNSPECIFIED, PORT).into())?;
    let listener = runtime.block_on(async { socket.listen(BACKLOG) })?;

    let transfers: Arc<[Arc<Transfer>]> = transfers.into();
    runtime.spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(serve(stream, transfers.clone()));
        }
    });
    Ok(runtime)
}

async fn serve(stream: TcpStream, transfers: Arc<[Arc<Transfer>]>) {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder.http2().max_concurrent_streams(STREAMS_MAX);

    // Some scenarios break the connection.
    let service = service_fn(move |request| respond(request, transfers.clone()));
    let _ = builder.serve_connection(TokioIo::new(stream), service).await;
}

async fn respond(request: Request<Incoming>, transfers: Arc<[Arc<Transfer>]>) -> Result<Response<Body>> {
    let index: usize = request.uri().path().trim_start_matches('/').parse()?;
    let transfer = transfers.get(index).context("unknown transfer")?;
    let scenario = &transfer.scenario;
    transfer.all_clients.wait().await;

    // hyper drops this future if the connection closes, which must not hide how the upload ended.
    let upload = tokio::spawn(read_upload(request, transfer.clone()));
    if !scenario.duplex {
        upload.await??;
    }

    let (mut head, ()) = Response::new(()).into_parts();
    if scenario.download.framing == Framing::Close {
        head.version = Version::HTTP_10;
    }

    let body = bodies::send(scenario.download, &mut head.headers, transfer.is_download_sent.clone());
    Ok(Response::from_parts(head, body))
}

async fn read_upload(request: Request<Incoming>, transfer: Arc<Transfer>) -> Result<()> {
    let Some(script) = transfer.scenario.upload else { return Ok(()) };
    let has_length = request.headers().contains_key(CONTENT_LENGTH);
    transfer.record("upload length", if has_length { "known" } else { "unknown" });

    let outcome = bodies::read(script, request.into_body(), &transfer.is_upload_sent).await;
    if script.end != End::Never {
        transfer.record("upload", &outcome);
    }

    anyhow::ensure!(outcome != "cut", "the upload was cut");
    Ok(())
}
