//! The request attributes that authorization evaluates. [`RequestInfo`] parses them, and [`Attributes`] adds the user.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authorization/#review-your-request-attributes>.

use crate::User;

/// The attributes of a request. They are borrowed because one is built for every request.
#[derive(Clone, Copy, Debug)]
pub struct Attributes<'a> {
    /// The requesting user.
    pub user: &'a User,
    /// The API verb, or the lower-case HTTP method for a non-resource request.
    pub verb: &'a str,
    /// Whether this is a resource request. If not, only `verb` and `path` apply.
    pub is_resource: bool,
    /// API group; empty for the core group.
    pub group: &'a str,
    /// API version.
    pub version: &'a str,
    /// The plural resource name.
    pub resource: &'a str,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// Namespace, or empty for cluster scope.
    pub namespace: &'a str,
    /// Name, or empty.
    pub name: &'a str,
    /// The request path.
    pub path: &'a str,
    /// The raw field selector, or empty.
    pub field_selector: &'a str,
    /// The raw label selector, or empty.
    pub label_selector: &'a str,
}

/// The attributes parsed from a request's method, path and query.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestInfo {
    /// See [`Attributes::verb`].
    pub verb: String,
    /// See [`Attributes::is_resource`].
    pub is_resource: bool,
    /// See [`Attributes::group`].
    pub group: String,
    /// See [`Attributes::version`].
    pub version: String,
    /// See [`Attributes::resource`].
    pub resource: String,
    /// See [`Attributes::subresource`].
    pub subresource: String,
    /// See [`Attributes::namespace`].
    pub namespace: String,
    /// See [`Attributes::name`].
    pub name: String,
    /// See [`Attributes::path`].
    pub path: String,
    /// See [`Attributes::field_selector`].
    pub field_selector: String,
    /// See [`Attributes::label_selector`].
    pub label_selector: String,
}

/// The collection verbs, to which selectors apply.
const COLLECTION_VERBS: [&str; 3] = ["list", "watch", "deletecollection"];

/// The subresources of a namespace. Any other segment after its name is a namespaced resource.
const NAMESPACE_SUBRESOURCES: &[&str] = &["status", "finalize"];

impl<'a> Attributes<'a> {
    /// Builds the attributes of a non-resource request.
    #[must_use]
    pub const fn path(user: &'a User, verb: &'a str, path: &'a str) -> Self {
        let none = Self::resource(user, verb, "", "", "", "");
        Self { is_resource: false, path, ..none }
    }

    /// Builds the attributes of a resource request.
    #[must_use]
    pub const fn resource(
        user: &'a User,
        verb: &'a str,
        group: &'a str,
        resource: &'a str,
        namespace: &'a str,
        name: &'a str,
    ) -> Self {
        Self {
            user,
            verb,
            is_resource: true,
            group,
            version: "",
            resource,
            subresource: "",
            namespace,
            name,
            path: "",
            field_selector: "",
            label_selector: "",
        }
    }

    /// Returns upstream's message for a denial of this request.
    #[must_use]
    pub fn forbidden(&self) -> String {
        let quote = |text: &str| api::gotext::quote(text);
        let user = quote(&self.user.name);
        let verb = self.verb;
        if !self.is_resource {
            return escape(&format!("User {user} cannot {verb} path {}", quote(self.path)));
        }

        let resource = match self.subresource {
            "" => quote(self.resource),
            part => quote(&format!("{}/{part}", self.resource)),
        };
        let scope = match self.namespace {
            "" => "at the cluster scope".to_owned(),
            namespace => format!("in the namespace {}", quote(namespace)),
        };

        escape(&format!("User {user} cannot {verb} resource {resource} in API group {} {scope}", quote(self.group)))
    }

    /// Adds the query's selectors, which apply only to collection verbs. A list or watch that selects one name is
    /// authorized as a request for that name.
    #[must_use]
    pub fn with_selectors(self, fields: &'a str, labels: &'a str) -> Self {
        if !COLLECTION_VERBS.contains(&self.verb) {
            return self;
        }

        let name = if self.name.is_empty() { selected_name(self.verb, fields) } else { self.name };
        Self { name, field_selector: fields, label_selector: labels, ..self }
    }

    /// Returns the value that the field selector requires for `field`.
    #[must_use]
    pub fn selected(&self, field: &str) -> Option<&'a str> {
        selected(self.field_selector, field)
    }
}

/// Escapes HTML, because names come from the user and a browser may display the message.
fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

/// Returns the single name that a list or watch selects. This never applies to a delete: permission to delete one
/// object does not allow `deletecollection`.
fn selected_name<'a>(verb: &str, fields: &'a str) -> &'a str {
    let name = selected(fields, "metadata.name").filter(|name| api::names::path_segment(name).is_empty());
    if matches!(verb, "list" | "watch") { name.unwrap_or_default() } else { "" }
}

