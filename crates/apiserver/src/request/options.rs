//! Write options: dry run, field manager, field validation and delete options.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/common-parameters/common-parameters/>.

use api::field::{Errors, Path};
use api::strict::Mode;
use api::{managed, object_meta};
use api_json::Value;
use jiff::Timestamp;

use super::Request;
use crate::http::query::Query;
use crate::status::ApiError;

/// Options of a create, update or patch.
#[derive(Clone, Debug)]
pub struct WriteOptions {
    /// Skip the commit.
    pub dry_run: bool,
    /// The field manager.
    pub manager: String,
    /// How unknown fields are handled.
    pub validation: Mode,
    /// Take ownership of conflicting fields in a server-side apply.
    pub force: bool,
    /// When the request arrived.
    pub now: Timestamp,
    /// Leadership term in which the write must be applied.
    pub term: Option<u64>,
    /// The revision of the stored object that a create may replace. No client can set this.
    pub replaces: Option<store::Revision>,
}

impl WriteOptions {
    /// Parses and validates the options of a request.
    ///
    /// # Errors
    /// 422 for an invalid value.
    pub fn of(request: &Request, options_kind: &str) -> Result<Self, ApiError> {
        let query = &request.query;
        let mut errors = Errors::new();
        let dry_run = dry_run(query.all("dryRun"), &mut errors);

        let manager = match query.get("fieldManager") {
            Some(manager) => {
                object_meta::check_field_manager(manager, &Path::new("fieldManager"), &mut errors);
                manager.to_owned()
            }
            None => managed::manager_of_user_agent(&request.user_agent),
        };

        let requested = query.get("fieldValidation").unwrap_or_default();
        let validation = Mode::of(requested).unwrap_or_else(|| {
            errors.not_supported(&Path::new("fieldValidation"), requested, &["", "Ignore", "Strict", "Warn"]);
            Mode::default()
        });

        if !errors.is_empty() {
            return Err(ApiError::invalid("meta.k8s.io", options_kind, "", &errors));
        }

        let force = query.flag("force");
        Ok(Self { dry_run, manager, validation, force, now: request.now, term: request.term, replaces: None })
    }

    /// Returns the commit options.
    #[must_use]
    pub fn commit_options(&self) -> CommitOptions {
        CommitOptions { dry_run: self.dry_run, term: self.term, now: self.now }
    }
}

/// Validates `dryRun`, whose only valid value is `All`.
pub(crate) fn dry_run<'a>(values: impl Iterator<Item = &'a str>, errors: &mut Errors) -> bool {
    let values: Vec<&str> = values.filter(|v| !v.is_empty()).collect();
    for value in values.iter().filter(|v| **v != "All") {
        errors.not_supported(&Path::new("dryRun"), *value, &["All"]);
    }
    !values.is_empty()
}

/// What happens to the dependents of a deleted object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Propagation {
    /// Dependents are kept.
    Orphan,
    /// Dependents are deleted after the owner.
    Background,
    /// Dependents are deleted before the owner.
    Foreground,
}

/// Options of a delete.
#[derive(Clone, Debug, Default)]
pub struct DeleteOptions {
    /// Skip the commit.
    pub dry_run: bool,
    /// Precondition on the object's UID.
    pub uid: Option<String>,
    /// Precondition on the object's resource version.
    pub version: Option<String>,
    /// The grace period in seconds.
    pub grace_seconds: Option<i64>,
    /// What happens to the object's dependents.
    pub propagation: Option<Propagation>,
    /// Set by the legacy `orphanDependents: false`. The response is then 202 if the object is not removed immediately.
    pub responds_accepted: bool,
}

impl DeleteOptions {
    /// Parses the query parameters and the `DeleteOptions` in the body. The body takes precedence.
    ///
    /// # Errors
    /// 400 or 422 if the options are invalid.
    pub fn of(request: &Request) -> Result<Self, ApiError> {
        let body = match &request.body {
            super::Body::Encoded(bytes) if bytes.is_empty() => Value::Null,
            _ => crate::request::decode::parse(request)?,
        };
        Self::read(&body, &request.query)
    }

