//! gRPC probes: one call to `grpc.health.v1.Health/Check`, with hand-encoded messages.
//!
//! See <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{Request, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use kubelet_core::probe::ProbeResult;
use kubelet_core::text::go_duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout_at};

use super::{OUTPUT_MAX, error_chain, host_port};

/// `SERVING` of `HealthCheckResponse.ServingStatus`.
const SERVING: u64 = 1;

/// Names of the serving states, by number.
const STATES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];

/// The reconnect delay, as in gRPC clients.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// `UNIMPLEMENTED` of gRPC's status codes.
const UNIMPLEMENTED: &str = "12";

/// Runs a probe.
pub(super) async fn probe(host: &str, port: u16, service: &str, limit: Duration) -> ProbeResult {
    let (address, end) = (host_port(host, port), Instant::now() + limit);
    let Ok(stream) = timeout_at(end, connect(&address)).await else {
        let within = go_duration(limit);
        return ProbeResult::Failure(format!(
            "timeout: failed to connect service {address:?} within {within}: context deadline exceeded"
        ));
    };
    let late = |_| ProbeResult::Failure(format!("timeout: health rpc did not complete within {}", go_duration(limit)));
    timeout_at(end, check(stream, &address, service)).await.unwrap_or_else(late)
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

async fn check(stream: TcpStream, address: &str, service: &str) -> ProbeResult {
    match call(stream, address, service).await {
        Ok((Some(status), _)) if status == UNIMPLEMENTED => ProbeResult::Failure(format!(
            "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {address:?}"
        )),
        Ok((Some(status), _)) if status != "0" => {
            ProbeResult::Failure(format!("error: health rpc probe failed: status {status}"))
        }
        Ok((_, body)) => match serving(&body) {
            SERVING => ProbeResult::Success,
            other => {
                let state = usize::try_from(other).ok().and_then(|at| STATES.get(at)).unwrap_or(&STATES[0]);
                ProbeResult::Failure(format!("service unhealthy (responded with {state:?})"))
            }
        },
        Err(error) => ProbeResult::Failure(format!("error: health rpc probe failed: {error}")),
    }
}

/// Calls `Check` and returns the gRPC status and the response body.
async fn call(stream: TcpStream, address: &str, service: &str) -> Result<(Option<String>, Bytes), String> {
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream))
        .await
        .map_err(|error| error_chain(&error))?;
    let connection = tokio::spawn(async move { drop(connection.await) });
    let request = Request::post(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "kube-probe/1.36")
        .body(Full::new(Bytes::from(message(service))))
        .map_err(|error| error.to_string())?;
    let response = sender.send_request(request).await.map_err(|error| error_chain(&error))?;
    let status = |headers: &hyper::HeaderMap| {
        headers.get("grpc-status").and_then(|status| status.to_str().ok()).map(str::to_owned)
    };
    let early = status(response.headers());
    let body =
        Limited::new(response.into_body(), OUTPUT_MAX as usize).collect().await.map_err(|error| error.to_string())?;
    let late = body.trailers().and_then(status);
    connection.abort();
    Ok((early.or(late), body.to_bytes()))
}

/// Encodes a `HealthCheckRequest` (field 1 is the service) in an uncompressed, length-prefixed gRPC frame.
fn message(service: &str) -> Vec<u8> {
    let mut request = Vec::new();
    if !service.is_empty() {
        request.push(0x0a);
        let mut length = service.len();
        while length >= 0x80 {
            request.push((length & 0x7f) as u8 | 0x80);
            length >>= 7;
        }
        request.push(length as u8);
        request.extend_from_slice(service.as_bytes());
    }
    let mut message = vec![0];
    message.extend_from_slice(&(request.len() as u32).to_be_bytes());
    message.extend(request);
    message
}

/// Decodes field 1 of a `HealthCheckResponse`, which defaults to 0.
fn serving(body: &[u8]) -> u64 {
    match body.get(5..) {
        Some([0x08, state, ..]) => u64::from(*state),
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
