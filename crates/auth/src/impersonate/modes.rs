//! The impersonation modes, from the most constrained to the legacy mode.
//!
//! A constrained mode requires two permissions: `impersonate-on:<mode>:<verb>` on the request, and `impersonate:<mode>`
//! on the impersonated user. The legacy mode requires `impersonate` on each attribute of the user, and covers every
//! request. See <https://github.com/kubernetes/enhancements/tree/master/keps/sig-auth/5284-constrained-impersonation>.

use api::names;

use super::ImpersonationError;
use crate::user::{self, ANONYMOUS, AUTHENTICATED, MASTERS, NODE_PREFIX, NODES, SERVICE_ACCOUNTS, UNAUTHENTICATED};
use crate::{Attributes, Authorizer, User};

/// The API group of UIDs and extras. In the constrained modes, it is the group of everything impersonated.
const AUTHENTICATION: &str = "authentication.k8s.io";

/// With at least this many groups or extras, a single wildcard check is tried first.
const WILDCARD_THRESHOLD: usize = 4;

/// The extra in a ServiceAccount token that names its pod's node.
const NODE_NAME: &str = "authentication.kubernetes.io/node-name";

type Verdict = Result<(), ImpersonationError>;

/// A constrained mode.
struct Mode {
    name: &'static str,
    /// Whether the mode applies, given the requested user and the requester.
    applies: fn(&User, &User) -> bool,
}

const CONSTRAINED: [Mode; 4] = [
    Mode {
        name: ASSOCIATED_NODE,
        applies: |requested, requester| has_only_name(requested) && runs_on(requester, node(&requested.name)),
    },
    Mode {
        name: "arbitrary-node",
        applies: |requested, _| has_only_name(requested) && node(&requested.name).is_some(),
    },
    Mode {
        name: "serviceaccount",
        applies: |requested, _| has_only_name(requested) && account(&requested.name).is_some(),
    },
    Mode {
        name: "user-info",
        applies: |requested, _| node(&requested.name).is_none() && account(&requested.name).is_none(),
    },
];

const ASSOCIATED_NODE: &str = "associated-node";

/// Returns the user to run `request` as.
///
/// # Errors
/// The permission that the most constrained applicable mode lacks.
pub(super) fn decide(
    requested: &User,
    request: &Attributes<'_>,
    authorizer: &dyn Authorizer,
) -> Result<User, ImpersonationError> {
    let mut first_denial = None;
    for mode in CONSTRAINED.iter().filter(|mode| (mode.applies)(requested, request.user)) {
        let verb = format!("impersonate-on:{}:{}", mode.name, request.verb);
        let on_request = require(authorizer, &Attributes { verb: &verb, ..*request });
        let mode_check = ModeCheck {
            requester: request.user,
            authorizer,
            mode: Some(mode),
            verb: format!("impersonate:{}", mode.name),
        };
        match on_request.and_then(|()| mode_check.decide(requested)) {
            Ok(user) => return Ok(user),
            Err(error) => _ = first_denial.get_or_insert(error),
        }
    }

    // Every constrained mode that applies was denied, so only the legacy permission is left.
    let mode_check = ModeCheck { requester: request.user, authorizer, mode: None, verb: "impersonate".to_owned() };
    mode_check.decide(requested).map_err(|denial| first_denial.unwrap_or(denial))
}

fn require(authorizer: &dyn Authorizer, attrs: &Attributes<'_>) -> Verdict {
    let result = authorizer.authorize(attrs);
    if result.is_allowed() { Ok(()) } else { Err(forbidden(attrs, result.message(attrs))) }
}

fn forbidden(attrs: &Attributes<'_>, message: String) -> ImpersonationError {
    ImpersonationError::Forbidden {
        group: attrs.group.to_owned(),
        resource: attrs.resource.to_owned(),
        name: attrs.name.to_owned(),
        message,
    }
}

/// The permission checks of one mode for one requester.
struct ModeCheck<'a> {
    requester: &'a User,
    authorizer: &'a dyn Authorizer,
    /// `None` for the legacy mode.
    mode: Option<&'static Mode>,
    verb: String,
}

