//! Runs admission policies and webhooks on a write. See
//! <https://kubernetes.io/docs/reference/access-authn-authz/extensible-admission-controllers/>.
//!
//! The mutating ones see the object as the client sent it, with defaults, and before it is validated. The validating
//! ones see it as it would be stored.

use api::kinds::Kind;
use api::kinds::webhook_configuration::GROUP;
use api::kinds::workload::scale;
use api::meta;
use api::status::Status;
use api_cel::Datum;
use api_json::{Value, json};
use futures::future::try_join_all;
use store::{Freshness, Op, Revision, View};

use super::matching::{AdmissionRequest, Change, Operation, conditions_hold};
use super::policies;
use crate::object;
use crate::request::route::Verb;
use crate::request::{Request, decode};
use crate::state::ServerState;
use crate::state::webhooks::Webhook;
use crate::status::ApiError;

mod call;

/// The state of dynamic admission (policies and webhooks) for one write.
#[derive(Debug)]
pub struct DynamicAdmission<'a> {
    request: &'a Request,
    connects: bool,
    deletes: bool,
    dry_run: bool,
    /// The last new and old objects that passed validation.
    allowed: Option<(Value, Value)>,
}

impl<'a> DynamicAdmission<'a> {
    /// Creates the admission state for a request.
    #[must_use]
    pub fn new(request: &'a Request, deletes: bool, dry_run: bool) -> Self {
        Self { request, connects: false, deletes, dry_run, allowed: None }
    }

    /// Returns whether the decision needs a conversion that is still pending.
    pub(crate) fn needs_conversion(&self) -> bool {
        self.request.conversions.has_pending()
    }

    /// Runs the pending conversions.
    ///
    /// # Errors
    /// Fails if a conversion fails.
    pub(crate) async fn convert(&self, shared: &ServerState) -> Result<(), ApiError> {
        self.request.conversions.fetch(shared).await
    }

    fn operation(&self, change: Change<'_>) -> Operation {
        if self.connects {
            Operation::Connect
        } else if self.deletes {
            Operation::Delete
        } else if change.old.is_null() {
            Operation::Create
        } else {
            Operation::Update
        }
    }

    /// Returns the new and the old object of a write, in the request's version.
    ///
    /// # Errors
    /// Fails if a conversion is still pending.
    pub(crate) fn change(&self, view: &View, op: &Op) -> Result<(Value, Value), ApiError> {
        let (Op::Put { key, .. } | Op::Delete(key)) = op else { return Ok(Default::default()) };
        let old = match view.get(key) {
            Some(record) if self.request.verb != Verb::Create => self.request.served(record)?,
            _ => Value::Null,
        };
        if self.deletes {
            return Ok((Value::Null, old));
        }

        let Some(record) = object::record(op.clone(), None, Revision(0)) else { return Ok((Value::Null, old)) };
        let mut new = self.request.served(&record)?;

        // The write has no revision until it is committed.
        let version = if old.is_null() { None } else { Some(meta::resource_version(&old).into()) };
        meta::set(&mut new, "resourceVersion", version);
        Ok((new, old))
    }

    /// Returns whether any webhook or policy might apply. Cheap if there are none.
    #[must_use]
    pub fn may_apply(&self, shared: &ServerState, view: &View) -> bool {
        let has_any = || !shared.webhooks.of(view).is_empty() || policies::any_bound(shared, view);
        // All webhooks and policies share one key prefix, which is usually empty.
        let exist = view.range(&format!("{GROUP}/"), None).next().is_some();
        exist && self.request.target.kind.group() != GROUP && has_any()
    }

