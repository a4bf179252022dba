//! Upstream's `AuthorizationConfiguration`, and the SubjectAccessReviews that authorization webhooks receive.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authorization/#using-configuration-file-for-authorization>.

use std::time::Duration;

use api_cel::Datum;
use api_json::{Value, json};

use super::{Connection, Files, referenced_file};
use crate::config_file::{self, Expression, Section};
use crate::{Attributes, AuthzResult, review};

/// Maximum number of webhooks. A request can wait for each in turn.
const MAX_WEBHOOKS: usize = 8;

/// Maximum number of match conditions per webhook, as upstream.
const MAX_CONDITIONS: usize = 64;

/// Maximum timeout of a webhook, as upstream.
const MAX_TIMEOUT: Duration = Duration::from_secs(30);

/// A webhook's reason is cut to this length.
const MAX_REASON_BYTES: usize = 1024;

/// A parsed `AuthorizationConfiguration`.
#[derive(Debug, Default)]
pub struct AuthorizationConfig {
    /// The webhooks, in order.
    pub webhooks: Vec<Webhook>,
    /// How many of them come before RBAC.
    pub before_rbac: usize,
}

/// An authorization webhook.
#[derive(Debug)]
pub struct Webhook {
    /// Its name in messages.
    pub name: String,
    /// How to reach it.
    pub connection: Connection,
    /// The time limit of a call.
    pub timeout: Duration,
    allowed_ttl: Duration,
    denied_ttl: Duration,
    is_beta: bool,
    denies_on_failure: bool,
    conditions: Vec<Expression>,
}

impl AuthorizationConfig {
    /// Parses the file. Each `kubeConfigFile` refers to one of `files`.
    ///
    /// # Errors
    /// A message that names each invalid field.
    pub fn parse(bytes: &[u8], files: Files<'_>) -> Result<Self, String> {
        config_file::parse(bytes, |file| {
            file.expect_kind("apiserver.config.k8s.io", "AuthorizationConfiguration");
            file.allow_only(&["apiVersion", "kind", "authorizers"]);

            let mut webhooks = Vec::new();
            let mut before_rbac = None;
            for authorizer in file.children("authorizers") {
                let kind = authorizer.text("type");
                let fields: &[&str] = if kind == "Webhook" { &["type", "name", "webhook"] } else { &["type", "name"] };
                authorizer.allow_only(fields);

                match kind.as_str() {
                    "Node" => {}
                    "RBAC" => before_rbac = before_rbac.or(Some(webhooks.len())),
                    "Webhook" if webhooks.len() < MAX_WEBHOOKS => webhooks.push(Webhook::read(&authorizer, files)),
                    "Webhook" => authorizer.error("", format_args!("at most {MAX_WEBHOOKS} webhooks are allowed")),
                    _ => authorizer.error("type", format_args!("{kind:?} must be one of Node, RBAC, Webhook")),
                }
            }

            if before_rbac.is_none() {
                file.error("authorizers", "must list RBAC, which cannot be turned off");
            }
            Self { webhooks, before_rbac: before_rbac.unwrap_or_default() }
        })
    }
}

impl Webhook {
    fn read(authorizer: &Section<'_>, files: Files<'_>) -> Self {
        let section = authorizer.child("webhook");
        section.allow_only(&[
            "timeout",
            "authorizedTTL",
            "cacheAuthorizedRequests",
            "unauthorizedTTL",
            "cacheUnauthorizedRequests",
            "subjectAccessReviewVersion",
            "matchConditionSubjectAccessReviewVersion",
            "failurePolicy",
            "connectionInfo",
            "matchConditions",
        ]);

        let timeout = duration(&section, "timeout").filter(|timeout| *timeout <= MAX_TIMEOUT);
        if timeout.is_none() {
            section.error("timeout", "must be a duration up to 30s");
        }

        let ttl = |field: &str, switch: &str, default: u64| match section.flag(switch) {
            Some(false) => Duration::ZERO,
            _ => duration(&section, field).unwrap_or(Duration::from_secs(default)),
        };
        let choice = |field: &str, [no, yes]: [&str; 2]| {
            section.choose(field, &section.text(field), &[(no, false), (yes, true)]).unwrap_or_default()
        };

        let conditions = section.children("matchConditions");
        if conditions.len() > MAX_CONDITIONS {
            section.error("matchConditions", format_args!("must have at most {MAX_CONDITIONS} items"));
        }
        let condition = |condition: &Section<'_>| {
            condition.allow_only(&["expression"]);
            condition.required("expression");
            condition.expression("expression", "request", true)
        };

