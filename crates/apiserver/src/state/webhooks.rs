//! A cache of parsed webhook configurations. It is rebuilt when a configuration changes.

use std::sync::Arc;

use api::kinds::Kind;
use api::kinds::read::{items, text};
use api::kinds::webhook_configuration::{MUTATING, VALIDATING};
use api::meta;
use api_cel::Rule;
use api_json::Value;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use store::{Revision, View};

use super::match_rules::MatchCriteria;
use crate::object;
use crate::status::ApiError;

/// A parsed admission webhook.
#[derive(Debug)]
pub(crate) struct Webhook {
    pub(crate) name: String,
    pub(crate) mutates: bool,
    /// Whether `reinvocationPolicy` is `IfNeeded`.
    pub(crate) reinvoked: bool,
    /// Whether `failurePolicy` is `Ignore`.
    pub(crate) ignore_failure: bool,
    pub(crate) supports_dry_run: bool,
    /// The AdmissionReview version to send.
    pub(crate) review: &'static str,
    pub(crate) seconds: u64,
    /// `clientConfig`.
    pub(crate) client: Value,
    /// The CA bundle in PEM. Empty means the system's roots.
    pub(crate) ca_bundle: Vec<u8>,
    pub(crate) matching: MatchCriteria,
    pub(crate) conditions: Vec<Rule>,
}

/// Caches the webhooks of the most recently used view.
#[derive(Debug, Default)]
pub struct Registry(Mutex<CachedWebhooks>);

#[derive(Debug, Default)]
struct CachedWebhooks {
    read: Vec<(store::Key, Revision)>,
    webhooks: Arc<[Webhook]>,
}

impl Registry {
    /// Returns the webhooks in `view` in call order, which is by configuration name.
    pub(crate) fn of(&self, view: &View) -> Arc<[Webhook]> {
        let kinds: [&'static Kind; 2] = [&MUTATING, &VALIDATING];
        let prefixes = kinds.map(|kind| object::prefix(kind, ""));
        let records = || prefixes.iter().flat_map(|prefix| view.range(prefix, None));

        let mut cached = self.0.lock();
        let is_current = records().count() == cached.read.len()
            && records().zip(&cached.read).all(|(record, (key, at))| record.key == *key && record.modified == *at);
        if !is_current {
            let configured = records().flat_map(|record| Webhook::read_all(&object::decode(record)));
            *cached = CachedWebhooks {
                webhooks: configured.collect(),
                read: records().map(|record| (record.key.clone(), record.modified)).collect(),
            };
        }

        cached.webhooks.clone()
    }
}

impl Webhook {
    /// Parses a configuration. A webhook without rules matches no request, unlike a policy binding, so it is left out.
    /// Tekton and Knative install such webhooks, and add the rules once their server runs.
    fn read_all(configuration: &Value) -> Vec<Self> {
        let mutates = meta::kind(configuration) == MUTATING.kind();
        let active = items(configuration, "/webhooks").iter().filter(|webhook| !items(webhook, "/rules").is_empty());
        active.map(|webhook| Self::read(webhook, mutates)).collect()
    }

    fn read(webhook: &Value, mutates: bool) -> Self {
        let versions = items(webhook, "/admissionReviewVersions");
        let conditions = items(webhook, "/matchConditions").iter();
        Self {
            name: text(webhook, "/name").to_owned(),
            mutates,
            reinvoked: text(webhook, "/reinvocationPolicy") == "IfNeeded",
            ignore_failure: text(webhook, "/failurePolicy") == "Ignore",
            supports_dry_run: ["None", "NoneOnDryRun"].contains(&text(webhook, "/sideEffects")),
            review: if versions.iter().any(|version| version == "v1") { "v1" } else { "v1beta1" },
            seconds: webhook.get("timeoutSeconds").and_then(Value::as_u64).unwrap_or(10),
            client: webhook["clientConfig"].clone(),
            ca_bundle: STANDARD.decode(text(webhook, "/clientConfig/caBundle")).unwrap_or_default(),
            matching: MatchCriteria::read(webhook),
            conditions: conditions.map(|one| Rule::stored_untyped(text(one, "/expression"))).collect(),
        }
    }

    /// Returns the 500 error for a required webhook that could not be called.
    pub(crate) fn failed(&self, why: &str) -> ApiError {
        ApiError::internal(format!("failed calling webhook {:?}: {why}", self.name))
    }
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn webhook_without_rules_is_never_called() {
        let rule = json!({ "operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*"] });
        let webhooks =
            json!([{ "name": "absent" }, { "name": "empty", "rules": [] }, { "name": "all", "rules": [rule] }]);
        let read = Webhook::read_all(&json!({ "kind": MUTATING.kind(), "webhooks": webhooks }));
        assert_eq!(read.iter().map(|one| (one.name.as_str(), one.mutates)).collect::<Vec<_>>(), [("all", true)]);
    }
}
