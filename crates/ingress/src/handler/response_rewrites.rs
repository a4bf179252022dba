//! Adapts the URLs and cookies in a backend's response: nginx's `proxy_redirect`, `proxy_cookie_domain` and
//! `proxy_cookie_path`.

use http::header::{self, HeaderMap, HeaderName};
use ingress_core::options::Substitution;

use super::BackendRequest;
use super::phases::Head;

impl BackendRequest<'_> {
    pub(super) fn rewrite_response(&self, headers: &mut HeaderMap) {
        let Some(rewrites) = &self.options.response_rewrites else { return };

        // A substitution can refer only to the scheme and the host, so it needs nothing from the request.
        let head = Head::default();
        let expand = |change: &Substitution| (self.expand(&change.from, &head), self.expand(&change.to, &head));

        if let Some((from, to)) = rewrites.location.as_ref().map(expand) {
            let replace = |url: &str| Some(format!("{to}{}", url.strip_prefix(&from)?));
            edit(headers, &header::LOCATION, replace);
            edit(headers, &header::REFRESH, |refresh| edit_attribute(refresh, "url", replace));
        }

        if let Some((from, to)) = rewrites.cookie_path.as_ref().map(expand) {
            let replace = |path: &str| Some(format!("{to}{}", path.strip_prefix(&from)?));
            edit(headers, &header::SET_COOKIE, |cookie| edit_attribute(cookie, "path", replace));
        }

        if let Some((from, to)) = rewrites.cookie_domain.as_ref().map(expand) {
            let from = from.trim_start_matches('.');
            let replace = |domain: &str| domain.trim_start_matches('.').eq_ignore_ascii_case(from).then(|| to.clone());
            edit(headers, &header::SET_COOKIE, |cookie| edit_attribute(cookie, "domain", replace));
        }
    }
}

fn edit(headers: &mut HeaderMap, name: &HeaderName, replace: impl Fn(&str) -> Option<String>) {
    for (_, value) in headers.iter_mut().filter(|(key, _)| *key == name) {
        if let Some(replaced) =
            value.to_str().ok().and_then(&replace).and_then(|text| text.into_bytes().try_into().ok())
        {
            *value = replaced;
        }
    }
}

/// Replaces an attribute's value in text of the form `first; name=value; ...`.
fn edit_attribute(text: &str, name: &str, replace: impl Fn(&str) -> Option<String>) -> Option<String> {
    let mut attributes = text.split(';').skip(1).filter_map(|attribute| attribute.split_once('='));
    let (written, value) = attributes.find(|(key, _)| key.trim().eq_ignore_ascii_case(name))?;

    Some(text.replacen(&format!(";{written}={value}"), &format!(";{written}={}", replace(value.trim())?), 1))
}
