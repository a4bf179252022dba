//! Fills in nginx variables from a request.

use http::{HeaderMap, HeaderName, HeaderValue, Request};
use ingress_core::path::{decoded, encode, escape};
use ingress_core::template::{Template, Variable};

use super::BackendRequest;
use crate::headers;

impl BackendRequest<'_> {
    pub(super) fn expand<B>(&self, template: &Template, request: &Request<B>) -> String {
        let uri = request.uri();
        let target = uri.path_and_query().map_or("/", |target| target.as_str());
        let query = uri.query().unwrap_or_default();
        let text = |value: &HeaderValue| String::from_utf8_lossy(value.as_bytes()).into_owned();

        template.expand(|variable| match variable {
            Variable::Host => self.host.to_owned(),
            Variable::Authority => text(&self.authority),
            Variable::Scheme => self.origin.scheme().to_owned(),
            Variable::Method => request.method().to_string(),
            Variable::RequestUri => target.to_owned(),
            Variable::EscapedRequestUri => escape(target),
            Variable::Path => encode(&decoded(uri.path())),
            Variable::Query => query.to_owned(),
            Variable::Address => self.origin.address.to_string(),
            Variable::Header(name) => request.headers().get(name.replace('_', "-")).map(text).unwrap_or_default(),
            Variable::Cookie(name) => headers::cookie(request.headers(), name).unwrap_or_default().to_owned(),
            Variable::Parameter(name) => query
                .split('&')
                .find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
                .unwrap_or_default()
                .to_owned(),
        })
    }

    /// Returns headers for [`headers::replace`].
    pub(super) fn expand_headers<B>(&self, templates: &[(String, Template)], request: &Request<B>) -> HeaderMap {
        let header = |(name, value): &(String, Template)| {
            let value =
                HeaderValue::try_from(self.expand(value, request).as_bytes()).unwrap_or(HeaderValue::from_static(""));
            Some((name.parse::<HeaderName>().ok()?, value))
        };
        templates.iter().filter_map(header).collect()
    }
}
