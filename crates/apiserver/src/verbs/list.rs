//! LIST: returns a collection at one revision, optionally in pages.
//!
//! See <https://kubernetes.io/docs/reference/using-api/api-concepts/#retrieving-large-results-sets-in-chunks>.

use std::sync::Arc;

use api::kinds::Kind;
use jiff::Timestamp;
use store::{Freshness, Record, Revision, View};

use super::resource_version::{self, ListRevision};
use crate::conversion;
use crate::request::continue_token::ContinueToken;
use crate::request::selectors::Selection;
use crate::request::{Items, Payload, Reply, Request};
use crate::state::ServerState;
use crate::status::ApiError;

/// Handles a list request.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let target = &request.target;
    let selection = Selection::of(&target.kind, &target.namespace, &request.query)?;
    let limit = limit(request.query.get("limit"))?;

    let (view, position) = start(shared, &request, &selection).await?;
    let items = select(shared, &target.kind, &view, &selection, limit, position.as_ref(), request.now).await?;
    if !items.continue_token.is_empty() {
        shared.pagination.keep(&view);
    }

    let may_be_stale = request.query.get("resourceVersion") == Some("0");
    let warnings = may_be_stale.then(|| resource_version::age_warning(shared)).flatten();
    Ok(Reply { code: 200, payload: Payload::List(items), warnings: warnings.into_iter().collect() })
}

fn limit(text: Option<&str>) -> Result<usize, ApiError> {
    let number: i64 = text.unwrap_or("0").parse().map_err(|_| {
        ApiError::bad_request(format!("limit: invalid value {:?}: must be an integer", text.unwrap_or_default()))
    })?;
    // As upstream, a negative limit means no limit.
    Ok(usize::try_from(number).unwrap_or(0))
}

/// Returns the view to list and the position to continue from.
async fn start(
    shared: &Arc<ServerState>,
    request: &Request,
    selection: &Selection,
) -> Result<(View, Option<ContinueToken>), ApiError> {
    let requested = resource_version::of_list(&request.query)?;
    let Some(token) = request.query.get("continue") else {
        return Ok((view(shared, requested).await?, None));
    };

    if request.query.get("resourceVersion").is_some_and(|version| version != "0") {
        return Err(ApiError::bad_request("specifying resource version is not allowed when using continue"));
    }

    let position = ContinueToken::parse(token, &selection.scope.prefix)?;
    let view = match position.revision {
        _ if position.is_expired(request.now.as_second()) => return Err(position.expired()),
        None => shared.storage.read(Freshness::Linearizable).await?,
        Some(revision) => view_at(shared, revision).await?.ok_or_else(|| position.expired())?,
    };
    Ok((view, Some(position)))
}

async fn view(shared: &Arc<ServerState>, requested: ListRevision) -> Result<View, ApiError> {
    match requested {
        ListRevision::Newest(freshness) => Ok(shared.storage.read(freshness).await?),
        ListRevision::Exactly(revision) => {
            let view = view_at(shared, revision).await?;
            view.ok_or_else(|| ApiError::expired("The resourceVersion for the provided list is too old."))
        }
    }
}

/// Returns the view at `revision`, whichever node served the first page, or `None` if it is too old.
async fn view_at(shared: &Arc<ServerState>, revision: Revision) -> Result<Option<View>, ApiError> {
    shared.storage.read(Freshness::AtLeast(revision)).await?;
    Ok(shared.pagination.view(revision).or_else(|| shared.storage.as_of(revision)))
}

/// Returns one page of the selected objects. A `limit` of 0 means no limit.
///
/// # Errors
/// Fails if the selector needs converted objects and the conversion fails.
pub(crate) async fn select(
    shared: &ServerState,
    kind: &Kind,
    view: &View,
    selection: &Selection,
    limit: usize,
    position: Option<&ContinueToken>,
    now: Timestamp,
) -> Result<Items, ApiError> {
    if !selection.needs_conversion {
        return Ok(page(view, selection, limit, position, now));
    }

    // The stored fields are those of another version, so convert all objects before selecting by field.
    let mut items = page(view, &selection.without_fields(), 0, position, now);
    items.records = conversion::convert_for_selection(shared, kind, items.records).await?;
    items.records.retain(|record| selection.matches(record));

    if limit > 0 && items.records.len() > limit {
        items.records.truncate(limit);
        items.continue_token = next_page_token(view, items.records.last(), position, now).token();
    }
    Ok(items)
}

/// Returns the token for the page after `last`.
fn next_page_token(
    view: &View,
    last: Option<&Arc<Record>>,
    position: Option<&ContinueToken>,
    now: Timestamp,
) -> ContinueToken {
    // A list that continues after its revision expired is consistent from this page on.
    let started = position.and_then(|position| Some((position.revision?, position.since)));
    let (revision, since) = started.unwrap_or_else(|| (view.revision(), now.as_second()));
    ContinueToken {
        revision: Some(revision),
        after: last.map(|record| record.key.to_string()).unwrap_or_default(),
        since,
    }
}

/// Returns one page. A `limit` of 0 means no limit.
fn page(view: &View, selection: &Selection, limit: usize, position: Option<&ContinueToken>, now: Timestamp) -> Items {
    let after = position.map(|position| position.after.as_str());
    let mut selected = candidates(view, selection, after).filter(|record| selection.matches(record));

    let max = if limit == 0 { usize::MAX } else { limit };
    let records: Vec<Arc<Record>> = selected.by_ref().take(max).cloned().collect();
    let has_more = limit > 0 && records.len() == limit && selected.next().is_some();

    let next = next_page_token(view, records.last(), position, now);
    let revision = next.revision.unwrap_or_else(|| view.revision());
    let remaining = (has_more && selection.is_all()).then(|| view.count(&selection.scope.prefix, Some(&next.after)));
    Items { revision, records, continue_token: if has_more { next.token() } else { String::new() }, remaining }
}

/// Returns the records in the scope in key order, using its index or the selected labels.
fn candidates<'a>(
    view: &'a View,
    selection: &'a Selection,
    after: Option<&'a str>,
) -> Box<dyn Iterator<Item = &'a Arc<Record>> + 'a> {
    let scope = &selection.scope;
    match &scope.index {
        // Without a trailing slash, the prefix is the whole key of one object.
        _ if !scope.prefix.ends_with('/') => {
            Box::new(view.get(&scope.prefix).into_iter().filter(move |_| after.is_none()))
        }
        Some((name, value)) => Box::new(view.by_index_under(name, value, &scope.prefix, after)),
        None => view.by_labels(selection.required_labels(), &scope.prefix, after),
    }
}
