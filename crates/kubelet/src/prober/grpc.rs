//! gRPC probes: one call to `grpc.health.v1.Health/Check`, with hand-encoded messages.
//!
//! See <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>.

use std::time::Duration;

use bytes::Bytes;
use go_compat::duration;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kubelet_core::probe::ProbeResult;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::{OUTPUT_MAX, error_chain, host_port};

/// `SERVING` of `HealthCheckResponse.ServingStatus`.
const SERVING: u64 = 1;

/// Names of the serving states, by number.
const STATES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];

/// The reconnect delay, as in gRPC clients.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// gRPC status codes.
const OK: &str = "0";
const UNIMPLEMENTED: &str = "12";

/// A gRPC frame starts with a compression flag and a 32-bit length.
const FRAME_HEADER_BYTES: usize = 5;
const UNCOMPRESSED: u8 = 0;

/// The protobuf keys of field 1: a string in the request, and a number in the response.
const SERVICE_KEY: u8 = 0x0a;
const STATUS_KEY: u8 = 0x08;

/// Why the call returned no health status.
#[derive(Debug, thiserror::Error)]
enum CallError {
    #[error("{}", error_chain(.0))]
    Protocol(#[from] hyper::Error),
    #[error(transparent)]
    Request(#[from] hyper::http::Error),
    #[error("{0}")]
    Body(Box<dyn std::error::Error + Send + Sync>),
    #[error("status {code}")]
    Status { code: String },
}

/// Runs a probe.
pub(super) async fn probe(host: &str, port: u16, service: &str, limit: Duration) -> ProbeResult {
    let address = host_port(host, port);
    let deadline = Instant::now() + limit;

    let Ok(stream) = timeout_at(deadline, connect(&address)).await else {
        let within = duration::format(limit);
        return ProbeResult::Failure(format!(
            "timeout: failed to connect service {address:?} within {within}: context deadline exceeded"
        ));
    };

    match timeout_at(deadline, check(stream, &address, service)).await {
        Ok(result) => result,
        Err(_) => {
            ProbeResult::Failure(format!("timeout: health rpc did not complete within {}", duration::format(limit)))
        }
    }
}

/// Connects, retrying indefinitely as gRPC clients do.
async fn connect(address: &str) -> TcpStream {
    loop {
        match TcpStream::connect(address).await {
            Ok(stream) => return stream,
            Err(_) => sleep(RECONNECT_DELAY).await,
        }
    }
}

/// Calls the gRPC health service over `stream`. Only the state `SERVING` is a success.
async fn check(stream: TcpStream, address: &str, service: &str) -> ProbeResult {
    let state = match call(stream, address, service).await {
        Ok(body) => serving(&body),
        Err(CallError::Status { code }) if code == UNIMPLEMENTED => {
            return ProbeResult::Failure(format!(
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {address:?}"
            ));
        }
        Err(error) => return ProbeResult::Failure(format!("error: health rpc probe failed: {error}")),
    };
    if state == SERVING {
        return ProbeResult::Success;
    }

    let name = usize::try_from(state).ok().and_then(|index| STATES.get(index)).unwrap_or(&STATES[0]);
    ProbeResult::Failure(format!("service unhealthy (responded with {name:?})"))
}

/// Calls `Check` and returns the response body.
async fn call(stream: TcpStream, address: &str, service: &str) -> Result<Bytes, CallError> {
    let (mut sender, connection) =
        hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
    let connection = tokio::spawn(async move { drop(connection.await) });

    let request = Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, api::version::PROBE_USER_AGENT)
        .body(Full::new(Bytes::from(message(service))))?;
    let (head, body) = sender.send_request(request).await?.into_parts();
    let body = Limited::new(body, OUTPUT_MAX as usize).collect().await.map_err(CallError::Body)?;
    connection.abort();

    // A response without a message has its status in the headers.
    match grpc_status(&head.headers).or_else(|| grpc_status(body.trailers()?)) {
        None | Some(OK) => Ok(body.to_bytes()),
        Some(code) => Err(CallError::Status { code: code.to_owned() }),
    }
}

fn grpc_status(headers: &hyper::HeaderMap) -> Option<&str> {
    headers.get("grpc-status")?.to_str().ok()
}

/// Encodes a `HealthCheckRequest` (field 1 is the service) in an uncompressed, length-prefixed gRPC frame.
fn message(service: &str) -> Vec<u8> {
    let mut request = Vec::new();
    if !service.is_empty() {
        request.push(SERVICE_KEY);
        prost::encoding::encode_varint(service.len() as u64, &mut request);
        request.extend_from_slice(service.as_bytes());
    }

    let mut message = vec![UNCOMPRESSED];
    message.extend_from_slice(&(request.len() as u32).to_be_bytes());
    message.extend(request);
    message
}

/// Decodes field 1 of a `HealthCheckResponse`, which defaults to 0.
fn serving(body: &[u8]) -> u64 {
    match body.get(FRAME_HEADER_BYTES..) {
        Some([STATUS_KEY, state, ..]) => u64::from(*state),
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_and_decodes_health_messages() {
        assert_eq!(message(""), [0, 0, 0, 0, 0]);
        assert_eq!(message("a"), [0, 0, 0, 0, 3, 0x0a, 1, b'a']);
        assert_eq!((serving(&[0, 0, 0, 0, 2, 0x08, 1]), serving(&[0, 0, 0, 0, 0])), (SERVING, 0));
    }
}
