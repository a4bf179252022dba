//! `serviceaccounts/token`: issues a token that is bound to a ServiceAccount, and optionally to a pod, secret or node.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/authentication-resources/token-request-v1/>.

use std::sync::Arc;

use api::field::{Errors, Path};
use api::kinds::read::text;
use api::kinds::{self};
use api::meta;
use api_json::{Value, json};
use auth::token::{Reference, TokenSpec, read_request, validate_request};
use jiff::{SignedDuration, Timestamp};
use store::{Freshness, View};

use crate::admission::plugins::node_restriction;
use crate::admission::webhooks;
use crate::object;
use crate::request::options::WriteOptions;
use crate::request::{Object, Reply, Request, decode};
use crate::state::ServerState;
use crate::state::access::hardening;
use crate::status::ApiError;

/// The default lifetime of a token.
const DEFAULT_SECONDS: i64 = 3600;

/// Handles a TokenRequest.
pub(crate) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "CreateOptions")?;
    let mut token_request = decode::object(&request, options.validation)?;
    decode::check_namespace(&request.target, &mut token_request)?;
    api::gates::drop_from_type("io.k8s.api.authentication.v1.TokenRequest", &mut token_request, None);
    if token_request["spec"]["expirationSeconds"].is_null() {
        token_request["spec"]["expirationSeconds"] = DEFAULT_SECONDS.into();
    }

    node_restriction::token(shared, &request, &token_request).await?;
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let account = get_core_object(&view, "serviceaccounts", &request.target.namespace, &request.target.name)?;

    let prepare = |mutated: Value| prepare(shared, &request, &account, mutated);
    let mut token_request = webhooks::prepare_and_admit_unstored(
        shared,
        &request,
        webhooks::Unstored { connects: false, dry_run: options.dry_run },
        token_request,
        prepare,
    )
    .await?;
    let mut spec = read_request(&token_request, shared.tokens.audiences());

    let max_seconds = i64::try_from(shared.config.max_token_seconds).unwrap_or(i64::MAX);
    if spec.seconds > max_seconds {
        let warning = format!("requested expiration of {} seconds shortened to {max_seconds} seconds", spec.seconds);
        request.warnings.add([warning]);
        spec.seconds = max_seconds;
    }

    // The other voters check the token by their own clocks.
    let timeline = clock::timeline();
    let issued_at = timeline.corrected(timeline.now());
    let token = mint(shared, &request, &view, &account, &mut spec, issued_at)?;

    // Admission can take long enough for the signing key to be replaced.
    if request.lifetime.is_withdrawn().await {
        return Err(ApiError::unauthorized());
    }

    token_request["spec"]["expirationSeconds"] = json!(spec.seconds);
    token_request["status"] =
        json!({ "token": token, "expirationTimestamp": meta::time(expiry(issued_at, spec.seconds)) });
    Ok(Reply::created(Object::Served(token_request)))
}

/// Validates a TokenRequest, and fills in its ServiceAccount and default audiences so that policies can check them.
fn prepare(shared: &ServerState, request: &Request, account: &Value, mut object: Value) -> Result<Value, ApiError> {
    let name = meta::name(account);
    let uid = meta::uid(account);

    let mut errors = Errors::new();
    if !["", name].contains(&meta::name(&object)) {
        let why = "must match the service account name if specified";
        errors.invalid(&Path::new("metadata").child("name"), meta::name(&object), why);
    }
    validate_request(&object, &mut errors);
    if !errors.is_empty() {
        return Err(ApiError::invalid("authentication.k8s.io", "TokenRequest", "", &errors));
    }

    if !["", uid].contains(&meta::uid(&object)) {
        let why = format!("the token was requested for UID {}, but the service account has {uid}", meta::uid(&object));
        return Err(ApiError::conflict(&request.target.kind, name, &why));
    }

    meta::set_name(&mut object, name);
    meta::set_namespace(&mut object, meta::namespace(account));
    meta::set(&mut object, "uid", Some(uid.into()));
    meta::set_creation_timestamp(&mut object, meta::time(request.now));
    object["spec"]["audiences"] = json!(read_request(&object, shared.tokens.audiences()).audiences);
    object["status"] = json!({ "token": "", "expirationTimestamp": null });
    Ok(object)
}

fn expiry(now: Timestamp, seconds: i64) -> Timestamp {
    now.checked_add(SignedDuration::from_secs(seconds)).unwrap_or(Timestamp::MAX)
}

/// Signs a token for the account. If `spec` binds the token to an object, checks that object and writes its UID into
/// `spec`. A token that is bound to a pod also names the pod's node.
fn mint(
    shared: &ServerState,
    request: &Request,
    view: &View,
    account: &Value,
    spec: &mut TokenSpec,
    issued_at: Timestamp,
) -> Result<String, ApiError> {
    let target = &request.target;
    let mut node = None;
    if let Some((kind, reference)) = &mut spec.bound {
        let (plural, namespace) = match kind.as_str() {
            "Pod" => ("pods", target.namespace.as_str()),
            "Secret" => ("secrets", target.namespace.as_str()),
            _ => ("nodes", ""),
        };
        let bound = get_core_object(view, plural, namespace, &reference.name)?;
        if kind == "Pod" && text(&bound, "/spec/serviceAccountName") != target.name {
            let why = format!(
                "cannot bind token for serviceaccount {:?} to pod running with different serviceaccount name.",
                target.name
            );
            return Err(ApiError::bad_request(why));
        }

        check_uid(&target.kind, &target.name, reference, meta::uid(&bound))?;
        reference.uid = meta::uid(&bound).to_owned();
        let node_name = text(&bound, "/spec/nodeName");
        node = get_core_object(view, "nodes", "", node_name)
            .ok()
            .filter(|_| kind == "Pod")
            .map(|node| reference_to(&node));
    }

    let id = uuid::Uuid::new_v4().to_string();
    let mut claims = spec.claims(&target.namespace, reference_to(account), node, &id, issued_at.as_second());

    // The CIS benchmark forbids the extension.
    if !hardening::is_on(view) {
        claims.extend_if_pod_default(shared.tokens.audiences());
    }

    request.audit.annotate("authentication.kubernetes.io/issued-credential-id", || format!("JTI={id}"));
    shared.tokens.mint(&claims).map_err(ApiError::internal)
}

/// Rejects a bound object reference whose UID is set and differs from `actual`.
fn check_uid(kind: &kinds::Kind, name: &str, reference: &Reference, actual: &str) -> Result<(), ApiError> {
    if reference.uid.is_empty() || reference.uid == actual {
        return Ok(());
    }

    let expected = &reference.uid;
    let found = actual;
    let why = format!(
        "the UID in the bound object reference ({expected}) does not match the UID in record. The object might have been deleted and then recreated ({found})"
    );
    Err(ApiError::conflict(kind, name, &why))
}

fn reference_to(object: &Value) -> Reference {
    Reference { name: meta::name(object).to_owned(), uid: meta::uid(object).to_owned() }
}

/// Reads an object of the core API group, or fails with 404.
fn get_core_object(view: &View, plural: &str, namespace: &str, name: &str) -> Result<Value, ApiError> {
    let Some(kind) = kinds::by_resource("", "v1", plural) else {
        return Err(ApiError::bad_request(format!("{plural} are not served by this cluster yet")));
    };
    let record = view.get(&object::key(kind, namespace, name)).ok_or_else(|| ApiError::not_found(kind, name))?;
    Ok(object::decode(record))
}
