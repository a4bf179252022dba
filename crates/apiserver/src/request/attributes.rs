//! The authorization attributes of a resource request.

use auth::Attributes;

use super::User;
use super::route::{Target, Verb};
use crate::http::query::Query;

/// Returns the authorization attributes of a resource request. `verb` is `None` for an unsupported HTTP method.
pub(crate) fn attributes<'a>(
    user: &'a User,
    verb: Option<Verb>,
    target: &'a Target,
    query: &'a Query,
) -> Attributes<'a> {
    let verb = verb.map_or("", Verb::as_str);
    let kind = &target.kind;
    let selector = |name| query.get(name).unwrap_or_default();

    let attrs = Attributes::resource(user, verb, kind.group(), kind.plural(), &target.namespace, &target.name);
    let subresource = target.sub.map_or("", |sub| sub.name);
    let attrs = Attributes { version: kind.version(), subresource, ..attrs };
    attrs.with_selectors(selector("fieldSelector"), selector("labelSelector"))
}
