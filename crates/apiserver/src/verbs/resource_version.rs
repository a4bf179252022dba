//! The semantics of `resourceVersion` and `resourceVersionMatch` for reads.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#resource-versions>.

use std::sync::Arc;

use api::field::{Errors, Path};
use store::{Freshness, Revision};

use crate::http::query::Query;
use crate::state::ServerState;
use crate::status::ApiError;

/// The revision that a list is served from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListRevision {
    /// The latest revision with this freshness.
    Newest(Freshness),
    /// Exactly this revision.
    Exactly(Revision),
}

/// Parses a resource version.
///
/// # Errors
/// 400 if it is not a number.
pub fn parse(text: &str) -> Result<Revision, ApiError> {
    let number = text.parse().map_err(|_| {
        ApiError::bad_request(format!(
            "invalid resource version {text:?}: strconv.ParseUint: parsing {text:?}: invalid syntax"
        ))
    })?;
    Ok(Revision(number))
}

/// Returns the freshness that a GET requires.
///
/// # Errors
/// See [`parse`].
pub fn freshness(version: Option<&str>) -> Result<Freshness, ApiError> {
    Ok(match version.map(parse).transpose()? {
        None => Freshness::Linearizable,
        Some(Revision(0)) => Freshness::Any,
        Some(revision) => Freshness::AtLeast(revision),
    })
}

/// Returns the revision that a LIST requires.
///
/// # Errors
/// 400 or 422 if the parameters are inconsistent.
pub fn of_list(query: &Query) -> Result<ListRevision, ApiError> {
    let version = query.get("resourceVersion");
    let rule = query.get("resourceVersionMatch");
    let continued = query.get("continue").is_some();
    if query.has("sendInitialEvents") {
        return Err(forbidden_parameter("sendInitialEvents", "sendInitialEvents is forbidden for list"));
    }

    match (version, rule) {
        (None, None) => Ok(ListRevision::Newest(Freshness::Linearizable)),
        (_, Some(_)) if continued => Err(forbidden_parameter(
            "resourceVersionMatch",
            "resourceVersionMatch is forbidden when continue is provided",
        )),
        (None, Some(_)) => Err(forbidden_parameter(
            "resourceVersionMatch",
            "resourceVersionMatch is forbidden unless resourceVersion is provided",
        )),
        (Some("0"), Some("Exact")) => Err(forbidden_parameter(
            "resourceVersionMatch",
            "resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"",
        )),
        (Some(version), Some("Exact")) => Ok(ListRevision::Exactly(parse(version)?)),
        // As upstream, a paginated list with a resource version and no match rule is served at exactly that version.
        (Some(version), None) if version != "0" && query.get("limit").is_some_and(|limit| limit != "0") => {
            Ok(ListRevision::Exactly(parse(version)?))
        }
        (version, None | Some("NotOlderThan")) => Ok(ListRevision::Newest(freshness(version)?)),
        (_, Some(other)) => Err(unsupported("resourceVersionMatch", other)),
    }
}

/// Returns a warning if this node's state may be stale.
#[must_use]
pub fn age_warning(shared: &Arc<ServerState>) -> Option<String> {
    let behind = shared.storage.behind()?;
    Some(format!(
        "this node has had no contact with a leader for {} s; the response may be stale by that much",
        behind.as_secs()
    ))
}

/// Returns the 422 error for a forbidden parameter.
#[must_use]
pub fn forbidden_parameter(field: &str, why: &str) -> ApiError {
    let mut errors = Errors::new();
    errors.forbidden(&Path::new(field), why);
    ApiError::invalid("meta.k8s.io", "ListOptions", "", &errors)
}

fn unsupported(field: &str, value: &str) -> ApiError {
    let mut errors = Errors::new();
    errors.not_supported(&Path::new(field), value, &["Exact", "NotOlderThan", ""]);
    ApiError::invalid("meta.k8s.io", "ListOptions", "", &errors)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(query: &str, expect: Result<ListRevision, u16>) {
        assert_eq!(of_list(&Query::parse(query)).map_err(|e| e.code()), expect, "{query}");
    }

    #[test]
    fn list_semantics_match_upstream() {
        use Freshness::*;
        check("", Ok(ListRevision::Newest(Linearizable)));
        check("limit=5", Ok(ListRevision::Newest(Linearizable)));
        check("resourceVersion=0", Ok(ListRevision::Newest(Any)));
        check("resourceVersion=0&limit=5", Ok(ListRevision::Newest(Any)));
        check("resourceVersion=7", Ok(ListRevision::Newest(AtLeast(Revision(7)))));
        check("resourceVersion=7&limit=5", Ok(ListRevision::Exactly(Revision(7))));
        check(
            "resourceVersion=7&limit=5&resourceVersionMatch=NotOlderThan",
            Ok(ListRevision::Newest(AtLeast(Revision(7)))),
        );
        check("resourceVersion=7&resourceVersionMatch=Exact", Ok(ListRevision::Exactly(Revision(7))));
        check("resourceVersion=0&resourceVersionMatch=Exact", Err(422));
        check("resourceVersionMatch=Exact", Err(422));
        check("resourceVersion=7&resourceVersionMatch=Odd", Err(422));
        check("resourceVersion=x", Err(400));
        check("sendInitialEvents=true", Err(422));
    }
}
