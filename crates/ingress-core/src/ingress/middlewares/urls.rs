//! The Middlewares that redirect, or that check or change the path.

use api_json::Value;
use serde::Deserialize;

use super::{Pipeline, SpecError, parse_each};
use crate::ingress::Environment;
use crate::ingress::values::{line, token};
use crate::options::{PathEdit, Step, UrlEdit, UrlRedirect};

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct RedirectSchemeSpec {
    scheme: String,
    port: String,
    permanent: bool,
}

pub(super) fn redirect_scheme(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = RedirectSchemeSpec::deserialize(spec)?;
    let port = match (spec.scheme.as_str(), spec.port.as_str()) {
        ("", _) => return Err(SpecError::Expected("scheme", "set")),
        (_, "") | ("http", "80") | ("https", "443") => None,
        (_, port) => Some(port.parse().map_err(|_| SpecError::Expected("port", "a port number"))?),
    };

    let edit = UrlEdit::Scheme(token(&spec.scheme)?, port);
    pipeline.push(Step::Redirect(UrlRedirect { edit, permanent: spec.permanent }))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ReplacementSpec {
    regex: String,
    replacement: String,
    permanent: bool,
}

pub(super) fn redirect_regex(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = ReplacementSpec::deserialize(spec)?;
    let edit = UrlEdit::Replace(pipeline.pattern(&spec.regex)?, line(&spec.replacement)?);

    pipeline.push(Step::Redirect(UrlRedirect { edit, permanent: spec.permanent }))
}

pub(super) fn replace_path_regex(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = ReplacementSpec::deserialize(spec)?;
    let edit = PathEdit::Replace(pipeline.pattern(spec.regex.trim())?, encoded_path(spec.replacement.trim())?);

    pipeline.push(Step::Path(edit))
}

/// Traefik takes all of the text as a path, so a question mark does not start a query.
fn encoded_path(text: &str) -> Result<String, SpecError> {
    Ok(line(text)?.replace('?', "%3F").replace('#', "%23").replace(' ', "%20"))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct ReplacePathSpec {
    path: String,
}

pub(super) fn replace_path(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = ReplacePathSpec::deserialize(spec)?;
    pipeline.push(Step::Path(PathEdit::Set(encoded_path(&spec.path)?)))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct AddPrefixSpec {
    prefix: String,
}

pub(super) fn add_prefix(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = AddPrefixSpec::deserialize(spec)?;
    if spec.prefix.is_empty() {
        return Err(SpecError::Expected("prefix", "set"));
    }

    pipeline.push(Step::Path(PathEdit::AddPrefix(encoded_path(&spec.prefix.replace('%', "%25"))?)))
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct StripPrefixSpec {
    prefixes: Vec<String>,
    force_slash: bool,
}

pub(super) fn strip_prefix(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = StripPrefixSpec::deserialize(spec)?;
    let prefixes = parse_each(&spec.prefixes, |prefix| line(prefix.trim()))?;
    pipeline.push(Step::Path(PathEdit::StripPrefix(prefixes)))?;

    // An empty path differs from `/` only if a later step adds a prefix to it.
    if spec.force_slash {
        pipeline.push(Step::Path(PathEdit::AddPrefix(String::new())))?;
    }
    Ok(())
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
struct StripPrefixRegexSpec {
    regex: Vec<String>,
}

pub(super) fn strip_prefix_regex(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let spec = StripPrefixRegexSpec::deserialize(spec)?;
    let patterns = spec.regex.iter().map(|text| pipeline.pattern(text.trim())).collect::<Result<_, _>>()?;

    pipeline.push(Step::Path(PathEdit::StripMatch(patterns)))
}

/// The fields of `encodedCharacters`, each with the escape that it allows.
const ESCAPES: [(&str, &str); 7] = [
    ("allowEncodedSlash", "%2F"),
    ("allowEncodedBackSlash", "%5C"),
    ("allowEncodedNullCharacter", "%00"),
    ("allowEncodedSemicolon", "%3B"),
    ("allowEncodedPercent", "%25"),
    ("allowEncodedQuestionMark", "%3F"),
    ("allowEncodedHash", "%23"),
];

pub(super) fn encoded_characters(spec: &Value, pipeline: &mut Pipeline, _: &Environment<'_>) -> Result<(), SpecError> {
    let denied = ESCAPES.into_iter().filter(|(field, _)| spec[*field].as_bool() != Some(true));
    pipeline.push(Step::DeniedEscapes(denied.map(|(_, escape)| escape.to_owned()).collect()))
}
