//! Parsed FlowSchemas, and matching requests against them.

use std::hash::{DefaultHasher, Hash, Hasher};

use api::kinds::flow_control;
use api::kinds::read::{is_true, items, text};
use api::kinds::workload::count;
use api::meta;
use api_json::Value;
use auth::Attributes;
use http::{HeaderName, HeaderValue};

/// How requests are divided into flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distinguisher {
    None,
    User,
    Namespace,
}

/// A parsed FlowSchema.
#[derive(Debug)]
pub(crate) struct FlowSchema {
    pub(super) name: String,
    pub(super) precedence: i64,
    pub(super) level: String,
    /// The headers that tell a client the UIDs of this FlowSchema and its priority level.
    pub(crate) response_headers: Vec<(HeaderName, HeaderValue)>,
    distinguisher: Distinguisher,
    rules: Vec<Rule>,
}

#[derive(Debug)]
struct Rule {
    subjects: Vec<Subject>,
    resources: Vec<Resources>,
    paths: Vec<Paths>,
}

#[derive(Debug)]
enum Subject {
    User(String),
    Group(String),
    /// Namespace and name.
    Account(String, String),
}

#[derive(Debug)]
struct Resources {
    verbs: Vec<String>,
    groups: Vec<String>,
    resources: Vec<String>,
    namespaces: Vec<String>,
    cluster_scope: bool,
}

#[derive(Debug)]
struct Paths {
    verbs: Vec<String>,
    paths: Vec<String>,
}

