//! ServiceAccountNodeAudienceRestriction: a kubelet may request tokens only for audiences that its pod's volumes or
//! their CSI drivers name.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/admission-controllers/#noderestriction>.

use api_json::Value;
use api_views::{CSIDriver, Pod, TokenRequest};

use super::RestrictionError;

/// The verb of the permission to request tokens for other audiences. The resource is the audience, and the name is the
/// ServiceAccount.
pub const REQUEST_VERB: &str = "request-serviceaccounts-token-audience";

/// Returns the requested audience if neither the pod's volumes nor its CSI `drivers` name it. Such an audience needs a
/// separate permission. An empty string means the API's own audience.
///
/// # Errors
/// Fails if the request has several audiences.
pub fn unlisted_audience<'a>(
    request: &'a Value,
    pod: &Value,
    drivers: &[Value],
) -> Result<Option<&'a str>, RestrictionError> {
    let pod = Pod::of(pod);
    let requested = match TokenRequest::of(request).spec().audiences() {
        [] => "",
        [one] => one.as_str().unwrap_or_default(),
        _ => return Err(RestrictionError("node may only request 0 or 1 audiences".to_owned())),
    };

    let sources = pod.spec().volumes().iter().flat_map(|volume| volume.projected().sources());
    let mut tokens = sources.filter_map(|source| source.service_account_token_opt());
    let mut driver_requests = CSIDriver::of_slice(drivers).iter().flat_map(|driver| driver.spec().token_requests());

    let is_named = tokens.any(|token| token.audience() == requested)
        || driver_requests.any(|request| request.audience() == requested);
    Ok((!is_named).then_some(requested))
}

/// Returns the denial message for a user who lacks that permission.
#[must_use]
pub fn denial_message(user: &str, audience: &str) -> String {
    format!(
        "audience {} not found in pod spec volume, {user} is not authorized to request tokens for this audience",
        api::gotext::quote(audience)
    )
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn allows_audiences_named_by_pod_volumes() {
        let token = |audience: Value| json!({ "serviceAccountToken": { "path": "t", "audience": audience } });
        let volume = |sources: &[Value]| json!({ "name": "v", "projected": { "sources": sources } });
        let pod = |volumes: &[Value]| json!({ "spec": { "volumes": volumes } });
        let check = |audiences: &[&str], pod: &Value, expect: Result<Option<&str>, &str>| {
            let request = json!({ "spec": { "audiences": audiences } });
            let drivers = [json!({ "spec": { "tokenRequests": [{ "audience": "driver" }] } })];
            let got = unlisted_audience(&request, pod, &drivers).map_err(|error| error.0);
            assert_eq!(got.as_ref().map(|found| *found).map_err(String::as_str), expect, "{audiences:?} {pod}");
        };

        let vault = pod(&[json!({ "emptyDir": {} }), volume(&[json!({ "secret": {} }), token(json!("vault"))])]);
        check(&["vault"], &vault, Ok(None));
        check(&["other"], &vault, Ok(Some("other")));
        check(&["driver"], &vault, Ok(None));
        check(&[], &vault, Ok(Some("")));
        check(&[], &pod(&[volume(&[token(Value::Null)])]), Ok(None));
        check(&["a", "b"], &vault, Err("node may only request 0 or 1 audiences"));
    }
}
