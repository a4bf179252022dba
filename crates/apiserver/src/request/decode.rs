//! Turns a request body into an object that can be stored: parsing, name and namespace checks, defaulting and
//! validation. The rules are in [`api`]. This module runs them in order.

use api::field::{Errors, Path};
use api::kinds::api_service::API_SERVICE;
use api::kinds::custom_resource_definition::CUSTOM_RESOURCE_DEFINITION;
use api::kinds::ip_address::IP_ADDRESS;
use api::kinds::{Kind, NameRule, Subresource};
use api::object_meta::{self, NameCheck};
use api::schema::Cursor;
use api::status::Status;
use api::strict::{self, DecodeError, Mode};
use api::type_info::{self, Type};
use api::{bounds, meta, names, yaml};
use api_json::Value;

use super::route::Target;
use super::{Body, BodyType, Request};
use crate::status::ApiError;

/// Upstream's prefix for YAML parser errors.
const YAML_ERROR: &str = "error converting YAML to JSON";

/// Parses a body according to its content type, without checking its kind.
///
/// # Errors
/// 400 if it is malformed.
pub fn parse(request: &Request) -> Result<Value, ApiError> {
    read(request, None).map(|(value, _)| value)
}

/// Returns the body as JSON, and its duplicate fields. `schema` is the expected one.
fn read(request: &Request, schema: Option<Cursor<'_>>) -> Result<(Value, Vec<String>), ApiError> {
    let body = match &request.body {
        Body::Decoded(value) => return Ok((value.clone(), Vec::new())),
        Body::Encoded(bytes) => bytes,
    };
    match request.body_type {
        BodyType::Protobuf => {
            let value = api::protobuf::decode(body).map_err(|e| malformed("protobuf", &e))?;
            Ok((value, Vec::new()))
        }
        BodyType::Yaml | BodyType::Apply => read_yaml(body, request.body_type, schema),
        _ => strict::parse(body).map_err(|e| malformed("json", &e)),
    }
}

/// Clients often send JSON with a YAML content type. Try the faster JSON parser first, and fall back to YAML on any
/// problem.
fn read_yaml(body: &[u8], body_type: BodyType, schema: Option<Cursor<'_>>) -> Result<(Value, Vec<String>), ApiError> {
    if body.first() == Some(&b'{')
        && let Ok((value, field_errors)) = strict::parse(body)
        && field_errors.is_empty()
    {
        return Ok((value, field_errors));
    }
    let found = yaml::parse(body, schema);
    found.map_err(|why| match body_type {
        BodyType::Apply => ApiError::bad_request(format!("error decoding YAML: {YAML_ERROR}: {why}")),
        _ => malformed("yaml", &format_args!("{YAML_ERROR}: {why}")),
    })
}

fn malformed(what: &str, error: &dyn std::fmt::Display) -> ApiError {
    ApiError::bad_request(format!("error decoding request body: {what}: {error}"))
}

/// Parses the object in the body of a create or update. Adds warnings about dropped fields to the request.
///
/// # Errors
/// 400 if it is malformed, or if its kind does not match the path.
pub fn object(request: &Request, mode: Mode) -> Result<Value, ApiError> {
    let kind = &request.target.kind;
    let sub = request.target.sub;
    let ty = type_of(kind, sub);

    let (mut object, duplicate) = read(request, schema_of(kind, sub))?;
    request.audit.identify(&object);

    let (group, version, name) = match sub.filter(|sub| !sub.version.is_empty()) {
        Some(sub) => (sub.group, sub.version, sub.kind),
        None => (kind.group(), kind.version(), sub.map_or(kind.kind(), |sub| kind.body_kind(sub))),
    };
    if object.is_object() {
        if request.body_type == BodyType::Apply {
            require_type_meta(&object)?;
        }
        check_type(&mut object, group, version, name)?;
    }

    let conformed = match is_full_object(kind, sub) {
        true if request.body_type == BodyType::Apply && kind.custom().is_none() => {
            strict::conform_config(&mut object, ty)
        }
        true => kind.conform(&mut object),
        false => strict::conform(&mut object, ty),
    };
    let unknown = conformed.map_err(|error| match request.body_type {
        // Upstream returns 500 for any apply configuration that does not fit the schema.
        BodyType::Apply => Status::failure(500, "", format!("failed to create typed patch object: {error}"), None),
        _ => error.status(version, name),
    })?;

    let field_errors = match request.body_type {
        BodyType::Apply => check_apply_fields(&object, group, version, name, duplicate, &unknown, mode)?,
        BodyType::Yaml if mode == Mode::Strict => match duplicate_keys_error(&duplicate) {
            Some(field_error) => [vec![field_error], unknown].concat(),
            None => unknown,
        },
        BodyType::Yaml => duplicate.into_iter().chain(unknown).collect(),
        _ if duplicate.is_empty() && unknown.is_empty() => Vec::new(),
        _ => strict::in_order(&request.body.to_bytes(), duplicate, unknown),
    };
    request.warnings.add(apply_field_validation(field_errors, version, name, mode)?);
    Ok(object)
}

