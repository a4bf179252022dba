//! A cache of parsed webhook configurations. It is rebuilt when a configuration changes.

use std::sync::Arc;

use api::{
    kinds::{
        Kind,
        read::{items, text},
        webhook_configuration::{MUTATING, VALIDATING},
    },
    meta,
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use parking_lot::Mutex;
use rules::Rule;
use serde_json::Value;
use store::{Revision, View};

use super::match_rules::Matching;
use crate::{object, status::ApiError};

/// A parsed admission webhook.
#[derive(Debug)]
pub(crate) struct Webhook {
    pub(crate) name: String,
    pub(crate) mutates: bool,
    /// Whether `reinvocationPolicy` is `IfNeeded`.
    pub(crate) reinvoked: bool,
    /// Whether `failurePolicy` is `Ignore`.
    pub(crate) may_fail: bool,
    pub(crate) may_be_dry: bool,
    /// The AdmissionReview version to send.
    pub(crate) review: &'static str,
    pub(crate) seconds: u64,
    /// `clientConfig`.
    pub(crate) client: Value,
    /// The CA bundle in PEM. Empty means the system's roots.
    pub(crate) authority: Vec<u8>,
    pub(crate) matching: Matching,
    pub(crate) conditions: Vec<Rule>,
}

/// Caches the webhooks of the most recently used view.
#[derive(Debug, Default)]
pub struct Registry(Mutex<Known>);

#[derive(Debug, Default)]
struct Known {
    read: Vec<(store::Key, Revision)>,
    webhooks: Arc<[Webhook]>,
}

impl Registry {
    /// Returns the webhooks in `view` in call order, which is by configuration name.
    pub(crate) fn of(&self, view: &View) -> Arc<[Webhook]> {
        let kinds: [&'static Kind; 2] = [&MUTATING, &VALIDATING];
        let prefixes = kinds.map(|kind| object::prefix(kind, ""));
        let records = || prefixes.iter().flat_map(|prefix| view.range(prefix, None));
        let mut known = self.0.lock();
        let same = records().count() == known.read.len()
            && records().zip(&known.read).all(|(record, (key, at))| record.key == *key && record.modified == *at);
        if !same {
            let configured = records().flat_map(|record| {
                let object = object::decode(record);
                let mutates = meta::kind(&object) == MUTATING.kind;
                items(&object, "/webhooks").iter().map(|webhook| Webhook::read(webhook, mutates)).collect::<Vec<_>>()
            });
            *known = Known {
                webhooks: configured.collect(),
                read: records().map(|record| (record.key.clone(), record.modified)).collect(),
            };
        }
        known.webhooks.clone()
    }
}

impl Webhook {
    fn read(webhook: &Value, mutates: bool) -> Self {
        let versions = items(webhook, "/admissionReviewVersions");
        let conditions = items(webhook, "/matchConditions").iter();
        Self {
            name: text(webhook, "/name").to_owned(),
            mutates,
            reinvoked: text(webhook, "/reinvocationPolicy") == "IfNeeded",
            may_fail: text(webhook, "/failurePolicy") == "Ignore",
            may_be_dry: ["None", "NoneOnDryRun"].contains(&text(webhook, "/sideEffects")),
            review: if versions.iter().any(|version| version == "v1") { "v1" } else { "v1beta1" },
            seconds: webhook.get("timeoutSeconds").and_then(Value::as_u64).unwrap_or(10),
            client: webhook["clientConfig"].clone(),
            authority: STANDARD.decode(text(webhook, "/clientConfig/caBundle")).unwrap_or_default(),
            matching: Matching::read(webhook),
            conditions: conditions.map(|one| Rule::stored(text(one, "/expression"))).collect(),
        }
    }

    /// Returns the 500 error for a required webhook that could not be called.
    pub(crate) fn failed(&self, why: &str) -> ApiError {
        ApiError::internal(format!("failed calling webhook {:?}: {why}", self.name))
    }
}