        Self {
            name: authorizer.required("name"),
            connection: connection(&section.child("connectionInfo"), files).unwrap_or_default(),
            timeout: timeout.unwrap_or_default(),
            allowed_ttl: ttl("authorizedTTL", "cacheAuthorizedRequests", 300),
            denied_ttl: ttl("unauthorizedTTL", "cacheUnauthorizedRequests", 30),
            is_beta: choice("subjectAccessReviewVersion", ["v1", "v1beta1"]),
            denies_on_failure: choice("failurePolicy", ["NoOpinion", "Deny"]),
            conditions: conditions.iter().take(MAX_CONDITIONS).filter_map(condition).collect(),
        }
    }

    /// Returns the review to send for a request.
    ///
    /// # Errors
    /// The decision, if the match conditions make the call unnecessary.
    pub fn review(&self, request: &Attributes<'_>) -> Result<String, AuthzResult> {
        let mut spec = review::spec(request);
        if !self.conditions.is_empty() {
            let variable = Datum::json(&spec);
            let steps = config_file::budget();
            let results: Vec<_> =
                self.conditions.iter().map(|condition| condition.holds(("request", &variable), &steps)).collect();
            // A false condition outranks an error in another one.
            if results.contains(&Ok(false)) {
                return Err(AuthzResult::no_opinion(""));
            }
            if let Some(why) = results.into_iter().find_map(Result::err) {
                return Err(self.failed(&why));
            }
        }

        if self.is_beta {
            // v1beta1 spells this field without the `s`.
            spec["group"] = spec.as_object_mut().and_then(|spec| spec.remove("groups")).unwrap_or_default();
        }
        let version = if self.is_beta { "authorization.k8s.io/v1beta1" } else { "authorization.k8s.io/v1" };
        Ok(json!({ "apiVersion": version, "kind": "SubjectAccessReview", "spec": spec }).to_string())
    }

    /// Returns the decision in a response, and how long it may be cached.
    ///
    /// # Errors
    /// Fails if the response is not a review.
    pub fn decision(&self, response: &[u8]) -> Result<(AuthzResult, Duration), String> {
        let review: Value = serde_json::from_slice(response).map_err(|error| format!("invalid response: {error}"))?;
        let status = review.get("status").filter(|status| status.is_object()).ok_or("the response has no status")?;

        let reason = status["reason"].as_str().unwrap_or_default();
        let reason = &reason[..reason.floor_char_boundary(MAX_REASON_BYTES)];

        Ok(match (status["denied"] == true, status["allowed"] == true) {
            (true, _) => (AuthzResult::deny(reason), self.denied_ttl),
            (false, true) => (AuthzResult::allow(reason), self.allowed_ttl),
            (false, false) => (AuthzResult::no_opinion(reason), self.denied_ttl),
        })
    }

    /// Returns the decision that the failure policy prescribes.
    #[must_use]
    pub fn failed(&self, why: &str) -> AuthzResult {
        let reason = format!("authorization webhook {:?} failed: {why}", self.name);
        if self.denies_on_failure { AuthzResult::deny(reason) } else { AuthzResult::no_opinion(reason) }
    }
}

/// Returns a positive duration, or `None` if the field is absent or zero.
fn duration(section: &Section<'_>, field: &str) -> Option<Duration> {
    let text = Some(section.text(field)).filter(|text| !text.is_empty())?;
    let nanos = go_compat::duration::parse_nanos(&text).ok().and_then(|nanos| u64::try_from(nanos).ok());
    if nanos.is_none() {
        section.error(field, format_args!("{text:?} must be a duration such as 30s"));
    }
    nanos.filter(|nanos| *nanos > 0).map(Duration::from_nanos)
}

