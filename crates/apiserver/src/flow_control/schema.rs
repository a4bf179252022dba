//! Parsed FlowSchemas, and matching requests against them.

use std::hash::{DefaultHasher, Hash, Hasher};

use api::{
    kinds::{
        flow_control,
        read::{is_true, items, text},
        workload::count,
    },
    meta,
};
use auth::Attributes;
use serde_json::Value;

/// How requests are divided into flows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Distinguisher {
    None,
    User,
    Namespace,
}

/// A parsed FlowSchema.
#[derive(Debug)]
pub(super) struct Schema {
    pub(super) name: String,
    pub(super) precedence: i64,
    pub(super) level: String,
    by: Distinguisher,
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
    beyond: bool,
}

#[derive(Debug)]
struct Paths {
    verbs: Vec<String>,
    paths: Vec<String>,
}

fn words(of: &Value, pointer: &str) -> Vec<String> {
    items(of, pointer).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

fn has(all: &[String], wanted: &str) -> bool {
    all.iter().any(|one| one == "*" || one == wanted)
}

impl Schema {
    pub(super) fn read(schema: &Value) -> Self {
        Self {
            name: meta::name(schema).to_owned(),
            precedence: count(schema, "/spec/matchingPrecedence"),
            level: flow_control::level(schema).to_owned(),
            by: match text(schema, "/spec/distinguisherMethod/type") {
                "ByUser" => Distinguisher::User,
                "ByNamespace" => Distinguisher::Namespace,
                _ => Distinguisher::None,
            },
            rules: items(schema, "/spec/rules").iter().map(Rule::read).collect(),
        }
    }

    /// Returns whether the schema matches the request.
    pub(super) fn takes(&self, asked: &Attributes<'_>) -> bool {
        self.rules.iter().any(|rule| rule.takes(asked))
    }

    /// Returns a hash that identifies the request's flow.
    pub(super) fn flow(&self, asked: &Attributes<'_>) -> u64 {
        let of = match self.by {
            Distinguisher::None => "",
            Distinguisher::User => &asked.user.name,
            Distinguisher::Namespace => asked.namespace,
        };
        let mut hasher = DefaultHasher::new();
        (&self.name, of).hash(&mut hasher);
        hasher.finish()
    }
}

impl Rule {
    fn read(rule: &Value) -> Self {
        let paths = |one: &Value| Paths { verbs: words(one, "/verbs"), paths: words(one, "/nonResourceURLs") };
        Self {
            subjects: items(rule, "/subjects").iter().filter_map(Subject::read).collect(),
            resources: items(rule, "/resourceRules").iter().map(Resources::read).collect(),
            paths: items(rule, "/nonResourceRules").iter().map(paths).collect(),
        }
    }

    fn takes(&self, asked: &Attributes<'_>) -> bool {
        let what = match asked.is_resource {
            true => self.resources.iter().any(|one| one.take(asked)),
            false => self.paths.iter().any(|one| has(&one.verbs, asked.verb) && one.leads_to(asked.path)),
        };
        what && self.subjects.iter().any(|one| one.is(asked))
    }
}

impl Subject {
    fn read(subject: &Value) -> Option<Self> {
        let of = |pointer: &str| text(subject, pointer).to_owned();
        match text(subject, "/kind") {
            "User" => Some(Self::User(of("/user/name"))),
            "Group" => Some(Self::Group(of("/group/name"))),
            "ServiceAccount" => Some(Self::Account(of("/serviceAccount/namespace"), of("/serviceAccount/name"))),
            _ => None,
        }
    }

    fn is(&self, asked: &Attributes<'_>) -> bool {
        match self {
            Self::User(name) => name == "*" || *name == asked.user.name,
            Self::Group(name) => name == "*" || asked.user.groups.contains(name),
            Self::Account(namespace, name) => {
                let account =
                    asked.user.name.strip_prefix("system:serviceaccount:").and_then(|rest| rest.split_once(':'));
                account.is_some_and(|(of, own)| of == namespace && (name == "*" || own == name))
            }
        }
    }
}

impl Resources {
    fn read(rule: &Value) -> Self {
        Self {
            verbs: words(rule, "/verbs"),
            groups: words(rule, "/apiGroups"),
            resources: words(rule, "/resources"),
            namespaces: words(rule, "/namespaces"),
            beyond: is_true(rule, "/clusterScope"),
        }
    }

    fn take(&self, asked: &Attributes<'_>) -> bool {
        let place = match asked.namespace {
            "" => self.beyond,
            namespace => has(&self.namespaces, namespace),
        };
        let resource = |one: &String| match (one.split_once('/'), asked.subresource) {
            _ if one == "*" => true,
            (Some((resource, part)), own) => resource == asked.resource && part == own,
            (None, "") => one == asked.resource,
            (None, _) => false,
        };
        place && has(&self.verbs, asked.verb) && has(&self.groups, asked.group) && self.resources.iter().any(resource)
    }
}

impl Paths {
    fn leads_to(&self, path: &str) -> bool {
        let fits = |one: &String| match one.strip_suffix('*') {
            Some(beginning) => path.starts_with(beginning),
            None => one == path,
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
    fn schema(asked: &Attributes<'_>) -> String {
        let mut all: Vec<Schema> = defaults::schemas().map(|one| Schema::read(&one)).collect();
        all.sort_by_key(|one| one.precedence);
        all.iter().find(|one| one.takes(asked)).expect("the last schema matches every request").name.clone()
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
        let nobody = User::new("system:anonymous", &["system:unauthenticated"]);
        assert_eq!(schema(&Attributes::path(&nobody, "get", "/readyz")), "probes");
        assert_eq!(schema(&Attributes::path(&nobody, "get", "/apis")), "global-default");
    }
}