/// Returns the value that a field selector requires `field` to equal. Escaped separators in values need no special
/// handling. A term that starts after one has an escaped `=`, or else the selector is malformed and the request is
/// rejected.
fn selected<'a>(selector: &'a str, field: &str) -> Option<&'a str> {
    selector.split(',').find_map(|term| {
        let (name, value) = term.split_once('=')?;
        let value = value.strip_prefix('=').unwrap_or(value);
        (name.trim() == field).then_some(value.trim())
    })
}

impl RequestInfo {
    /// Parses a request. `query` holds decoded pairs, and `path` is decoded and has no query string.
    #[must_use]
    pub fn parse(method: &str, path: &str, query: &[(&str, &str)]) -> Self {
        let mut info = Self { verb: method.to_ascii_lowercase(), path: path.to_owned(), ..Self::default() };
        let segments: Vec<&str> = path.split('/').filter(|segment| !segment.is_empty()).collect();
        let rest = match segments.as_slice() {
            ["api", version, rest @ ..] => info.versioned("", version, rest),
            ["apis", group, version, rest @ ..] => info.versioned(group, version, rest),
            _ => return info,
        };

        if let Some((rest, is_watch)) = rest {
            info.is_resource = true;
            info.verb = if is_watch { "watch" } else { verb_of(method) }.to_owned();
            info.set_target(rest);
            info.apply_query(query);
        }
        info
    }

    /// Returns the attributes of this request when made by `user`.
    #[must_use]
    pub fn attributes<'a>(&'a self, user: &'a User) -> Attributes<'a> {
        Attributes {
            user,
            verb: &self.verb,
            is_resource: self.is_resource,
            group: &self.group,
            version: &self.version,
            resource: &self.resource,
            subresource: &self.subresource,
            namespace: &self.namespace,
            name: &self.name,
            path: &self.path,
            field_selector: &self.field_selector,
            label_selector: &self.label_selector,
        }
    }

    /// Sets the group and version. Returns the rest of the path, if any, and whether it had the legacy `watch/` prefix.
    fn versioned<'p, 's>(&mut self, group: &str, version: &str, rest: &'p [&'s str]) -> Option<(&'p [&'s str], bool)> {
        let (rest, is_watch) = match rest {
            ["watch", rest @ ..] => (rest, true),
            _ => (rest, false),
        };
        if rest.is_empty() {
            return None;
        }

        self.group = group.to_owned();
        self.version = version.to_owned();
        Some((rest, is_watch))
    }

    fn set_target(&mut self, segments: &[&str]) {
        let mut rest = segments;
        if let ["namespaces", namespace, after @ ..] = segments {
            // A namespace is its own `namespace`, so a RoleBinding in it can grant access to it.
            self.namespace = (*namespace).to_owned();
            if !after.is_empty() && !NAMESPACE_SUBRESOURCES.contains(&after[0]) {
                rest = after;
            }
        }

        let part = |index: usize| rest.get(index).map_or_else(String::new, |segment| (*segment).to_owned());
        self.resource = part(0);
        self.name = part(1);
        self.subresource = part(2);
    }

    /// Turns a request without a name into its collection verb, and reads the selectors of such a verb.
    fn apply_query(&mut self, query: &[(&str, &str)]) {
        let value = |name: &str| query.iter().find(|(key, _)| *key == name).map_or("", |(_, value)| *value);
        let is_watch = query.iter().find(|(key, _)| *key == "watch").is_some_and(|(_, value)| is_true(value));

        if self.name.is_empty() && self.verb == "get" {
            self.verb = if is_watch { "watch" } else { "list" }.to_owned();
        }
        if self.name.is_empty() && self.verb == "delete" {
            self.verb = "deletecollection".to_owned();
        }

        if COLLECTION_VERBS.contains(&self.verb.as_str()) {
            self.field_selector = value("fieldSelector").to_owned();
            self.label_selector = value("labelSelector").to_owned();
            if self.name.is_empty() {
                self.name = selected_name(&self.verb, &self.field_selector).to_owned();
            }
        }
    }
}

/// Reads the value of a boolean query parameter as Kubernetes does: everything except `0` and `false` is true, even the
/// empty string. Authorization and handlers must both use this, or a watch could be authorized as a list.
#[must_use]
pub fn is_true(value: &str) -> bool {
    // Go ignores case by Unicode's rules, under which the long s is an `s`.
    value != "0" && !value.eq_ignore_ascii_case("false") && !value.eq_ignore_ascii_case("fal\u{17f}e")
}