impl ModeCheck<'_> {
    /// Checks that the requester may impersonate each attribute of `requested`, and returns the user to act as.
    fn decide(&self, requested: &User) -> Result<User, ImpersonationError> {
        let groups = self.authorize_name(requested)?;
        if !requested.uid.is_empty() {
            self.require_on(AUTHENTICATION, "uids", "", &requested.uid)?;
        }
        self.authorize_groups(&requested.groups)?;
        self.authorize_extra(requested)?;

        Ok(with_implied_group(User { groups, ..requested.clone() }))
    }

    fn attributes<'a>(&'a self, group: &'a str, resource: &'a str, name: &'a str) -> Attributes<'a> {
        Attributes::resource(self.requester, &self.verb, group, resource, "", name)
    }

    fn require_on(&self, group: &str, resource: &str, subresource: &str, name: &str) -> Verdict {
        require(self.authorizer, &Attributes { subresource, ..self.attributes(group, resource, name) })
    }

    /// Returns the API group of users and groups in this mode.
    fn group(&self) -> &'static str {
        if self.mode.is_some() { AUTHENTICATION } else { "" }
    }

    /// Authorizes the user name, and returns the groups that go with it.
    fn authorize_name(&self, requested: &User) -> Result<Vec<String>, ImpersonationError> {
        if let (Some(mode), Some(node)) = (self.mode, node(&requested.name)) {
            // Permission to impersonate the associated node does not depend on the node's name.
            let name = if mode.name == ASSOCIATED_NODE { "*" } else { node };
            self.require_on(AUTHENTICATION, "nodes", "", name)?;
            return Ok(vec![NODES.to_owned()]);
        }

        let Some((namespace, name)) = account(&requested.name) else {
            self.require_on(self.group(), "users", "", &requested.name)?;
            return Ok(requested.groups.clone());
        };
        require(self.authorizer, &Attributes { namespace, ..self.attributes(self.group(), "serviceaccounts", name) })?;
        Ok(match requested.groups.is_empty() {
            true => vec![SERVICE_ACCOUNTS.to_owned(), format!("{SERVICE_ACCOUNTS}:{namespace}")],
            false => requested.groups.clone(),
        })
    }

    /// Authorizes each group. Constrained modes also reject `system:masters` and the empty group.
    fn authorize_groups(&self, groups: &[String]) -> Verdict {
        if self.mode.is_some() {
            let deny = |name, why: &str| {
                let attrs = self.attributes(AUTHENTICATION, "groups", name);
                Err(forbidden(&attrs, format!("{}: {why}", attrs.forbidden())))
            };
            if groups.iter().any(String::is_empty) {
                return deny("", "impersonating the empty string group is not allowed");
            }
            if groups.iter().any(|group| group == MASTERS) {
                return deny(MASTERS, "impersonating the system:masters group is not allowed");
            }

            if groups.len() >= WILDCARD_THRESHOLD && self.require_on(AUTHENTICATION, "groups", "", "*").is_ok() {
                return Ok(());
            }
        }

        groups.iter().try_for_each(|group| self.require_on(self.group(), "groups", "", group))
    }

    fn authorize_extra(&self, requested: &User) -> Verdict {
        let mut extras = requested.extra.iter().flat_map(|(key, values)| values.iter().map(move |value| (key, value)));
        if self.mode.is_some() {
            if let Some(why) = extras.clone().find_map(|(key, value)| invalid_extra(key, value)) {
                let attrs = self.attributes(AUTHENTICATION, "userextras", "");
                return Err(forbidden(&attrs, format!("{}: {why}", attrs.forbidden())));
            }

            if extras.clone().count() >= WILDCARD_THRESHOLD
                && self.require_on(AUTHENTICATION, "userextras", "*", "*").is_ok()
            {
                return Ok(());
            }
        }

        extras.try_for_each(|(key, value)| self.require_on(AUTHENTICATION, "userextras", key, value))
    }
}

/// Adds the authenticated or unauthenticated group.
fn with_implied_group(mut user: User) -> User {
    let group = if user.name == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
    if !user.is_in(group) && !user.is_in(UNAUTHENTICATED) {
        user.groups.push(group.to_owned());
    }
    user
}

/// Returns the reason that constrained modes reject this extra, if any.
fn invalid_extra(key: &str, value: &str) -> Option<String> {
    let invalid = |part: &str, why: &str| {
        format!(
            "impersonating an invalid key in extra is not allowed: extra.key: Invalid value: {}: {why}",
            api::gotext::quote(part)
        )
    };

    if key.is_empty() {
        return Some("impersonating the empty string key in extra is not allowed".to_owned());
    }

    let Some((domain, path)) = key.split_once('/').filter(|(domain, path)| !domain.is_empty() && !path.is_empty())
    else {
        return Some(invalid(key, r#"must be a domain-prefixed path (such as "acme.io/foo")"#));
    };
    if let Some(why) = names::dns1123_subdomain(domain).first() {
        return Some(invalid(domain, why));
    }
    if !path.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/-._~%!$&'()*+,;=:".contains(&byte)) {
        return Some(invalid(path, "Invalid path"));
    }

    if key.chars().any(char::is_uppercase) {
        let key = api::gotext::quote(key);
        return Some(format!("impersonating a non-lowercase key in extra is not allowed: {key}"));
    }
    value.is_empty().then(|| "impersonating the empty string value in extra is not allowed".to_owned())
}

fn has_only_name(user: &User) -> bool {
    user.uid.is_empty() && user.groups.is_empty() && user.extra.is_empty()
}

/// Returns the node name in a kubelet's user name.
fn node(name: &str) -> Option<&str> {
    name.strip_prefix(NODE_PREFIX).filter(|node| names::dns1123_subdomain(node).is_empty())
}

/// Returns the namespace and name in a ServiceAccount's user name.
fn account(name: &str) -> Option<(&str, &str)> {
    let valid = |(namespace, name): &(&str, &str)| {
        names::dns1123_label(namespace).is_empty() && names::dns1123_subdomain(name).is_empty()
    };
    user::split_service_account(name).filter(valid)
}

/// Returns whether the user is a ServiceAccount whose pod runs on `node`.
fn runs_on(user: &User, node: Option<&str>) -> bool {
    let Some([own_node]) = user.extra.get(NODE_NAME).map(Vec::as_slice) else { return false };
    account(&user.name).is_some() && node == Some(own_node.as_str())
}
