//! Restates an Ingress's steps in the unordered fields that data planes of release 0.2.0 read, so that they keep serving
//! it during an upgrade. If those fields cannot express the steps, such a data plane responds with 503.

use super::annotations::Behaviour;
use crate::options::{AddressStrategy, Headers, LimitKey, Limits, Options, PathEdit, Step, Summary, UrlEdit};
use crate::source::{Filter, PathChange, Rewrite, Rule, ToHttps};
use crate::template::Template;

/// Adds the old fields that are equivalent to the steps, or sets `needs_steps` if there are none.
pub(super) fn add(behaviour: &mut Behaviour) {
    if behaviour.options.steps.is_empty() {
        return;
    }

    let mut rule = behaviour.rule.clone();
    let mut options = behaviour.options.clone();
    let is_expressible = are_fields_free(&rule, &options)
        && behaviour.options.steps.iter().all(|step| restate(step, &mut rule, &mut options).is_some());
    if !is_expressible {
        behaviour.options.access.needs_steps = true;
        return;
    }

    options.summary = Some(Summary { redirects: rule.to_https != behaviour.rule.to_https });
    behaviour.rule = rule;
    behaviour.options = options;
}

/// The proxy skips the fields of a summary, so they must hold nothing from other annotations.
fn are_fields_free(rule: &Rule, options: &Options) -> bool {
    rule.clients.is_empty()
        && rule.refused_clients.is_empty()
        && !rule.filters.iter().any(Summary::includes)
        && options.access.basic.is_none()
        && options.access.external.is_none()
        && !options.access.any
        && options.limits == Limits::default()
        && options.request_headers.is_empty()
}

/// Writes one step into the old fields of `rule` and `options`. Returns `None` if release 0.2.0 has no equivalent.
fn restate(step: &Step, rule: &mut Rule, options: &mut Options) -> Option<()> {
    let by_client = AddressStrategy::default();

    match step {
        Step::BasicAuth(basic) if options.access.basic.is_none() => options.access.basic = Some(basic.clone()),
        Step::ForwardAuth(auth) if options.access.external.is_none() => {
            if auth.response_header_pattern.is_some() || !auth.request_headers.is_empty() || auth.keeps_method {
                return None;
            }
            options.access.external = Some(auth.server.clone());
        }
        Step::Allowlist(list) if rule.clients.is_empty() && list.strategy == by_client => {
            rule.clients.clone_from(&list.ranges);
        }
        Step::Limit(key, limits) if limits.rates.is_empty() || *key == LimitKey::Address(by_client) => {
            options.limits.rates.extend(&limits.rates);
            options.limits.status = limits.status;
        }
        Step::Redirect(redirect) if redirect.edit == UrlEdit::Scheme("https".to_owned(), None) => {
            rule.to_https = ToHttps::Always;
        }
        Step::Path(PathEdit::StripPrefix(prefixes))
            if options.strip_prefixes.is_empty() && options.add_prefix.is_empty() =>
        {
            options.strip_prefixes.clone_from(prefixes);
        }
        Step::Path(PathEdit::AddPrefix(prefix)) => options.add_prefix.insert_str(0, prefix),
        Step::Path(PathEdit::Set(path)) => {
            rule.filters.push(Filter::Rewrite(Rewrite { host: None, path: Some(PathChange::Full(path.clone())) }));
        }
        Step::Headers(headers) => restate_headers(headers, rule, options)?,
        Step::BodyLimit(_) | Step::ErrorPage(_) => {}
        _ => return None,
    }
    Some(())
}

fn restate_headers(headers: &Headers, rule: &mut Rule, options: &mut Options) -> Option<()> {
    for (name, value) in &headers.request {
        options.request_headers.push((name.clone(), Template::parse(value).ok()?));
    }

    let mut response = headers.response.clone();
    response.set.extend(headers.strict_transport.clone().map(|value| ("strict-transport-security".to_owned(), value)));
    rule.filters.push(Filter::ResponseHeaders(response));

    if let Some(mut cors) = headers.cors.clone().filter(|cors| !cors.origins.is_empty()) {
        // The filter echoes the origin, so browsers would send credentials from any site.
        cors.credentials &= !cors.origins.iter().any(|origin| origin == "*");
        rule.filters.push(Filter::Cors(cors));
    }
    Some(())
}
