//! An RBAC policy rule.

use api_json::{Value, json};
use api_views::{ClusterRole, PolicyRule};

use crate::Attributes;

/// Matches any verb, group, resource or path.
pub const ALL: &str = "*";

/// A `PolicyRule`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Rule {
    /// Verbs, or `*`.
    pub verbs: Vec<String>,
    /// API groups, or `*`; the core group is empty.
    pub api_groups: Vec<String>,
    /// Resources: `pods`, `pods/log`, `*/scale` or `*`.
    pub resources: Vec<String>,
    /// Names; none means any.
    pub resource_names: Vec<String>,
    /// Non-resource URLs. A trailing `*` matches any suffix.
    pub non_resource_urls: Vec<String>,
}

impl Rule {
    /// Parses a rule. A missing or malformed field matches nothing.
    #[must_use]
    pub fn from_value(value: &Value) -> Self {
        let rule = PolicyRule::of(value);
        let list = |items: &[Value]| items.iter().filter_map(Value::as_str).map(str::to_owned).collect();
        Self {
            verbs: list(rule.verbs()),
            api_groups: list(rule.api_groups()),
            resources: list(rule.resources()),
            resource_names: list(rule.resource_names()),
            non_resource_urls: list(rule.non_resource_urls()),
        }
    }

    /// Returns the rules of a role object.
    #[must_use]
    pub fn of_role(role: &Value) -> Vec<Self> {
        ClusterRole::of(role).rules().iter().map(|rule| Self::from_value(rule.as_value())).collect()
    }

    /// Returns the rule as JSON. Empty lists are omitted, except for `verbs`.
    #[must_use]
    pub fn to_value(&self) -> Value {
        let mut value = json!({ "verbs": self.verbs });
        for (key, list) in [
            ("apiGroups", &self.api_groups),
            ("resources", &self.resources),
            ("resourceNames", &self.resource_names),
            ("nonResourceURLs", &self.non_resource_urls),
        ] {
            if !list.is_empty() {
                value[key] = json!(list);
            }
        }
        value
    }

    /// Returns whether the rule allows the request.
    #[must_use]
    pub fn allows(&self, request: &Attributes<'_>) -> bool {
        if !contains_or_wildcard(&self.verbs, request.verb) {
            return false;
        }
        if !request.is_resource {
            return self.non_resource_urls.iter().any(|rule| path_matches(rule, request.path));
        }

        contains_or_wildcard(&self.api_groups, request.group)
            && self.resources.iter().any(|rule| resource_matches(rule, request.resource, request.subresource))
            && (self.resource_names.is_empty() || self.resource_names.iter().any(|name| name == request.name))
    }

    /// Returns whether this rule allows everything that `other` allows. May return a false negative, but never a false
    /// positive.
    #[must_use]
    pub fn covers(&self, other: &Self) -> bool {
        let covers_all =
            |granted: &[String], required: &[String]| required.iter().all(|item| contains_or_wildcard(granted, item));
        let resource = |required: &String| {
            let (resource, part) = required.split_once('/').unwrap_or((required, ""));
            self.resources.iter().any(|granted| resource_matches(granted, resource, part))
        };
        let name = |name: &String| self.resource_names.contains(name);
        let path = |path: &String| self.non_resource_urls.iter().any(|granted| path_matches(granted, path));
        // An empty list stands for all names, so only another empty list covers it.
        let covers_names = self.resource_names.is_empty()
            || (!other.resource_names.is_empty() && other.resource_names.iter().all(name));

        covers_all(&self.verbs, &other.verbs)
            && covers_all(&self.api_groups, &other.api_groups)
            && other.resources.iter().all(resource)
            && covers_names
            && other.non_resource_urls.iter().all(path)
    }

    /// Expands the rule into rules that each have one verb and one target.
    #[must_use]
    pub fn atoms(&self) -> Vec<Self> {
        let one = |text: &str| vec![text.to_owned()];
        let names: Vec<Vec<String>> = match self.resource_names.as_slice() {
            [] => vec![Vec::new()],
            names => names.iter().map(|name| one(name)).collect(),
        };

        let mut atoms = Vec::new();
        for verb in &self.verbs {
            for (group, resource) in pairs(&self.api_groups, &self.resources) {
                atoms.extend(names.iter().map(|names| Self {
                    verbs: one(verb),
                    api_groups: one(group),
                    resources: one(resource),
                    resource_names: names.clone(),
                    non_resource_urls: Vec::new(),
                }));
            }
            let urls = self.non_resource_urls.iter();
            atoms.extend(urls.map(|url| Self { verbs: one(verb), non_resource_urls: one(url), ..Self::default() }));
        }
        atoms
    }

    /// Formats the rule for messages, as upstream does.
    #[must_use]
    pub fn compact(&self) -> String {
        let parts = [
            ("APIGroups", &self.api_groups),
            ("Resources", &self.resources),
            ("NonResourceURLs", &self.non_resource_urls),
            ("ResourceNames", &self.resource_names),
            ("Verbs", &self.verbs),
        ];

        let parts = parts.iter().filter(|(_, list)| !list.is_empty());
        let parts: Vec<String> = parts.map(|(name, list)| format!("{name}:{}", quoted(list))).collect();
        format!("{{{}}}", parts.join(", "))
    }
}

/// Formats a list like Go's `%q`.
pub(crate) fn quoted(list: &[String]) -> String {
    let items: Vec<String> = list.iter().map(|item| api::gotext::quote(item)).collect();
    format!("[{}]", items.join(" "))
}

fn pairs<'a>(left: &'a [String], right: &'a [String]) -> impl Iterator<Item = (&'a String, &'a String)> {
    left.iter().flat_map(move |left| right.iter().map(move |right| (left, right)))
}

fn contains_or_wildcard(list: &[String], required: &str) -> bool {
    list.iter().any(|item| item == ALL || item == required)
}

fn resource_matches(rule: &str, resource: &str, subresource: &str) -> bool {
    // An access review may put `pods/log` into `resource`. Upstream compares the joined names, so that matches too.
    if rule == ALL || (subresource.is_empty() && rule == resource) {
        return true;
    }
    match rule.split_once('/') {
        None => false,
        Some((ALL, part)) => !subresource.is_empty() && part == subresource,
        Some((rule_resource, part)) => rule_resource == resource && part == subresource,
    }
}

fn path_matches(rule: &str, path: &str) -> bool {
    rule == path || (rule.ends_with('*') && path.starts_with(rule.trim_end_matches('*')))
}
