//! Calls an admission webhook and parses its response.

use api_json::Value;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use crate::egress::{ExternalServer, TlsOptions};
use crate::state::ServerState;
use crate::state::webhooks::Webhook;

/// A webhook's response.
#[derive(Debug, Default)]
pub(super) struct AdmissionResponse {
    pub(super) allowed: bool,
    /// The reason for a denial.
    pub(super) status: Value,
    /// The mutation, as a JSON Patch.
    pub(super) patch: Option<Vec<u8>>,
    pub(super) warnings: Vec<String>,
}

/// Why a call produced no usable response.
#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    #[error("{0}")]
    Request(String),
    #[error("cannot parse the response: {0}")]
    Json(#[from] serde_json::Error),
    #[error("the AdmissionReview has no response field")]
    NoResponse,
    #[error("expected response.uid={expected:?}, got {actual}")]
    WrongUid { expected: String, actual: Value },
    #[error("cannot decode the patch: {0}")]
    PatchEncoding(#[from] base64::DecodeError),
    #[error("unsupported patch type {0:?}")]
    PatchType(String),
}

/// Calls the webhook with its configured timeout.
pub(super) async fn invoke(
    shared: &ServerState,
    webhook: &Webhook,
    review: &Value,
    uid: &str,
) -> Result<AdmissionResponse, CallError> {
    let trust = TlsOptions { ca_bundle: &webhook.ca_bundle, ..TlsOptions::default() };
    let server = ExternalServer::of(&webhook.client);
    let body = server.post_json(shared, trust, webhook.seconds, review).await.map_err(CallError::Request)?;
    read(&body, uid)
}

fn read(body: &[u8], uid: &str) -> Result<AdmissionResponse, CallError> {
    let review: Value = serde_json::from_slice(body)?;
    let response = review.get("response").ok_or(CallError::NoResponse)?;
    if response["uid"] != uid {
        return Err(CallError::WrongUid { expected: uid.to_owned(), actual: response["uid"].clone() });
    }

    let string_field = |field: &str| response.get(field).and_then(Value::as_str).unwrap_or_default();
    let patch = match (string_field("patch"), string_field("patchType")) {
        ("", _) => None,
        (patch, "JSONPatch") => Some(STANDARD.decode(patch)?),
        (_, other) => return Err(CallError::PatchType(other.to_owned())),
    };

    let warnings = response["warnings"].as_array().into_iter().flatten().filter_map(Value::as_str).map(str::to_owned);
    Ok(AdmissionResponse {
        allowed: response.get("allowed") == Some(&Value::Bool(true)),
        status: response.get("status").cloned().unwrap_or_default(),
        patch: patch.filter(|patch| !is_empty_patch(patch)),
        warnings: warnings.collect(),
    })
}

/// Returns whether a JSON Patch has no operations. Go encodes an empty list of them as `null`.
fn is_empty_patch(patch: &[u8]) -> bool {
    serde_json::from_slice::<Option<Vec<Value>>>(patch)
        .is_ok_and(|operations| operations.unwrap_or_default().is_empty())
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn patch_without_operations_is_no_mutation() {
        let remove = r#"[{"op":"remove","path":"/a"}]"#;
        for (patch, is_kept) in [("null", false), ("[]", false), (" [ ]\n", false), (remove, true), ("{}", true)] {
            let response = json!({ "uid": "u", "patchType": "JSONPatch", "patch": STANDARD.encode(patch) });
            let body = json!({ "response": response }).to_string();
            assert_eq!(read(body.as_bytes(), "u").unwrap().patch.is_some(), is_kept, "{patch}");
        }
    }
}