    fn admission_request<'b>(&'b self, shared: &'b ServerState, change: Change<'b>) -> AdmissionRequest<'b> {
        let operation = self.operation(change);
        let version = &self.request.target.kind;
        AdmissionRequest { request: self.request, operation, change, dry_run: self.dry_run, version, shared }
    }

    /// Runs the mutating policies and webhooks, and returns the resulting object.
    ///
    /// # Errors
    /// A denial, or the reason that a webhook could not be called.
    pub async fn mutate(
        &self,
        shared: &ServerState,
        view: &View,
        whole: &Value,
        old: &Value,
    ) -> Result<Value, ApiError> {
        let webhooks = shared.webhooks.of(view);
        let new = self.visible_object(whole);
        let old = self.visible_object(old);

        let mut object =
            policies::mutate(shared, view, &self.admission_request(shared, Change { new: &new, old: &old }))?;
        if object != new {
            self.normalize(&mut object)?;
        }

        let mutating: Vec<&Webhook> = webhooks.iter().filter(|webhook| webhook.mutates).collect();
        let mut changed_after = vec![false; mutating.len()];
        for (index, webhook) in mutating.iter().enumerate() {
            if self.call_mutating(shared, view, webhook, &mut object, &old).await? {
                changed_after[..index].fill(true);
            }
        }

        // Webhooks with `reinvocationPolicy: IfNeeded` run once more if a later one changed the object.
        for (webhook, is_outdated) in mutating.iter().zip(changed_after) {
            if webhook.reinvoked && is_outdated {
                self.call_mutating(shared, view, webhook, &mut object, &old).await?;
            }
        }

        // For `scale`, admission saw only the Scale, so its changes must be applied to the whole object.
        if !self.is_scale() {
            return Ok(object);
        }
        let mut scaled = whole.clone();
        if object != new {
            scale::apply(&self.request.target.kind, &mut scaled, &object);
        }
        Ok(scaled)
    }

    /// Runs the validating policies and webhooks. For a deletion, which has nothing to mutate, the mutating webhooks are
    /// called first.
    ///
    /// # Errors
    /// See [`Self::mutate`].
    pub async fn validate(&mut self, shared: &ServerState, view: &View, change: Change<'_>) -> Result<(), ApiError> {
        let objects = (self.visible_object(change.new), self.visible_object(change.old));
        if self.allowed.as_ref() == Some(&objects) {
            return Ok(());
        }
        if self.deletes {
            self.mutate(shared, view, change.new, change.old).await?;
        }

        let webhooks = shared.webhooks.of(view);
        let (new, old) = &objects;
        let change = Change { new, old };
        let policy_warnings = policies::check(shared, view, &self.admission_request(shared, change))?;
        self.request.warnings.add(policy_warnings);

        let validating: Vec<&Webhook> = webhooks.iter().filter(|webhook| !webhook.mutates).collect();
        let calls = validating.iter().map(|webhook| self.call_webhook(shared, view, webhook, change));
        try_join_all(calls).await?;

        self.allowed = Some(objects);
        Ok(())
    }

    fn is_scale(&self) -> bool {
        self.request.target.sub.is_some_and(|sub| sub.name == scale::NAME)
    }

    /// Returns the object as admission sees it. For `scale`, that is the Scale.
    fn visible_object(&self, object: &Value) -> Value {
        if self.is_scale() && !object.is_null() { scale::of(&self.request.target.kind, object) } else { object.clone() }
    }

    /// Drops unknown fields from a mutated object and applies defaults, so that the next webhook sees a well-formed one.
    fn normalize(&self, object: &mut Value) -> Result<(), ApiError> {
        let kind = &self.request.target.kind;
        let body_kind = self.request.target.sub.map_or(kind.kind(), |sub| kind.body_kind(sub));
        if !object.is_object() {
            return Err(ApiError::internal("the result of mutating admission is not an object"));
        }

        if body_kind == kind.kind() {
            kind.conform(object).map_err(ApiError::internal)?;
            decode::apply_defaults(kind, object)?;
        }
        Ok(())
    }

    /// Calls a mutating webhook. Returns whether it changed the object.
    async fn call_mutating(
        &self,
        shared: &ServerState,
        view: &View,
        webhook: &Webhook,
        object: &mut Value,
        old: &Value,
    ) -> Result<bool, ApiError> {
        let Some((response, version)) = self.call_webhook(shared, view, webhook, Change { new: object, old }).await?
        else {
            return Ok(false);
        };
        let Some(patch) = response.patch else { return Ok(false) };
        if object.is_null() {
            let why = "attempted to modify the object, which is not supported for this operation";
            return Err(ApiError::internal(format!("admission webhook {:?} {why}", webhook.name)));
        }

        let input = self.admission_request(shared, Change { new: object, old });
        let mut patched = input.in_version(&version, object)?;
        api::patch::json(&mut patched, &patch).map_err(|status| webhook.failed(&status.message))?;
        let mut changed = input.convert_back(&version, patched)?;
        self.normalize(&mut changed)?;

        let is_changed = changed != *object;
        *object = changed;
        Ok(is_changed)
    }

    /// Calls one webhook. Returns `None` if it does not match, or if it failed and its failure policy is `Ignore`.
    async fn call_webhook(
        &self,
        shared: &ServerState,
        view: &View,
        webhook: &Webhook,
        change: Change<'_>,
    ) -> Result<Option<(call::AdmissionResponse, Kind)>, ApiError> {
        let input = self.admission_request(shared, change);
        let Some(version) = webhook.matching.matching_version(&input, view) else { return Ok(None) };
        let new = input.in_version(&version, change.new)?;
        let old = input.in_version(&version, change.old)?;
        let input = AdmissionRequest { change: Change { new: &new, old: &old }, version: &version, ..input };

        if !webhook.conditions_match(&input)? {
            return Ok(None);
        }
        if self.dry_run && !webhook.supports_dry_run {
            let message = format!("admission webhook {:?} does not support dry run", webhook.name);
            return Err(ApiError::bad_request(message));
        }

        let uid = uuid::Uuid::new_v4().to_string();
        let mut outcome = call::invoke(shared, webhook, &review(webhook, &uid, &input), &uid).await;
        if let Ok(response) = &mut outcome {
            self.request.warnings.add(std::mem::take(&mut response.warnings));
        }

        match outcome {
            Ok(response) if response.allowed => Ok(Some((response, version))),
            Ok(response) => Err(denied(&webhook.name, api_views::Status::of(&response.status))),
            Err(why) if webhook.ignore_failure => {
                tracing::warn!(
                    webhook = webhook.name,
                    why = why.to_string(),
                    "webhook call failed; ignored because of its failure policy"
                );
                Ok(None)
            }
            Err(why) => Err(webhook.failed(&format!("failed to call webhook: {why}"))),
        }
    }
}

