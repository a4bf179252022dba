//! Requests that are asked again because their rule says so. Main function: [`Asking::retrying`]. Spec:
//! <https://gateway-api.sigs.k8s.io/geps/gep-1731/>.
//!
//! A body is kept for that where it is small and its length is told; other requests are asked once.

use std::time::Duration;

use http::{Method, Response};
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Incoming};
use routing::Backend;
use routing::source::Retry;
use tokio::time::sleep;

use super::exchange::{IDEMPOTENT, Sent, refusal};
use super::{Asking, Refusal};
use crate::body::text;

/// Most times that a request is asked again, whatever its rule says: a backend that fails is not helped by more.
const ATTEMPTS_MAX: u64 = 10;

/// Largest body that is kept, in bytes: as much as a head may take.
const KEPT_BYTES: u64 = 64 << 10;

type Answered = Result<Response<Incoming>, Refusal>;

impl Asking<'_> {
    /// The first answer that is not to be asked for again, or the last.
    pub(super) async fn retrying(&self, backend: &Backend, sent: Sent) -> Answered {
        let is_small = sent.body.size_hint().exact().is_some_and(|length| length <= KEPT_BYTES);
        let Some(retry) = self.found.rule.retry.as_ref().filter(|_| is_small) else {
            return self.exchange(backend, sent).await;
        };
        let Sent { head, body, host, trailers, upgrade } = sent;
        let kept = body.collect().await.map_err(|error| refusal(&error))?.to_bytes();
        let mut left = retry.attempts.min(ATTEMPTS_MAX);
        loop {
            let (body, host, upgrade) = (text(kept.clone()), host.clone(), upgrade.clone());
            match self.exchange(backend, Sent { head: head.clone(), body, host, trailers, upgrade }).await {
                answered if left == 0 || !is_retried(retry, &head.method, &answered) => return answered,
                _ => left -= 1,
            }
            sleep(Duration::from_millis(retry.backoff)).await;
        }
    }
}

/// What got no answer may have been carried out: it is asked again where that does no harm, or the rule names the status.
fn is_retried(retry: &Retry, method: &Method, answered: &Answered) -> bool {
    match answered {
        Ok(response) => retry.codes.contains(&response.status().as_u16()),
        Err(Refusal(status, _)) => IDEMPOTENT.contains(method) || retry.codes.contains(&status.as_u16()),
    }
}
