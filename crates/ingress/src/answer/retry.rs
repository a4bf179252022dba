//! Retries requests according to their rule's retry policy. See <https://gateway-api.sigs.k8s.io/geps/gep-1731/>.
//!
//! A body is buffered for retries if it is small and has a known length. Other requests are sent only once.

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

/// Upper bound on a rule's retries. More would not help a failing backend.
const ATTEMPTS_MAX: u64 = 10;

/// Maximum buffered body size in bytes, the same as the header size limit.
const KEPT_BYTES: u64 = 64 << 10;

type Answered = Result<Response<Incoming>, Refusal>;

impl Asking<'_> {
    /// Returns the first response that needs no retry, or the last one.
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

/// A request without a response may have been processed. It is retried only if it is idempotent or the rule lists the
/// status.
fn is_retried(retry: &Retry, method: &Method, answered: &Answered) -> bool {
    match answered {
        Ok(response) => retry.codes.contains(&response.status().as_u16()),
        Err(Refusal(status, _)) => IDEMPOTENT.contains(method) || retry.codes.contains(&status.as_u16()),
    }
}
