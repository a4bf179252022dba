//! The step for an `errors` Middleware.

use http::{Method, Response, StatusCode};
use ingress_core::options::ErrorPage;
use ingress_core::path::escape;

use crate::body::{self, Body};
use crate::handler::BackendRequest;
use crate::handler::exchange::{OutboundRequest, Transport};
use crate::handler::phases::Head;
use crate::handler::timeouts::TRAEFIK_TIMEOUT;
use crate::headers;

impl BackendRequest<'_> {
    /// Returns the page that replaces a response, or `None` if its status has none or the page is unavailable.
    pub(super) async fn error_page(&self, step: &ErrorPage, head: Head, original: u16) -> Option<Response<Body>> {
        if !step.statuses.iter().any(|range| range.contains(&original)) {
            return None;
        }

        let rewrite = step.rewrites.iter().find(|(range, _)| range.contains(&original));
        let status = StatusCode::from_u16(rewrite.map_or(original, |(_, status)| *status)).ok();
        let status = status.filter(|status| !status.is_informational())?;

        let target = step
            .target
            .replace("{status}", status.as_str())
            .replace("{originalStatus}", &original.to_string())
            .replace("{url}", &escape(&self.url(&head)));
        let request_headers = match &step.request_headers {
            Some(names) => headers::select_for_subrequest(head.headers(), names),
            None => head.into_parts().0.headers,
        };
        let outbound =
            OutboundRequest::without_body(Method::GET, target.parse().ok()?, self.authority.clone(), request_headers);

        let mut page = self.exchange(Transport::new(&step.backend, TRAEFIK_TIMEOUT), outbound).await.ok()?;
        *page.status_mut() = status;
        page.extensions_mut().clear();
        headers::strip(page.headers_mut());
        Some(page.map(|page| body::with_read_timeout(body::relayed(page), TRAEFIK_TIMEOUT)))
    }
}