/// Returns whether the body is the full object, as it is for `status`.
fn is_full_object(kind: &Kind, sub: Option<&Subresource>) -> bool {
    sub.is_none_or(|sub| kind.is_body_of(sub))
}

fn type_of(kind: &Kind, sub: Option<&Subresource>) -> Option<&'static Type> {
    if is_full_object(kind, sub) { kind.ty() } else { type_info::ty(sub.map_or("", |sub| sub.type_name)) }
}

fn schema_of<'a>(kind: &'a Kind, sub: Option<&Subresource>) -> Option<Cursor<'a>> {
    if is_full_object(kind, sub) { kind.schema() } else { type_of(kind, sub).map(Cursor::from) }
}

/// Combines the duplicate keys of a YAML body into one error.
fn duplicate_keys_error(duplicate: &[String]) -> Option<String> {
    (!duplicate.is_empty()).then(|| format!("{YAML_ERROR}: yaml: unmarshal errors:\n  {}", duplicate.join("\n  ")))
}

/// Returns the field errors of an apply configuration. An unknown field cannot be owned, so it is an error in every
/// mode.
fn check_apply_fields(
    config: &Value,
    group: &str,
    version: &str,
    kind: &str,
    duplicate: Vec<String>,
    unknown: &[String],
    mode: Mode,
) -> Result<Vec<String>, ApiError> {
    if let Some(field_error) = duplicate_keys_error(&duplicate).filter(|_| mode == Mode::Strict) {
        return Err(ApiError::bad_request(format!("error strict decoding YAML: {field_error}")));
    }

    if unknown.is_empty() {
        return Ok(duplicate);
    }

    let path = |field_error: &String| field_error.trim_start_matches("unknown field ").trim_matches('"').to_owned();
    let errors: Vec<String> =
        unknown.iter().map(|field_error| format!(".{}: field not declared in schema", path(field_error))).collect();
    let errors = if errors.len() == 1 { errors.concat() } else { format!("errors:\n  {}", errors.join("\n  ")) };

    let namespace = meta::namespace(config);
    let name = meta::name(config);
    let what = format!("{namespace}/{name}; {group}/{version}, Kind={kind}");
    let message = format!("failed to create typed patch object ({what}): {errors}");
    Err(Status::failure(500, "", message, None).into())
}

/// Drops unknown fields and returns warnings about them.
///
/// # Errors
/// 400 for a value of the wrong type, and for any field error in strict mode.
pub fn conform(
    object: &mut Value,
    type_name: &str,
    version: &str,
    kind: &str,
    mode: Mode,
) -> Result<Vec<String>, ApiError> {
    let unknown = strict::conform(object, type_info::ty(type_name)).map_err(|e| e.status(version, kind))?;
    apply_field_validation(unknown, version, kind, mode)
}

/// Turns field errors into warnings, or into a 400 in strict mode.
fn apply_field_validation(
    mut field_errors: Vec<String>,
    version: &str,
    kind: &str,
    mode: Mode,
) -> Result<Vec<String>, ApiError> {
    field_errors.truncate(strict::FIELD_WARNINGS_MAX);
    match mode {
        Mode::Strict if !field_errors.is_empty() => Err(DecodeError::Strict(field_errors).status(version, kind).into()),
        Mode::Warn => Ok(field_errors),
        Mode::Strict | Mode::Ignore => Ok(Vec::new()),
    }
}