fn connection(info: &Section<'_>, files: Files<'_>) -> Option<Connection> {
    info.allow_only(&["type", "kubeConfigFile"]);
    info.choose("type", &info.text("type"), &[("KubeConfigFile", ())])?;
    if info.required("kubeConfigFile").ends_with('/') {
        info.error("kubeConfigFile", "must name a file");
    }
    let kubeconfig = referenced_file(info, "kubeConfigFile", files)?;
    Connection::parse(&kubeconfig, files).map_err(|why| info.error("kubeConfigFile", why)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Decision, RequestInfo, User};

    const WEBHOOK: &str = "timeout: 3s, failurePolicy: Deny, subjectAccessReviewVersion: v1, \
                           connectionInfo: {type: KubeConfigFile, kubeConfigFile: /etc/hook.yaml}";

    fn parse(webhook: &str, others: &str) -> Result<AuthorizationConfig, String> {
        let text = format!(
            "apiVersion: apiserver.config.k8s.io/v1\nkind: AuthorizationConfiguration\n\
             authorizers: [{{type: Webhook, name: a, webhook: {{{webhook}}}}}, {others}]"
        );
        let kubeconfig = b"clusters: [{cluster: {server: 'https://a.test'}}]";
        AuthorizationConfig::parse(text.as_bytes(), &|name| (name == "hook.yaml").then(|| kubeconfig.to_vec()))
    }

    #[test]
    fn match_conditions_select_requests() {
        let conditions = r#"matchConditions: [{expression: "request.resourceAttributes.namespace == 'a'"}, {expression: "!('bots' in request.groups)"}]"#;
        let config = parse(&format!("{WEBHOOK}, {conditions}"), "{type: RBAC}").unwrap();
        assert_eq!(config.before_rbac, 1);
        let review = |group: &str, path: &str| {
            let info = RequestInfo::parse("GET", path, &[("labelSelector", "a=b"), ("fieldSelector", "c!=d")]);
            config.webhooks[0].review(&info.attributes(&User::new("ann", &[group]))).map_err(|result| result.decision)
        };
        let sent = review("dev", "/api/v1/namespaces/a/pods").unwrap();
        assert!(
            sent.contains(r#""labelSelector":{"requirements":[{"key":"a","operator":"In","values":["b"]}]}"#),
            "{sent}"
        );
        assert!(
            sent.contains(r#""fieldSelector":{"requirements":[{"key":"c","operator":"NotIn","values":["d"]}]}"#),
            "{sent}"
        );
        assert_eq!(review("dev", "/api/v1/namespaces/b/pods"), Err(Decision::NoOpinion));
        // The first condition fails without resource attributes. A false condition outranks that.
        assert_eq!(review("dev", "/metrics"), Err(Decision::Deny));
        assert_eq!(review("bots", "/metrics"), Err(Decision::NoOpinion));
    }

    #[test]
    fn errors_name_the_field() {
        for (webhook, others, expect) in [
            (WEBHOOK.to_owned(), "{type: Node}", "authorizers: must list RBAC"),
            (WEBHOOK.to_owned(), "{type: AlwaysAllow}", "authorizers[1].type: \"AlwaysAllow\" must be one of"),
            (WEBHOOK.replace("3s", "3"), "{type: RBAC}", "webhook.timeout: \"3\" must be a duration"),
            (WEBHOOK.replace("3s", "1m"), "{type: RBAC}", "webhook.timeout: must be a duration up to 30s"),
            (WEBHOOK.replace("Deny", "Allow"), "{type: RBAC}", "webhook.failurePolicy: "),
            (WEBHOOK.replace("hook.yaml", "b.yaml"), "{type: RBAC}", "kubeConfigFile: add the file to this Secret"),
        ] {
            let error = parse(&webhook, others).unwrap_err();
            assert!(error.contains(expect), "{webhook}: {error}");
        }
    }
}
