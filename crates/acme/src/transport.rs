//! Sends the requests of `instant_acme` with this node's HTTP client.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, Limited};
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};

/// Maximum size of a response from the CA, in bytes. The largest is a certificate chain.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// A response that asks the client to try again later. `instant_acme` would discard its status and headers.
#[derive(Debug, thiserror::Error)]
#[error("the CA responded with {status}")]
pub(crate) struct TryLater {
    pub(super) status: StatusCode,
    pub(super) retry_after: Option<Duration>,
    /// `None` if the body is something else, such as a load balancer's error page.
    pub(super) problem: Option<Problem>,
}

/// The adapter. The inner client waits out a short `Retry-After` itself, so that the order continues.
pub(crate) struct AcmeHttpClient(pub(super) http_client::Client);

impl HttpClient for AcmeHttpClient {
    fn request(&self, request: Request<BodyWrapper<Bytes>>) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let http = self.0.clone();

        Box::pin(async move {
            let (head, body) = request.into_parts();
            let Ok(body) = body.collect().await;

            let response = http.send(Request::from_parts(head, body.to_bytes())).await;
            let response = response.map_err(|error| Error::Other(error.into()))?;
            let response = response.map(|body| Limited::new(body, MAX_RESPONSE_BYTES));

            let status = response.status();
            if status != StatusCode::TOO_MANY_REQUESTS && !status.is_server_error() {
                return Ok(BytesResponse::from(response));
            }

            let retry_after = http_client::retry_after(response.headers());
            let body = BytesResponse::from(response).body.into_bytes().await.ok();
            let problem = body.and_then(|body| serde_json::from_slice(&body).ok());
            Err(Error::Other(Box::new(TryLater { status, retry_after, problem })))
        })
    }
}
