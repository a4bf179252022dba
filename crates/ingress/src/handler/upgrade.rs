//! Handles protocol upgrades such as WebSocket (RFC 9110, section 7.8).

use std::io;
use std::pin::pin;
use std::time::Duration;

use http::header::{self, HeaderValue};
use http::{Request, Response, StatusCode, Version};
use hyper::body::Incoming;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tracing::debug;

use super::{Client, ErrorResponse};
use crate::body::{Body, empty};
use crate::{headers, tunnel};

/// Protocols that carry further HTTP requests, which would reach the backend without routing or access checks.
const TUNNELS: [&str; 4] = ["h2c", "h2", "http", "tls"];

/// A client's request for an upgrade.
pub(super) struct Upgrade {
    pub(super) protocol: HeaderValue,
    connection: OnUpgrade,
}

/// Returns `None` if the request is to be forwarded as an ordinary one.
pub(super) fn requested(request: &mut Request<()>) -> Option<Upgrade> {
    if request.version() != Version::HTTP_11 {
        return None;
    }

    let protocol = request.headers().get(header::UPGRADE)?.clone();
    let is_requested =
        headers::list(request.headers(), "connection").any(|token| token.eq_ignore_ascii_case("upgrade"));

    let mut words = protocol.to_str().ok()?.split(|character: char| !character.is_ascii_alphanumeric());
    let is_tunnel = words.any(|word| TUNNELS.iter().any(|tunnel| word.eq_ignore_ascii_case(tunnel)));

    (is_requested && !is_tunnel).then(|| Upgrade { protocol, connection: hyper::upgrade::on(request) })
}

/// Relays bytes in both directions after the upgrade. The client keeps its connection permit meanwhile.
pub(super) fn relay(
    mut response: Response<Incoming>,
    upgrade: Option<Upgrade>,
    client: &Client,
    idle_timeout: Option<Duration>,
) -> Response<Body> {
    // A backend that only passes on another server's status still speaks HTTP, and names no protocol.
    let upgrade = match upgrade {
        Some(upgrade) if response.headers().contains_key(header::UPGRADE) => upgrade,
        _ => return ErrorResponse(StatusCode::BAD_GATEWAY, "the backend switched protocols unexpectedly").into(),
    };

    let backend = hyper::upgrade::on(&mut response);
    let permit = client.permit.clone();
    let address = client.address;
    let assignment = client.assignment.clone();

    tokio::spawn(async move {
        let _assignment = assignment;
        let relayed = pin!(pass(upgrade.connection, backend, idle_timeout));
        if let Err(error) = permit.until_shed(relayed).await.unwrap_or(Ok(())) {
            debug!(%error, client = %address, "upgraded connection failed");
        }
    });
    response.map(|_| empty())
}

async fn pass(client: OnUpgrade, backend: OnUpgrade, idle_timeout: Option<Duration>) -> io::Result<()> {
    let (client, backend) = tokio::try_join!(client, backend).map_err(io::Error::other)?;
    tunnel::relay(&mut TokioIo::new(client), &mut TokioIo::new(backend), idle_timeout).await
}