fn verb_of(method: &str) -> &'static str {
    match method {
        "POST" => "create",
        "PUT" => "update",
        "PATCH" => "patch",
        "DELETE" => "delete",
        "GET" | "HEAD" => "get",
        _ => "",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `expect`: verb, group, resource, subresource, namespace, name.
    fn check(method: &str, path: &str, query: &[(&str, &str)], expect: [&str; 6]) {
        let info = RequestInfo::parse(method, path, query);
        assert!(info.is_resource, "{path}");
        let got = [&info.verb, &info.group, &info.resource, &info.subresource, &info.namespace, &info.name];
        assert_eq!(got, expect, "{method} {path}");
    }

    #[test]
    fn parses_resource_requests() {
        check("GET", "/api/v1/namespaces", &[], ["list", "", "namespaces", "", "", ""]);
        check("GET", "/api/v1/namespaces/a", &[], ["get", "", "namespaces", "", "a", "a"]);
        check("PUT", "/api/v1/namespaces/a/finalize", &[], ["update", "", "namespaces", "finalize", "a", "a"]);
        check("GET", "/api/v1/namespaces/a/pods", &[("watch", "true")], ["watch", "", "pods", "", "a", ""]);
        check("GET", "/api/v1/watch/namespaces/a/pods/b", &[], ["watch", "", "pods", "", "a", "b"]);
        check("DELETE", "/api/v1/namespaces/a/pods", &[], ["deletecollection", "", "pods", "", "a", ""]);
        check("POST", "/api/v1/namespaces/a/pods/b/exec", &[], ["create", "", "pods", "exec", "a", "b"]);
        check("PATCH", "/apis/apps/v1/namespaces/a/deployments/d", &[], ["patch", "apps", "deployments", "", "a", "d"]);
        let one = [("fieldSelector", "metadata.name=x")];
        check("GET", "/api/v1/nodes", &one, ["list", "", "nodes", "", "", "x"]);
        check("DELETE", "/api/v1/nodes", &one, ["deletecollection", "", "nodes", "", "", ""]);
        check("POST", "/api/v1/nodes", &one, ["create", "", "nodes", "", "", ""]);
    }

    #[test]
    fn every_value_of_watch_except_0_and_false_starts_a_watch() {
        let verb = |query: &[(&str, &str)]| RequestInfo::parse("GET", "/apis/example.com/v1/notes", query).verb;
        for value in ["1", "true", "yes", "no", "f", "00", ""] {
            assert_eq!(verb(&[("watch", value)]), "watch", "{value:?}");
        }
        for value in ["0", "false", "False", "fAL\u{17f}E"] {
            assert_eq!(verb(&[("watch", value), ("watch", "1")]), "list", "{value:?}");
        }
        assert_eq!(verb(&[]), "list");
    }

    #[test]
    fn parses_non_resource_requests() {
        for path in ["/", "/api", "/api/v1", "/apis/apps/v1", "/healthz", "/openapi/v3"] {
            assert!(!RequestInfo::parse("GET", path, &[]).is_resource, "{path}");
        }
    }

    #[test]
    fn name_selector_applies_to_reads_only() {
        let user = User::new("x", &[]);
        let check = |verb: &str, fields: &str, expect: [&str; 2]| {
            let attrs = Attributes::resource(&user, verb, "", "secrets", "a", "").with_selectors(fields, "");
            assert_eq!([attrs.name, attrs.field_selector], expect, "{verb} {fields}");
        };
        let one = "type=Opaque,metadata.name=mine";
        check("list", one, ["mine", one]);
        check("watch", "metadata.name==mine", ["mine", "metadata.name==mine"]);
        check("list", "metadata.name!=mine", ["", "metadata.name!=mine"]);
        check("deletecollection", one, ["", one]);
        check("create", one, ["", ""]);
        check("list", "metadata.name=..", ["", "metadata.name=.."]);
    }

    #[test]
    fn denial_messages_match_upstream() {
        let user = User::new("x", &[]);
        let check = |attributes: Attributes<'_>, expect: &str| assert_eq!(attributes.forbidden(), expect);
        check(
            Attributes::resource(&user, "list", "", "configmaps", "default", ""),
            r#"User "x" cannot list resource "configmaps" in API group "" in the namespace "default""#,
        );
        check(
            Attributes {
                subresource: "status",
                ..Attributes::resource(&user, "update", "apps", "deployments", "", "d")
            },
            r#"User "x" cannot update resource "deployments/status" in API group "apps" at the cluster scope"#,
        );
        check(Attributes::path(&user, "get", "/metrics"), r#"User "x" cannot get path "/metrics""#);
    }
}
