//! Field ownership: maintains `metadata.managedFields` on every write, and implements server-side apply.
//!
//! See <https://kubernetes.io/docs/reference/using-api/server-side-apply/>.

use api::kinds::Kind;
use api::kinds::certificate_signing_request::CERTIFICATE_SIGNING_REQUEST;
use api::managed::{self, Scope, Writer};
use api::meta;
use api::schema::Cursor;
use api_json::Value;

use crate::request::options::WriteOptions;
use crate::request::{Request, decode};
use crate::status::ApiError;

/// Records the writer as the manager of the fields that it changed, or of all fields if there is no `old` object.
pub(crate) fn record(
    request: &Request,
    options: &WriteOptions,
    old: Option<&Value>,
    new: &mut Value,
) -> Result<(), ApiError> {
    with_writer(request, options, |ty, writer| managed::update(old, new, ty, writer))
}

/// Replaces the managed fields of `to` with those of `from`.
pub(crate) fn copy(from: &Value, to: &mut Value) {
    meta::set(to, "managedFields", from["metadata"].get("managedFields").cloned());
}

/// Applies a configuration to the live object and returns the result.
///
/// # Errors
/// See [`api::apply::apply`].
pub(crate) fn applied(
    request: &Request,
    options: &WriteOptions,
    live: Option<&Value>,
    config: &Value,
) -> Result<Value, ApiError> {
    decode::check_lists(&request.target.kind, config, live)?;
    let mut object = with_writer(request, options, |ty, writer| {
        api::apply::apply(live, config, ty, writer, options.force).map_err(ApiError::from)
    })??;

    let kind = &request.target.kind;
    if kind.custom().is_none() {
        // The configuration kept its zeros and empty values, which stored objects omit.
        kind.conform(&mut object).map_err(|error| error.status(kind.version(), kind.kind()))?;
    }
    Ok(object)
}

/// Restores the old managed fields if their times are all that an apply changed, so that it writes nothing. Apply
/// cannot tell this itself, because it runs before defaults and admission.
pub(crate) fn discard_time_only_change(old: &Value, new: &mut Value) {
    let without_times = |object: &Value| {
        let mut entries = managed::decode(object).unwrap_or_default();
        entries.iter_mut().for_each(|entry| entry.time.clear());
        let mut object = object.clone();
        meta::set(&mut object, "managedFields", managed::encode(entries));
        object
    };

    if new != old && without_times(new) == without_times(old) {
        copy(old, new);
    }
}

/// Calls `run` with the kind's schema and a description of who is writing. Fails only if the kind has no schema.
fn with_writer<T>(
    request: &Request,
    options: &WriteOptions,
    run: impl FnOnce(Cursor<'_>, &Writer<'_>) -> T,
) -> Result<T, ApiError> {
    let kind = &request.target.kind;
    let schema = kind.schema().ok_or_else(|| ApiError::internal("the kind has no schema"))?;

    let time = meta::time(options.now);
    let api_version = kind.api_version();
    let subresource = request.target.sub.map_or("", |sub| sub.name);
    let writer = Writer {
        manager: &options.manager,
        api_version: &api_version,
        subresource,
        time: &time,
        scope: request.target.sub.map_or_else(|| main_scope(kind), |sub| Scope::Only(kind.writable(sub))),
    };
    Ok(run(schema, &writer))
}

/// Returns the fields that a write to the main resource can change.
fn main_scope(kind: &Kind) -> Scope<'static> {
    // The server fills in the requester, and nothing in the spec can change afterwards.
    if kind.is(&CERTIFICATE_SIGNING_REQUEST) {
        return Scope::Except(&["spec", "status"]);
    }
    Scope::Except(if kind.subresource("status").is_some() { &["status"] } else { &[] })
}
