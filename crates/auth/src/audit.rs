//! Upstream's audit `Policy`, which decides how much of each request is recorded.
//!
//! See <https://kubernetes.io/docs/tasks/debug/debug-cluster/audit/#audit-policy>.

use crate::Attributes;
use crate::config_file::{self, Section};

/// How much of a request is recorded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
pub enum Level {
    /// Nothing.
    #[default]
    None,
    /// The user, the action and the status.
    Metadata,
    /// Also the request body.
    Request,
    /// Also the response body.
    RequestResponse,
}

/// A point in a request's life at which an event is recorded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub enum Stage {
    /// After authentication.
    RequestReceived,
    /// The response headers of a long-running request were sent.
    ResponseStarted,
    /// The response has ended.
    ResponseComplete,
    /// The handler panicked.
    Panic,
}

const LEVELS: [(&str, Level); 4] = [
    ("None", Level::None),
    ("Metadata", Level::Metadata),
    ("Request", Level::Request),
    ("RequestResponse", Level::RequestResponse),
];

const STAGES: [(&str, Stage); 4] = [
    ("RequestReceived", Stage::RequestReceived),
    ("ResponseStarted", Stage::ResponseStarted),
    ("ResponseComplete", Stage::ResponseComplete),
    ("Panic", Stage::Panic),
];

/// What to record about one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Treatment {
    /// The level.
    pub level: Level,
    /// Whether `metadata.managedFields` is removed from recorded bodies.
    pub omit_managed_fields: bool,
    /// Indexed by stage.
    omitted: [bool; 4],
}

impl Treatment {
    /// Returns whether an event is recorded at this stage.
    #[must_use]
    pub fn records(&self, stage: Stage) -> bool {
        self.level != Level::None && !self.omitted[stage as usize]
    }

    /// Applies the fields that a policy and a rule have in common.
    fn with(mut self, section: &Section<'_>) -> Self {
        for name in section.texts("omitStages") {
            if let Some(stage) = section.choose("omitStages", &name, &STAGES) {
                self.omitted[stage as usize] = true;
            }
        }

        Self { omit_managed_fields: section.flag("omitManagedFields").unwrap_or(self.omit_managed_fields), ..self }
    }
}

/// A parsed policy. The first matching rule applies.
#[derive(Debug, Default)]
pub struct Policy(Vec<Rule>);

/// An empty list matches everything.
#[derive(Debug)]
struct Rule {
    users: Vec<String>,
    groups: Vec<String>,
    verbs: Vec<String>,
    namespaces: Vec<String>,
    resources: Vec<GroupResources>,
    paths: Vec<String>,
    treatment: Treatment,
}

#[derive(Debug)]
struct GroupResources {
    group: String,
    resources: Vec<String>,
    names: Vec<String>,
}

impl Policy {
    /// Parses a policy file.
    ///
    /// # Errors
    /// A message that names each invalid field.
    pub fn parse(bytes: &[u8]) -> Result<Self, String> {
        config_file::parse(bytes, |file| {
            file.expect_kind("audit.k8s.io", "Policy");
            file.allow_only(&["apiVersion", "kind", "metadata", "rules", "omitStages", "omitManagedFields"]);
            let defaults = Treatment::default().with(file);

            let rules: Vec<Rule> = file.children("rules").iter().map(|rule| Rule::read(rule, defaults)).collect();
            if rules.is_empty() {
                file.error("rules", "must have at least one rule");
            }

            Self(rules)
        })
    }

    /// Returns what to record about a request.
    #[must_use]
    pub fn evaluate(&self, request: &Attributes<'_>) -> Treatment {
        self.0.iter().find(|rule| rule.matches(request)).map(|rule| rule.treatment).unwrap_or_default()
    }
}

fn is_empty_or_contains(list: &[String], value: &str) -> bool {
    list.is_empty() || list.iter().any(|item| item == value)
}

impl Rule {
    fn read(section: &Section<'_>, defaults: Treatment) -> Self {
        section.allow_only(&[
            "level",
            "users",
            "userGroups",
            "verbs",
            "resources",
            "namespaces",
            "nonResourceURLs",
            "omitStages",
            "omitManagedFields",
        ]);

        let level = section.choose("level", &section.text("level"), &LEVELS).unwrap_or_default();
        // A rule's omitted stages add to the policy's, but its `omitManagedFields` replaces the policy's.
        let rule = Self {
            users: section.texts("users"),
            groups: section.texts("userGroups"),
            verbs: section.texts("verbs"),
            namespaces: section.texts("namespaces"),
            resources: section.children("resources").iter().map(GroupResources::read).collect(),
            paths: section.texts("nonResourceURLs"),
            treatment: Treatment { level, ..defaults.with(section) },
        };

        for path in rule.paths.iter().filter(|path| *path != "*") {
            if !path.starts_with('/') || path.strip_suffix('*').unwrap_or(path).contains('*') {
                section.error(
                    "nonResourceURLs",
                    format_args!("{path:?} must start with / and can have * only at its end"),
                );
            }
        }

        if !rule.paths.is_empty() && rule.is_about_resources() {
            section.error("nonResourceURLs", "cannot be combined with resources or namespaces");
        }

        rule
    }

    fn is_about_resources(&self) -> bool {
        !self.namespaces.is_empty() || !self.resources.is_empty()
    }

