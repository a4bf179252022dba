//! The syntax of `registries.yaml`. Every value may be null, as in the templates that users copy.

use std::collections::BTreeMap;

use serde::de::{Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer};

pub(super) type UnknownKeys = BTreeMap<String, IgnoredAny>;

#[derive(Default, Deserialize)]
pub(super) struct Document {
    pub(super) mirrors: Option<BTreeMap<String, Option<MirrorEntry>>>,
    pub(super) configs: Option<BTreeMap<String, Option<ConfigEntry>>>,
    #[serde(flatten)]
    pub(super) unknown: UnknownKeys,
}

#[derive(Default, Deserialize)]
pub(super) struct MirrorEntry {
    pub(super) endpoint: Option<Vec<String>>,
    pub(super) rewrite: Option<BTreeMap<String, String>>,
    #[serde(flatten)]
    pub(super) unknown: UnknownKeys,
}

#[derive(Default, Deserialize)]
pub(super) struct ConfigEntry {
    pub(super) auth: Option<AuthEntry>,
    pub(super) tls: Option<TlsEntry>,
    #[serde(flatten)]
    pub(super) unknown: UnknownKeys,
}

#[derive(Default, Deserialize)]
pub(super) struct AuthEntry {
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
    /// `USERNAME:PASSWORD` in base64.
    pub(super) auth: Option<String>,
    pub(super) identity_token: Option<String>,
    #[serde(flatten)]
    pub(super) unknown: UnknownKeys,
}

#[derive(Default, Deserialize)]
pub(super) struct TlsEntry {
    pub(super) ca_file: Option<String>,
    pub(super) cert_file: Option<String>,
    pub(super) key_file: Option<String>,
    #[serde(default, deserialize_with = "plain_or_quoted")]
    pub(super) insecure_skip_verify: Option<bool>,
    #[serde(flatten)]
    pub(super) unknown: UnknownKeys,
}

/// Reads a Boolean that a template may have put in quotes.
fn plain_or_quoted<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<bool>, D::Error> {
    let text = Option::<String>::deserialize(deserializer)?;
    text.map(|text| serde_saphyr::from_str(&text).map_err(D::Error::custom)).transpose()
}
