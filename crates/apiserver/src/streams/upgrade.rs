//! Negotiates the upgrade from HTTP to WebSocket or SPDY.

use api::status::Status;
use http::{HeaderMap, HeaderName, HeaderValue, Response, StatusCode, header};

use super::websocket;
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::response::header_value;
use crate::status::ApiError;

/// The header that names the SPDY subprotocol.
const STREAM_PROTOCOL: &str = "x-stream-protocol-version";

/// The negotiated transport.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Transport {
    /// WebSocket with this subprotocol.
    WebSocket(&'static str),
    /// SPDY/3.1 with this subprotocol.
    Spdy(&'static str),
}

/// The subprotocol of a client that names none. It is accepted only if it is in the server's list.
pub(super) const UNNAMED: &str = "";

/// Picks the client's first supported subprotocol and builds the upgrade response.
pub(super) fn negotiate(
    head: &Head,
    over_websocket: &[&'static str],
    over_spdy: &[&'static str],
) -> Result<(Transport, Response<ReplyBody>), ApiError> {
    let upgrade = head.text(header::UPGRADE).unwrap_or_default().to_ascii_lowercase();
    let mut response = Response::new(ReplyBody::from(Vec::new()));
    *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
    let headers = response.headers_mut();
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));

    if upgrade == "websocket" {
        let key = head.text(header::SEC_WEBSOCKET_KEY).ok_or_else(|| ApiError::bad_request("no Sec-WebSocket-Key"))?;
        let protocol = choose(head, header::SEC_WEBSOCKET_PROTOCOL.as_str(), over_websocket)?;
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::SEC_WEBSOCKET_ACCEPT, header_value(&websocket::accept(key)));
        set_subprotocol_header(headers, header::SEC_WEBSOCKET_PROTOCOL, protocol);
        return Ok((Transport::WebSocket(protocol), response));
    }

    if upgrade == "spdy/3.1" {
        let protocol = choose(head, STREAM_PROTOCOL, over_spdy)?;
        headers.insert(header::UPGRADE, HeaderValue::from_static("SPDY/3.1"));
        set_subprotocol_header(headers, HeaderName::from_static(STREAM_PROTOCOL), protocol);
        return Ok((Transport::Spdy(protocol), response));
    }

    Err(ApiError::bad_request("Upgrade request required"))
}

/// Sets the subprotocol header, unless the client named none. A client disconnects if it gets one that it did not
/// offer.
fn set_subprotocol_header(headers: &mut HeaderMap, header: HeaderName, protocol: &'static str) {
    if protocol != UNNAMED {
        headers.insert(header, HeaderValue::from_static(protocol));
    }
}

/// Returns the first subprotocol in the header `name` that the server supports, or fails with 403.
fn choose(head: &Head, name: &str, supported: &[&'static str]) -> Result<&'static str, ApiError> {
    let named = head.headers.get_all(name).iter().filter_map(|value| value.to_str().ok());
    let mut offered: Vec<&str> = named.flat_map(|value| value.split(',')).map(str::trim).collect();
    if offered.is_empty() {
        offered.push(UNNAMED);
    }

    let common = offered.iter().find_map(|protocol| supported.iter().copied().find(|known| known == protocol));
    common.ok_or_else(|| {
        let why = format!(
            "unable to upgrade: unable to negotiate protocol: client supports {offered:?}, server accepts {supported:?}"
        );
        Status::failure(403, "Forbidden", why, None).into()
    })
}
