//! Handles protocol upgrades such as WebSocket (RFC 9110, section 7.8).

use http::header::{self, HeaderValue};
use http::{Request, Response, Version};
use hyper::body::Incoming;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::copy_bidirectional;
use tracing::debug;

use super::{Client, ErrorResponse};
use crate::body::{Body, empty};

/// Returns the protocol that the client requests, and its side of the upgraded connection.
pub(super) fn requested(request: &mut Request<Incoming>) -> Option<(HeaderValue, OnUpgrade)> {
    let protocol = request.headers().get(header::UPGRADE).filter(|_| request.version() == Version::HTTP_11)?.clone();
    let mut named = request.headers().get_all(header::CONNECTION).iter().filter_map(|value| value.to_str().ok());
    let has_upgrade_token = named.any(|value| value.split(',').any(|one| one.trim().eq_ignore_ascii_case("upgrade")));
    // The h2c upgrade is deprecated (RFC 9113, section 3.1), so respond with HTTP/1.1.
    (has_upgrade_token && !protocol.as_bytes().eq_ignore_ascii_case(b"h2c"))
        .then(|| (protocol, hyper::upgrade::on(request)))
}

/// Relays bytes in both directions after the upgrade. The client keeps its connection permit meanwhile.
pub(super) fn relay(mut response: Response<Incoming>, side: Option<OnUpgrade>, client: Client) -> Response<Body> {
    let Some(side) = side else {
        return ErrorResponse(http::StatusCode::BAD_GATEWAY, "the backend switched protocols unexpectedly").into();
    };
    let backend = hyper::upgrade::on(&mut response);
    tokio::spawn(async move {
        let ended = match tokio::try_join!(side, backend) {
            Ok((client, backend)) => pass(client, backend).await,
            Err(error) => Err(std::io::Error::other(error)),
        };
        if let Err(error) = ended {
            debug!(%error, client = %client.address, "upgraded connection failed");
        }
    });
    response.map(|_| empty())
}

async fn pass(client: Upgraded, backend: Upgraded) -> std::io::Result<()> {
    copy_bidirectional(&mut TokioIo::new(client), &mut TokioIo::new(backend)).await.map(drop)
}
