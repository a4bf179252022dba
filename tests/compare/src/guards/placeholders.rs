//! Fills in the values that differ between cases or servers.
//!
//! | Placeholder | Value |
//! |---|---|
//! | `CASE` | A name that no other case has. It is also the name of the case's node and group. |
//! | `NAMESPACE` | The scenario's namespace |
//! | `API_VERSION` | The subject's API version |
//! | `ADDRESS` | An IP address that no other case has |
//! | `UID:KIND` | The UID of the case's first object of that kind |
//! | `REQUEST:USER,GROUP` | A certificate request. The group is optional. |
//! | `CERTIFICATE` | A certificate |
//!
//! The last three must be a whole string.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Context, Result};
use base64::Engine;
use serde_json::Value;

use crate::api::fixtures::certificate_request;
use crate::json::text;

/// The start of the range that is reserved for benchmarks. No server sends anything there.
const FIRST_ADDRESS: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 1);

/// The values for one case on one server.
#[derive(Clone, Debug)]
pub(super) struct Placeholders {
    pub(super) case: String,
    pub(super) namespace: String,
    api_version: String,
    address: Ipv4Addr,
    /// By kind.
    uids: BTreeMap<String, String>,
}

impl Placeholders {
    pub(super) fn new(number: u32, namespace: &str, api_version: &str) -> Self {
        let address = Ipv4Addr::from_bits(FIRST_ADDRESS.to_bits() + number);
        Self {
            case: format!("case-{number}"),
            namespace: namespace.to_owned(),
            api_version: api_version.to_owned(),
            address,
            uids: BTreeMap::new(),
        }
    }

    pub(super) fn on_created(&mut self, object: &Value) {
        let uid = text(&object["metadata"]["uid"]);
        self.uids.entry(text(&object["kind"]).to_owned()).or_insert_with(|| uid.to_owned());
    }

    pub(super) fn fill(&self, template: &Value) -> Result<Value> {
        Ok(match template {
            Value::String(template) => self.fill_text(template)?.into(),
            Value::Array(items) => items.iter().map(|item| self.fill(item)).collect::<Result<Value>>()?,
            Value::Object(fields) => {
                let filled = fields.iter().map(|(name, value)| Ok((name.clone(), self.fill(value)?)));
                Value::Object(filled.collect::<Result<_>>()?)
            }
            other => other.clone(),
        })
    }

    pub(super) fn fill_text(&self, template: &str) -> Result<String> {
        if let Some(kind) = template.strip_prefix("UID:") {
            return self.uids.get(kind).cloned().with_context(|| format!("the case has no {kind} yet"));
        }
        if template == "CERTIFICATE" {
            let certificate = rcgen::generate_simple_self_signed([self.case.clone()])?.cert.pem();
            return Ok(base64::engine::general_purpose::STANDARD.encode(certificate));
        }
        if let Some(subject) = template.strip_prefix("REQUEST:") {
            let subject = self.fill_text(subject)?;
            let mut names = subject.split(',');
            return certificate_request(names.next().unwrap_or_default(), names.next());
        }

        let filled = template.replace("CASE", &self.case).replace("NAMESPACE", &self.namespace);
        Ok(filled.replace("API_VERSION", &self.api_version).replace("ADDRESS", &self.address.to_string()))
    }
}