/// Checks that an apply configuration has `apiVersion` and `kind`.
fn require_type_meta(config: &Value) -> Result<(), ApiError> {
    let api_version = meta::api_version(config);
    let kind = meta::kind(config);
    if !api_version.is_empty() && !kind.is_empty() {
        return Ok(());
    }

    let (group, version) = api_version.split_once('/').unwrap_or(("", api_version));
    Err(ApiError::bad_request(format!("invalid object type: {group}/{version}, Kind={kind}")))
}

/// Sets `apiVersion` and `kind`. They may be absent, but must match if present.
fn check_type(object: &mut Value, group: &str, version: &str, kind: &str) -> Result<(), ApiError> {
    let expected = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };

    if let Some(field) =
        ["apiVersion", "kind"].iter().find(|field| !object[field].is_string() && !object[field].is_null())
    {
        let why = format!("couldn't get version/kind; {field} is not a string");
        return Err(ApiError::bad_request(format!(
            "the object provided is unrecognized (must be of type {kind}): {why}"
        )));
    }

    let sent = meta::api_version(object);
    let sent_kind = meta::kind(object);
    if !sent.is_empty() && sent != expected {
        let message =
            format!("the API version in the data ({sent}) does not match the expected API version ({expected})");
        return Err(ApiError::bad_request(message));
    }

    if !sent_kind.is_empty() && sent_kind != kind {
        let message = format!("{sent_kind} in version {version:?} cannot be handled as a {kind}");
        return Err(ApiError::bad_request(message));
    }

    object["apiVersion"] = expected.into();
    object["kind"] = kind.into();
    Ok(())
}

/// Sets the object's name and namespace from the request path.
///
/// # Errors
/// 400 if the object has a different name or namespace.
pub fn check_name_and_namespace(target: &Target, object: &mut Value) -> Result<(), ApiError> {
    let name = meta::name(object);
    if !target.name.is_empty() {
        if !name.is_empty() && name != target.name {
            let url = &target.name;
            let message = format!("the name of the object ({name}) does not match the name on the URL ({url})");
            return Err(ApiError::bad_request(message));
        }
        meta::set_name(object, target.name.as_str());
    }

    check_namespace(target, object)
}

/// Sets the object's namespace from the request path.
///
/// # Errors
/// 400 if the object has a different namespace.
pub(crate) fn check_namespace(target: &Target, object: &mut Value) -> Result<(), ApiError> {
    if !target.kind.namespaced() {
        // Helm charts often set a namespace on every object. Ignore it for cluster-scoped kinds.
        meta::set(object, "namespace", None);
        return Ok(());
    }

    let namespace = meta::namespace(object);
    if !namespace.is_empty() && namespace != target.namespace {
        const MESSAGE: &str = "the namespace of the provided object does not match the namespace sent on the request";
        return Err(ApiError::bad_request(MESSAGE));
    }

    meta::set_namespace(object, target.namespace.as_str());
    Ok(())
}

/// Checks that an updated object has a name.
///
/// # Errors
/// 400 if it has none.
pub(crate) fn require_name(target: &Target, object: &Value) -> Result<(), ApiError> {
    if meta::name(object).is_empty() {
        let url = &target.name;
        let why = format!("the name of the object ({url} based on URL) was undeterminable: name must be provided");
        return Err(ApiError::bad_request(why));
    }
    Ok(())
}

/// Groups whose objects may have finalizers with any name, like custom resources.
const LENIENT: [&str; 6] = [
    "admissionregistration.k8s.io",
    "apiextensions.k8s.io",
    "apiregistration.k8s.io",
    "coordination.k8s.io",
    "node.k8s.io",
    "policy",
];

/// Kinds whose name has a fixed form, so that it cannot be generated.
const FIXED_NAMES: [&Kind; 3] = [&API_SERVICE, &CUSTOM_RESOURCE_DEFINITION, &IP_ADDRESS];

