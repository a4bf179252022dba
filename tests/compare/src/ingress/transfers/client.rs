//! The clients of one transfer. They have a thread of their own, so that they can stop reading their sockets.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::try_join_all;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::header::{HOST, STRICT_TRANSPORT_SECURITY, TRANSFER_ENCODING};
use hyper::{Request, Response, StatusCode, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsConnector;

use super::bodies::{self, Body};
use super::scenario::Framing;
use super::transfer::Transfer;
use crate::ingress::case::Protocol;
use crate::ingress::client::NODE;

/// The fact that a client records if it cannot connect, or never finishes.
pub(super) const SETUP_ERROR: &str = "error";

/// Longer than any scenario.
const DEADLINE: Duration = Duration::from_secs(300);

/// The time between the starts of two clients. Starting all at once would distort their pauses, and delay handshakes
/// until a proxy gives up on them.
const STAGGER: Duration = Duration::from_millis(100);

/// curl's HTTP/2 window is as large, so a slow reader fills the socket.
const LARGE_WINDOW: u32 = 32 << 20;

pub(super) fn run(index: usize, transfer: &Transfer) {
    if let Err(error) = try_run(index, transfer) {
        transfer.record(SETUP_ERROR, &format!("{error:#}"));
    }
}

fn try_run(index: usize, transfer: &Transfer) -> Result<()> {
    Builder::new_current_thread().enable_all().build()?.block_on(async {
        let clients = (0..transfer.scenario.clients.unwrap_or(1)).map(|client| async move {
            // awaited: this only spreads the load
            sleep(STAGGER * (index + client) as u32).await;
            exchange(index, transfer).await
        });
        timeout(DEADLINE, try_join_all(clients)).await.context("the transfer hangs")?.map(drop)
    })
}

async fn exchange(index: usize, transfer: &Transfer) -> Result<()> {
    let Ok(response) = connect_and_send(transfer, request(index, transfer)?).await? else {
        transfer.record("status", "none");
        return Ok(());
    };

    transfer.record("status", response.status().as_str());
    if response.status() != StatusCode::OK {
        return Ok(());
    }

    if let Some(value) = response.headers().get(STRICT_TRANSPORT_SECURITY) {
        transfer.record("hsts", value.to_str()?);
    }
    // Either version is a valid response to HTTP/1.0.
    if transfer.protocol != Protocol::Http10 {
        transfer.record("version", &format!("{:?}", response.version()));
    }

    let outcome = bodies::read(transfer.scenario.download, response.into_body(), &transfer.is_download_sent).await;
    transfer.record("download", &outcome);
    Ok(())
}

fn request(index: usize, transfer: &Transfer) -> Result<Request<Body>> {
    let Transfer { scenario, host, protocol, .. } = transfer;
    let default_method = if scenario.upload.is_some() { "POST" } else { "GET" };

    let mut builder = Request::builder().method(scenario.method.as_deref().unwrap_or(default_method));
    builder = match protocol {
        Protocol::Http2 => builder.uri(format!("https://{host}/{index}")),
        Protocol::Http | Protocol::Https => builder.uri(format!("/{index}")).header(HOST, host),
        Protocol::Http10 => builder.uri(format!("/{index}")).header(HOST, host).version(Version::HTTP_10),
    };
    for (name, value) in &scenario.headers {
        builder = builder.header(name, value);
    }

    let mut request = builder.body(Body::default())?;
    let Some(script) = scenario.upload else { return Ok(request) };
    if script.framing == Framing::Chunked && *protocol != Protocol::Http2 {
        request.headers_mut().insert(TRANSFER_ENCODING, "chunked".parse()?);
    }

    *request.body_mut() = bodies::send(script, request.headers_mut(), transfer.is_upload_sent.clone());
    Ok(request)
}

/// The outer error means that there was no connection.
async fn connect_and_send(transfer: &Transfer, request: Request<Body>) -> Result<hyper::Result<Response<Incoming>>> {
    if !transfer.protocol.has_tls() {
        let stream = TcpStream::connect((NODE, transfer.ports.http)).await?;
        return Ok(send_http1(stream, request).await);
    }

    let is_http2 = transfer.protocol == Protocol::Http2;
    let mut config = tls_compat::insecure::builder().with_no_client_auth();
    config.alpn_protocols = vec![if is_http2 { "h2" } else { "http/1.1" }.into()];

    let stream = TcpStream::connect((NODE, transfer.ports.https)).await?;
    let stream = TlsConnector::from(Arc::new(config)).connect(transfer.host.clone().try_into()?, stream).await?;
    if !is_http2 {
        return Ok(send_http1(stream, request).await);
    }

    let mut builder = http2::Builder::new(TokioExecutor::new());
    if transfer.scenario.download.reader.blocks {
        builder.initial_stream_window_size(LARGE_WINDOW).initial_connection_window_size(LARGE_WINDOW);
    }

    let (mut sender, connection) = builder.handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    Ok(sender.send_request(request).await)
}

async fn send_http1(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
    request: Request<Body>,
) -> hyper::Result<Response<Incoming>> {
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    sender.send_request(request).await
}
