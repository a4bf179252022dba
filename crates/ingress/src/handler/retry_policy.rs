//! Retries requests according to their rule's retry policy. See <https://gateway-api.sigs.k8s.io/geps/gep-1731/>.
//!
//! A body is buffered for retries if it is small and has a known length. Other requests are sent only once.

use std::time::Duration;

use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use ingress_core::source::Retry;
use tokio::time::sleep;

use super::exchange::{IDEMPOTENT, OutboundRequest, Transport, to_error_response};
use super::{BackendRequest, ErrorResponse};
use crate::body::{text, with_client_timeout};

/// Upper bound on a rule's retries. More would not help a failing backend.
const ATTEMPTS_MAX: u64 = 10;

/// Maximum buffered body size in bytes, the same as the header size limit.
const MAX_BUFFERED_BODY: u64 = 64 << 10;

type BackendResult = Result<Response<Incoming>, ErrorResponse>;

impl BackendRequest<'_> {
    /// Returns the first response that needs no retry, or the last one.
    pub(super) async fn send_with_retries(
        &self,
        retry: &Retry,
        transport: Transport<'_>,
        request: OutboundRequest,
    ) -> BackendResult {
        let is_small = request.body.size_hint().exact().is_some_and(|length| length <= MAX_BUFFERED_BODY);
        if !is_small {
            return self.exchange(transport, request).await;
        }

        let OutboundRequest { head, body, host, trailers, upgrade, preference, .. } = request;
        let buffered = with_client_timeout(body).collect().await.map_err(|error| to_error_response(&error))?.to_bytes();

        let mut retries_left = retry.attempts.min(ATTEMPTS_MAX);
        loop {
            let request = OutboundRequest {
                head: head.clone(),
                body: text(buffered.clone()),
                host: host.clone(),
                trailers,
                upgrade: upgrade.clone(),
                preference,
                progress: None,
            };
            match self.exchange(transport, request).await {
                result if retries_left == 0 || !is_retried(retry, &head.method, &result) => return result,
                _ => retries_left -= 1,
            }
            sleep(Duration::from_millis(retry.backoff)).await;
        }
    }
}

/// A request without a response may have been processed. It is retried only if it is idempotent or the rule lists the
/// status.
fn is_retried(retry: &Retry, method: &Method, result: &BackendResult) -> bool {
    match result {
        Ok(response) => retry.codes.contains(&response.status().as_u16()),
        Err(ErrorResponse(status, _)) => IDEMPOTENT.contains(method) || retry.codes.contains(&status.as_u16()),
    }
}
