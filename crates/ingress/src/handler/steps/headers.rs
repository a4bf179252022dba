//! The step for a `headers` Middleware.

use http::header::{self, HeaderMap, HeaderValue};
use http::{Method, Response};
use ingress_core::options::Headers;

use super::{Passage, ResponseAction};
use crate::body::{Body, empty};
use crate::handler::{ErrorResponse, cors};
use crate::headers;

impl<'a> Passage<'a> {
    /// Returns the response if the request is a CORS preflight.
    pub(super) fn edit_headers(&mut self, step: &'a Headers) -> Result<Option<Response<Body>>, ErrorResponse> {
        let allowed_origin = self.allowed_origin(step)?;

        let has = |name| self.head.headers().get(name).is_some_and(|value: &HeaderValue| !value.is_empty());
        if let Some(policy) = &step.cors
            && self.head.method() == Method::OPTIONS
            && has(header::ORIGIN)
            && has(header::ACCESS_CONTROL_REQUEST_METHOD)
        {
            let mut response = Response::new(empty());
            *response.headers_mut() = cors::literal_headers(policy, allowed_origin, true);
            return Ok(Some(response));
        }

        headers::replace(self.head.headers_mut(), &step.request.iter().filter_map(headers::parse).collect());
        self.on_response.push(ResponseAction::Headers { step, allowed_origin });
        Ok(None)
    }

    /// Returns the value for `Access-Control-Allow-Origin`, or `None` if the request's origin is not allowed.
    fn allowed_origin(&mut self, step: &Headers) -> Result<Option<HeaderValue>, ErrorResponse> {
        let origin = self.head.headers().get(header::ORIGIN);
        let mut listed = step.cors.iter().flat_map(|policy| &policy.origins);
        if let Some(allowed) = listed.find(|allowed| *allowed == "*" || origin.is_some_and(|origin| origin == *allowed))
        {
            return Ok(allowed.as_bytes().try_into().ok());
        }

        let Some(origin) = origin else { return Ok(None) };
        for pattern in &step.origin_patterns {
            if pattern.find(origin.as_bytes(), &mut self.work)?.is_some() {
                return Ok(Some(origin.clone()));
            }
        }
        Ok(None)
    }
}

pub(super) fn edit_response(
    step: &Headers,
    allowed_origin: Option<HeaderValue>,
    is_secure: bool,
    response: &mut HeaderMap,
) {
    if is_secure && let Some(Ok(policy)) = step.strict_transport.as_ref().map(HeaderValue::try_from) {
        response.insert(header::STRICT_TRANSPORT_SECURITY, policy);
    }
    headers::change(response, &step.response);

    if let Some(policy) = &step.cors {
        response.extend(cors::literal_headers(policy, allowed_origin, false));
    }
    if step.varies {
        response.append(header::VARY, HeaderValue::from_static("Origin"));
    }
}