    /// Parses a `DeleteOptions` body and query parameters. The body takes precedence.
    ///
    /// # Errors
    /// 422 if the options are invalid.
    pub fn read(body: &Value, query: &Query) -> Result<Self, ApiError> {
        if let Some(other) = body["kind"].as_str().filter(|kind| !["", "DeleteOptions"].contains(kind)) {
            // A client that sends another kind, such as a replacement object, did not mean to delete.
            return Err(ApiError::bad_request(format!("the body of a deletion is of kind {other}, not DeleteOptions")));
        }

        let mut errors = Errors::new();
        let in_body = body["dryRun"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let dry_run = dry_run(query.all("dryRun").chain(in_body), &mut errors);

        let policy = body["propagationPolicy"].as_str().or_else(|| query.get("propagationPolicy"));
        let orphan = body["orphanDependents"]
            .as_bool()
            .or_else(|| query.has("orphanDependents").then(|| query.flag("orphanDependents")));
        if policy.is_some() && orphan.is_some() {
            let why = "orphanDependents and deletionPropagation cannot be both set";
            errors.invalid(&Path::new("propagationPolicy"), policy.unwrap_or_default(), why);
        }
        let propagation = propagation(policy, orphan, &mut errors);

        if !errors.is_empty() {
            return Err(ApiError::invalid("meta.k8s.io", "DeleteOptions", "", &errors));
        }

        let precondition = |name: &str| body["preconditions"][name].as_str().map(str::to_owned);
        Ok(Self {
            dry_run,
            uid: precondition("uid"),
            version: precondition("resourceVersion"),
            grace_seconds: grace(body, query)?,
            propagation,
            responds_accepted: orphan == Some(false),
        })
    }

    /// Returns the fields that are set, except `dryRun`, in their API form.
    pub(crate) fn to_json(&self) -> Value {
        let mut options = Value::Null;
        for (name, value) in [("uid", &self.uid), ("resourceVersion", &self.version)] {
            if let Some(value) = value {
                options["preconditions"][name] = value.as_str().into();
            }
        }
        if let Some(seconds) = self.grace_seconds {
            options["gracePeriodSeconds"] = seconds.into();
        }
        if let Some(propagation) = self.propagation {
            options["propagationPolicy"] = format!("{propagation:?}").into();
        }
        options
    }
}

/// Parses the grace period. A non-numeric value is rejected, because the client did not want the default.
fn grace(body: &Value, query: &Query) -> Result<Option<i64>, ApiError> {
    let Some(text) = query.get("gracePeriodSeconds") else { return Ok(body["gracePeriodSeconds"].as_i64()) };
    let number = text.parse().map_err(|_| {
        ApiError::bad_request(format!("gracePeriodSeconds: strconv.ParseInt: parsing {text:?}: invalid syntax"))
    })?;
    Ok(body["gracePeriodSeconds"].as_i64().or(Some(number)))
}

fn propagation(policy: Option<&str>, orphan: Option<bool>, errors: &mut Errors) -> Option<Propagation> {
    match (policy, orphan) {
        (Some("Orphan"), _) | (None, Some(true)) => Some(Propagation::Orphan),
        (Some("Background"), _) | (None, Some(false)) => Some(Propagation::Background),
        (Some("Foreground"), _) => Some(Propagation::Foreground),
        (None, None) => None,
        (Some(other), _) => {
            errors.not_supported(
                &Path::new("propagationPolicy"),
                other,
                &["Foreground", "Background", "Orphan", "nil"],
            );
            None
        }
    }
}

/// Options for committing a write.
#[derive(Clone, Copy, Debug)]
pub struct CommitOptions {
    /// Skip the commit.
    pub dry_run: bool,
    /// Commit only during this leadership term.
    pub term: Option<u64>,
    /// When the request arrived.
    pub now: Timestamp,
}
