//! Token, subject and access reviews. These kinds are evaluated and never stored.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/authorization/#checking-api-access>.

use std::sync::Arc;

use api::field::Errors;
use api::kinds::read::text;
use api::meta;
use api_json::{Value, json};
use auth::{User, review};
use store::Freshness;

use super::{managed_fields, token_use};
use crate::request::options::WriteOptions;
use crate::request::{Object, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;
use crate::{authorizer, identity};

/// Handles a review request.
pub(crate) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "CreateOptions")?;
    let mut object = decode::object(&request, options.validation)?;
    if request.target.kind.namespaced() {
        decode::check_name_and_namespace(&request.target, &mut object)?;
    } else {
        meta::set(&mut object, "namespace", None);
    }

    for field in ["uid", "creationTimestamp", "deletionTimestamp", "deletionGracePeriodSeconds", "selfLink"] {
        meta::set(&mut object, field, None);
    }
    meta::set(&mut object, "managedFields", None);

    let mut sent = object.clone();
    let mut reviewed = evaluate(shared, &request, object).await?;
    match request.target.kind.kind() {
        "SelfSubjectReview" => reviewed["metadata"] = json!({ "creationTimestamp": meta::time(request.now) }),
        "SelfSubjectRulesReview" => {}
        _ => {
            managed_fields::record(&request, &options, None, &mut sent)?;
            managed_fields::copy(&sent, &mut reviewed);
        }
    }
    Ok(Reply::created(Object::Served(reviewed)))
}

/// Returns the review with its `status` filled in.
async fn evaluate(shared: &Arc<ServerState>, request: &Request, object: Value) -> Result<Value, ApiError> {
    let user = &request.user;
    match request.target.kind.kind() {
        "SelfSubjectReview" => Ok(review::self_subject(object, user)),
        "TokenReview" => review_token(shared, request, object).await,
        "SelfSubjectRulesReview" => review_rules(shared, object, user).await,
        "SelfSubjectAccessReview" => {
            validate_access_review(request, &object)?;
            authorizer::catch_up(shared, user).await;
            Ok(authorizer::decide(shared, |authorizer| review::self_access(object.clone(), user, authorizer)).await)
        }
        "SubjectAccessReview" | "LocalSubjectAccessReview" => {
            validate_access_review(request, &object)?;
            authorizer::catch_up(shared, user).await;
            Ok(authorizer::decide(shared, |authorizer| review::subject_access(object.clone(), authorizer)).await)
        }
        other => Err(ApiError::internal(format!("no handler for review kind {other}"))),
    }
}

fn validate_access_review(request: &Request, object: &Value) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    review::validate_access(object, request.target.kind.kind(), &mut errors);
    decode::reject_if_invalid(&request.target.kind, "", &errors)
}

async fn review_rules(shared: &ServerState, object: Value, user: &User) -> Result<Value, ApiError> {
    if text(&object, "/spec/namespace").is_empty() {
        return Err(ApiError::bad_request("no namespace on request"));
    }

    authorizer::catch_up(shared, user).await;
    let mut review = shared.authorizers.with(|index, _| review::self_rules(object, user, index));
    // Webhooks cannot list what they allow.
    review["status"]["incomplete"] = shared.access.authorization.get(shared).await.is_some().into();
    Ok(review)
}

/// Evaluates a TokenReview: first as a ServiceAccount token, and then with the external authenticators. An invalid
/// token is reported in the review's status, not as an error.
async fn review_token(shared: &Arc<ServerState>, request: &Request, object: Value) -> Result<Value, ApiError> {
    let bearer = text(&object, "/spec/token").to_owned();
    if bearer.is_empty() {
        return Err(ApiError::bad_request("token is required for TokenReview in authentication"));
    }

    let requested = api::kinds::read::items(&object, "/spec/audiences").iter().filter_map(Value::as_str);
    let requested: Vec<String> = requested.map(str::to_owned).collect();

    let view = shared.storage.read(Freshness::Linearizable).await?;
    let service_account = shared.tokens.user(&view, &bearer, &requested, request.now);
    Ok(match service_account {
        Ok((user, claims)) => {
            if let Some(stale) = token_use::record(shared, &view, &bearer, &claims, request.now) {
                stale.annotate(&request.audit);
            }

            let accepted: &[String] = if requested.is_empty() { shared.tokens.audiences() } else { &requested };
            let audiences: Vec<String> =
                claims.aud.iter().filter(|audience| accepted.contains(audience)).cloned().collect();
            review::token(object, Ok((&user, &audiences)))
        }
        Err(error) => match Box::pin(identity::review(shared, &bearer, &requested)).await {
            Some(Ok((user, audiences))) => review::token(object, Ok((&user, &audiences))),
            Some(Err(why)) => review::token(object, Err(&why)),
            // No external authenticator handles this token, so the first error stands.
            None => review::token(object, Err(&error.to_string())),
        },
    })
}