/// How to admit an object that is not stored.
#[derive(Clone, Copy)]
pub(crate) struct Unstored {
    /// Whether the operation is `CONNECT` instead of `CREATE`.
    pub(crate) connects: bool,
    pub(crate) dry_run: bool,
}

/// Runs admission on an object that is not stored: an eviction, a binding, a token request or connect options. Returns
/// the resulting object.
///
/// # Errors
/// See [`DynamicAdmission::mutate`].
pub(crate) async fn admit_unstored(
    shared: &ServerState,
    request: &Request,
    options: Unstored,
    object: Value,
) -> Result<Value, ApiError> {
    prepare_and_admit_unstored(shared, request, options, object, Ok).await
}

/// Like [`admit_unstored`], but calls `prepare` between mutating and validating admission.
///
/// # Errors
/// Also returns the error of `prepare`.
pub(crate) async fn prepare_and_admit_unstored(
    shared: &ServerState,
    request: &Request,
    Unstored { connects, dry_run }: Unstored,
    object: Value,
    prepare: impl FnOnce(Value) -> Result<Value, ApiError>,
) -> Result<Value, ApiError> {
    let view = shared.storage.read(Freshness::Any).await?;
    let mut admission = DynamicAdmission { connects, ..DynamicAdmission::new(request, false, dry_run) };
    if !admission.may_apply(shared, &view) {
        return prepare(object);
    }

    let object = prepare(admission.mutate(shared, &view, &object, &Value::Null).await?)?;
    admission.validate(shared, &view, Change { new: &object, old: &Value::Null }).await?;
    Ok(object)
}

/// Builds the AdmissionReview request.
fn review(webhook: &Webhook, uid: &str, input: &AdmissionRequest<'_>) -> Value {
    let mut request = input.info();
    request["uid"] = uid.into();
    request["object"] = input.change.new.clone();
    request["oldObject"] = input.change.old.clone();
    json!({ "apiVersion": format!("admission.k8s.io/{}", webhook.review), "kind": "AdmissionReview", "request": request })
}

/// Returns the error for a webhook's denial.
fn denied(webhook: &str, status: &api_views::Status) -> ApiError {
    let denial = format!("admission webhook {webhook:?} denied the request");
    let message = match (status.message(), status.reason()) {
        ("", "") => format!("{denial} without explanation"),
        ("", reason) => format!("{denial}: {reason}"),
        (message, _) => format!("{denial}: {message}"),
    };

    let code = u16::try_from(status.code()).ok().filter(|code| (400..600).contains(code)).unwrap_or(400);
    Status::failure(code, status.reason(), message, None).into()
}

impl Webhook {
    /// Returns whether the webhook's match conditions hold.
    fn conditions_match(&self, input: &AdmissionRequest<'_>) -> Result<bool, ApiError> {
        if self.conditions.is_empty() {
            return Ok(true);
        }

        let new = Datum::json(input.change.new);
        let old = Datum::json(input.change.old);
        let request = Datum::json(&input.info());
        let authorizer = input.authorizer();
        let variables = [("object", &new), ("oldObject", &old), ("request", &request), ("authorizer", &authorizer)];

        match conditions_hold(&self.conditions, &variables) {
            Err(_) if self.ignore_failure => Ok(false),
            holds => holds.map_err(|why| self.failed(&format!("a match condition cannot be evaluated: {why}"))),
        }
    }
}
