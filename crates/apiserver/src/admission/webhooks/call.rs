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

/// Calls the webhook with its configured timeout.
///
/// # Errors
/// The reason that the call failed.
pub(super) async fn invoke(
    shared: &ServerState,
    webhook: &Webhook,
    review: &Value,
    uid: &str,
) -> Result<AdmissionResponse, String> {
    let trust = TlsOptions { ca_bundle: &webhook.ca_bundle, ..TlsOptions::default() };
    let body = ExternalServer::of(&webhook.client).post_json(shared, trust, webhook.seconds, review).await?;
    read(&body, uid)
}

fn read(body: &[u8], uid: &str) -> Result<AdmissionResponse, String> {
    let review: Value = serde_json::from_slice(body).map_err(|error| format!("cannot parse the response: {error}"))?;
    let response = review.get("response").ok_or("the AdmissionReview has no response field")?;
    if response["uid"] != uid {
        return Err(format!("expected response.uid={uid:?}, got {}", response["uid"]));
    }
    let string_field = |field: &str| response.get(field).and_then(Value::as_str).unwrap_or_default();
    let patch = match (string_field("patch"), string_field("patchType")) {
        ("", _) => None,
        (patch, "JSONPatch") => {
            Some(STANDARD.decode(patch).map_err(|error| format!("cannot decode the patch: {error}"))?)
        }
        (_, other) => return Err(format!("unsupported patch type {other:?}")),
    };
    let warnings = response
        .get("warnings")
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .map(str::to_owned);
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