    fn matches(&self, request: &Attributes<'_>) -> bool {
        let is_member = self.groups.is_empty() || self.groups.iter().any(|group| request.user.is_in(group));
        if !is_member
            || !is_empty_or_contains(&self.users, &request.user.name)
            || !is_empty_or_contains(&self.verbs, request.verb)
        {
            return false;
        }

        if self.is_about_resources() {
            return request.is_resource
                && is_empty_or_contains(&self.namespaces, request.namespace)
                && (self.resources.is_empty() || self.resources.iter().any(|group| group.matches(request)));
        }

        let covers = |path: &String| {
            path.strip_suffix('*').map_or(path == request.path, |start| request.path.starts_with(start))
        };
        self.paths.is_empty() || (!request.is_resource && self.paths.iter().any(covers))
    }
}

impl GroupResources {
    fn read(section: &Section<'_>) -> Self {
        section.allow_only(&["group", "resources", "resourceNames"]);
        let group = section.text("group");
        let resources = section.texts("resources");
        let names = section.texts("resourceNames");

        if !["", "*"].contains(&group.as_str()) && !api::names::dns1123_subdomain(&group).is_empty() {
            section.error("group", format_args!("{group:?} must be an API group without a version"));
        }
        if resources.is_empty() && !names.is_empty() {
            section.error("resourceNames", "requires at least one resource");
        }

        Self { group, resources, names }
    }

    fn matches(&self, request: &Attributes<'_>) -> bool {
        let covers = |pattern: &String| match pattern.split_once('/') {
            None => pattern == "*" || (pattern == request.resource && request.subresource.is_empty()),
            // As upstream, `pods/*` also matches `pods` itself.
            Some((resource, "*")) => resource == request.resource,
            Some((resource, subresource)) => {
                (resource == "*" || resource == request.resource) && subresource == request.subresource
            }
        };

        (self.group == "*" || self.group == request.group)
            && is_empty_or_contains(&self.names, request.name)
            && (self.resources.is_empty() || self.resources.iter().any(covers))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{RequestInfo, User};

    fn parse(body: &str) -> Result<Policy, String> {
        Policy::parse(format!("apiVersion: audit.k8s.io/v1\nkind: Policy\n{body}").as_bytes())
    }

    #[test]
    fn first_matching_rule_applies() {
        let policy = parse(
            "omitStages: [RequestReceived]\nrules:
- {level: None, users: [proxy], verbs: [watch]}
- {level: None, userGroups: [bots], nonResourceURLs: ['/api*', /version]}
- {level: Metadata, resources: [{resources: [secrets, '*/log']}, {group: '', resources: [configmaps], resourceNames: [a]}]}
- {level: Request, namespaces: ['']}
- {level: RequestResponse, resources: [{group: apps, resources: ['deployments/*']}], omitStages: [Panic]}",
        );

        let evaluate = |user: &str, path: &str| {
            let user = User::new(user, &[&format!("{user}s")]);
            let info = RequestInfo::parse("GET", path, &[]);
            policy.as_ref().unwrap().evaluate(&info.attributes(&user))
        };

        for (user, path, level) in [
            ("proxy", "/api/v1/watch/secrets", Level::None),
            ("proxy", "/api/v1/secrets", Level::Metadata),
            ("bot", "/apis", Level::None),
            ("bot", "/api/v1/nodes", Level::Request),
            ("ann", "/api/v1/namespaces/n/pods/p/log", Level::Metadata),
            ("ann", "/api/v1/namespaces/n/pods/p", Level::None),
            ("ann", "/api/v1/namespaces/n/configmaps/a", Level::Metadata),
            ("ann", "/api/v1/namespaces/n/configmaps/b", Level::None),
            ("ann", "/apis/apps/v1/namespaces/n/deployments/d", Level::RequestResponse),
            ("ann", "/apis/apps/v1/namespaces/n/deployments/d/scale", Level::RequestResponse),
            ("ann", "/version", Level::None),
        ] {
            assert_eq!(evaluate(user, path).level, level, "{user} {path}");
        }

        let last = evaluate("ann", "/apis/apps/v1/namespaces/n/deployments/d");
        assert_eq!(STAGES.map(|(_, stage)| last.records(stage)), [false, true, true, false]);
    }

    #[test]
    fn errors_name_the_field() {
        for (body, expect) in [
            ("rules:", "rules: must have at least one rule"),
            ("rules: [{level: metadata}]", "rules[0].level: \"metadata\" must be one of None, Metadata"),
            ("rules: [{level: None, user: [a]}]", "rules[0].user: unknown field"),
            ("rules: [{level: None, users: a}]", "rules[0].users: must be a list"),
            ("rules: [{level: None, omitStages: [Done]}]", "rules[0].omitStages: \"Done\" must be one of"),
            ("rules: [{level: None, nonResourceURLs: ['/a*/b']}]", "only at its end"),
            ("rules: [{level: None, nonResourceURLs: [/a], namespaces: [b]}]", "cannot be combined"),
            ("rules: [{level: None, resources: [{group: apps/v1}]}]", "rules[0].resources[0].group: "),
            ("rules: [{level: None, resources: [{resourceNames: [a]}]}]", "requires at least one resource"),
        ] {
            let error = parse(body).unwrap_err();
            assert!(error.contains(expect), "{body}: {error}");
        }
    }
}