fn string_list(object: &Value, pointer: &str) -> Vec<String> {
    items(object, pointer).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn contains_or_wildcard(allowed: &[String], value: &str) -> bool {
    allowed.iter().any(|entry| entry == "*" || entry == value)
}

impl FlowSchema {
    /// Parses a FlowSchema. `levels` are all priority levels, from which it takes the UID of the one that it refers to.
    pub(super) fn read(schema: &Value, levels: &[Value]) -> Self {
        let level = levels.iter().find(|level| meta::name(level) == flow_control::level(schema));
        let owners = [("x-kubernetes-pf-flowschema-uid", Some(schema)), ("x-kubernetes-pf-prioritylevel-uid", level)];
        let headers = owners.into_iter().filter_map(|(name, object)| {
            Some((HeaderName::from_static(name), HeaderValue::from_bytes(meta::uid(object?).as_bytes()).ok()?))
        });
        Self {
            response_headers: headers.collect(),
            name: meta::name(schema).to_owned(),
            precedence: count(schema, "/spec/matchingPrecedence"),
            level: flow_control::level(schema).to_owned(),
            distinguisher: match text(schema, "/spec/distinguisherMethod/type") {
                "ByUser" => Distinguisher::User,
                "ByNamespace" => Distinguisher::Namespace,
                _ => Distinguisher::None,
            },
            rules: items(schema, "/spec/rules").iter().map(Rule::read).collect(),
        }
    }

    /// Returns whether the schema matches the request.
    pub(super) fn matches(&self, attrs: &Attributes<'_>) -> bool {
        self.rules.iter().any(|rule| rule.matches(attrs))
    }

    /// Returns a hash that identifies the request's flow.
    pub(super) fn flow(&self, attrs: &Attributes<'_>) -> u64 {
        let distinguisher = match self.distinguisher {
            Distinguisher::None => "",
            Distinguisher::User => &attrs.user.name,
            Distinguisher::Namespace => attrs.namespace,
        };
        let mut hasher = DefaultHasher::new();
        (&self.name, distinguisher).hash(&mut hasher);
        hasher.finish()
    }
}

impl Rule {
    fn read(rule: &Value) -> Self {
        let paths = |path_rule: &Value| Paths {
            verbs: string_list(path_rule, "/verbs"),
            paths: string_list(path_rule, "/nonResourceURLs"),
        };
        Self {
            subjects: items(rule, "/subjects").iter().filter_map(Subject::read).collect(),
            resources: items(rule, "/resourceRules").iter().map(Resources::read).collect(),
            paths: items(rule, "/nonResourceRules").iter().map(paths).collect(),
        }
    }

    fn matches(&self, attrs: &Attributes<'_>) -> bool {
        let is_target_matched = match attrs.is_resource {
            true => self.resources.iter().any(|entry| entry.matches(attrs)),
            false => self
                .paths
                .iter()
                .any(|entry| contains_or_wildcard(&entry.verbs, attrs.verb) && entry.matches_path(attrs.path)),
        };
        is_target_matched && self.subjects.iter().any(|entry| entry.is(attrs))
    }
}

impl Subject {
    fn read(subject: &Value) -> Option<Self> {
        let field = |pointer: &str| text(subject, pointer).to_owned();
        match text(subject, "/kind") {
            "User" => Some(Self::User(field("/user/name"))),
            "Group" => Some(Self::Group(field("/group/name"))),
            "ServiceAccount" => Some(Self::Account(field("/serviceAccount/namespace"), field("/serviceAccount/name"))),
            _ => None,
        }
    }

    /// Returns whether the request's user is this subject.
    fn is(&self, attrs: &Attributes<'_>) -> bool {
        match self {
            Self::User(name) => name == "*" || *name == attrs.user.name,
            Self::Group(name) => name == "*" || attrs.user.groups.contains(name),
            Self::Account(namespace, name) => {
                let account =
                    attrs.user.name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
                account.is_some_and(|(user_namespace, user_name)| {
                    user_namespace == namespace && (name == "*" || user_name == name)
                })
            }
        }
    }
}

impl Resources {
    fn read(rule: &Value) -> Self {
        Self {
            verbs: string_list(rule, "/verbs"),
            groups: string_list(rule, "/apiGroups"),
            resources: string_list(rule, "/resources"),
            namespaces: string_list(rule, "/namespaces"),
            cluster_scope: is_true(rule, "/clusterScope"),
        }
    }

    fn matches(&self, attrs: &Attributes<'_>) -> bool {
        let in_scope = match attrs.namespace {
            "" => self.cluster_scope,
            namespace => contains_or_wildcard(&self.namespaces, namespace),
        };
        let resource = |pattern: &String| match (pattern.split_once('/'), attrs.subresource) {
            _ if pattern == "*" => true,
            (Some((resource, part)), requested_part) => resource == attrs.resource && part == requested_part,
            (None, "") => pattern == attrs.resource,
            (None, _) => false,
        };
        in_scope
            && contains_or_wildcard(&self.verbs, attrs.verb)
            && contains_or_wildcard(&self.groups, attrs.group)
            && self.resources.iter().any(resource)
    }
}

impl Paths {
    fn matches_path(&self, path: &str) -> bool {
        let fits = |pattern: &String| match pattern.strip_suffix('*') {
            Some(beginning) => path.starts_with(beginning),
            None => pattern == path,
        };
        self.paths.iter().any(fits)
    }
}

#[cfg(test)]
mod tests {
    use api::kinds::flow_control::defaults;
    use auth::User;

    use super::*;

    /// Returns the first default schema that matches the request.
    fn schema(attrs: &Attributes<'_>) -> String {
        let mut all: Vec<FlowSchema> = defaults::schemas().map(|one| FlowSchema::read(&one, &[])).collect();
        all.sort_by_key(|one| one.precedence);
        all.iter().find(|one| one.matches(attrs)).expect("the last schema matches every request").name.clone()
    }

    #[test]
    fn default_schemas_classify_requests() {
        let check = |user: &str, groups: &[&str], verb: &str, resource: &str, expect: &str| {
            let user = User::new(user, groups);
            assert_eq!(schema(&Attributes::resource(&user, verb, "", resource, "a", "")), expect, "{user:?}");
        };
        let all = "system:authenticated";
        check("admin", &["system:masters", all], "list", "pods", "exempt");
        check("system:node:a", &["system:nodes", all], "get", "pods", "system-nodes");
        let system = "system:serviceaccount:kube-system:x";
        check(system, &["system:serviceaccounts", all], "update", "configmaps", "kube-system-service-accounts");
        check("system:serviceaccount:a:x", &["system:serviceaccounts", all], "list", "pods", "service-accounts");
        check("jane", &[all], "list", "pods", "global-default");
        let anonymous_user = User::new("system:anonymous", &["system:unauthenticated"]);
        assert_eq!(schema(&Attributes::path(&anonymous_user, "get", "/readyz")), "probes");
        assert_eq!(schema(&Attributes::path(&anonymous_user, "get", "/apis")), "global-default");
    }
}