/// Validates a new object.
///
/// # Errors
/// 422 with all validation errors.
pub fn validate(kind: &Kind, object: &Value) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    check_metadata(kind, object, &mut errors);
    kind.validate(object, None, &mut errors);
    reject_if_invalid(kind, meta::name(object), &errors)
}

/// Validates the metadata of a new object, or of a kind's Scale.
pub(crate) fn check_metadata(kind: &Kind, object: &Value, errors: &mut Errors) {
    object_meta::validate(object, kind.namespaced(), name_check(kind), errors);
    check_fixed_name(kind, object, errors);
    if restricts_finalizer_names(kind) {
        object_meta::check_finalizer_names(object, None, errors);
    }
}

fn check_fixed_name(kind: &Kind, object: &Value, errors: &mut Errors) {
    let prefix = meta::generate_name(object);
    if !prefix.is_empty() && FIXED_NAMES.iter().any(|fixed| fixed.is(kind)) {
        errors.invalid(&Path::new("metadata").child("generateName"), prefix, "a name of this kind cannot be generated");
    }
}

fn restricts_finalizer_names(kind: &Kind) -> bool {
    kind.custom().is_none() && !LENIENT.contains(&kind.group()) && (kind.group(), kind.kind()) != ("", "Event")
}

/// Validates an update. `part` is the subresource, or empty.
pub fn check_update(kind: &Kind, part: &str, new: &Value, old: &Value, errors: &mut Errors) {
    object_meta::validate_update(new, old, errors);
    if meta::generate_name(new) != meta::generate_name(old) {
        object_meta::check_generate_name(new, name_check(kind), errors);
        check_fixed_name(kind, new, errors);
    }
    if restricts_finalizer_names(kind) {
        object_meta::check_finalizer_names(new, Some(old), errors);
    }
    kind.validate(new, Some(old), errors);
    match kind.hooks().validate_subresource.filter(|_| !part.is_empty()) {
        Some(validate) => validate(part, new, old, errors),
        None => (kind.hooks().validate_update)(new, old, errors),
    }
}

/// Checks the number of list items, before defaults and managed fields multiply their size.
///
/// # Errors
/// 422 if there are too many.
pub(crate) fn check_lists(kind: &Kind, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    bounds::check_lists(new, old, &mut errors);
    reject_if_invalid(kind, meta::name(new), &errors)
}

/// Applies defaults to an object that is being written.
///
/// # Errors
/// 422 if they are too large.
pub(crate) fn apply_defaults(kind: &Kind, object: &mut Value) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    if let Err(error) = kind.try_default(object) {
        errors.forbidden(&Path::new(""), error.to_string());
    }
    reject_if_invalid(kind, meta::name(object), &errors)
}

/// Checks that an object in its final form can be read back.
///
/// # Errors
/// 422 if it is nested too deep.
pub(crate) fn check_depth(kind: &Kind, new: &Value, old: Option<&Value>) -> Result<(), ApiError> {
    let mut errors = Errors::new();
    bounds::check_depth(new, old, &mut errors);
    reject_if_invalid(kind, meta::name(new), &errors)
}

/// Converts validation errors to an API error.
///
/// # Errors
/// 422 if `errors` is not empty.
pub fn reject_if_invalid(kind: &Kind, name: &str, errors: &Errors) -> Result<(), ApiError> {
    if errors.is_empty() { Ok(()) } else { Err(ApiError::invalid(kind.group(), kind.kind(), name, errors)) }
}

fn name_check(kind: &Kind) -> NameCheck {
    match kind.name_rule() {
        NameRule::DnsLabel => |name, prefix| names::dns1123_label(&name_to_validate(name, prefix)),
        NameRule::DnsSubdomain => |name, prefix| names::dns1123_subdomain(&name_to_validate(name, prefix)),
        NameRule::PathSegment => |name, prefix| match prefix {
            true => names::path_segment_prefix(name),
            false => names::path_segment(name),
        },
        NameRule::Any => |_, _| Vec::new(),
    }
}

/// Returns the text to validate for a name. A `generateName` prefix may end in a dash, because a suffix follows.
fn name_to_validate(name: &str, prefix: bool) -> String {
    if prefix { names::mask_trailing_dash(name) } else { name.to_owned() }
}
