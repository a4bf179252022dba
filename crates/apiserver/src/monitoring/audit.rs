//! `GET /mesh/v1/audit`: searches the audit logs of all nodes, and returns the newest events, one per line and in time order.
//!
//! Parameters: the fields in [`FIELDS`], which must be equal, and `since`, `until` and `limit`.

use ::monitoring_logs::audit::FIELDS;
use ::monitoring_logs::{LogQuery, Matcher, Operator, SearchResult};
use http::Response;

use super::{MonitoringRequest, fan_out, logs, permissions, times};
use crate::authorizer;
use crate::http::body::ReplyBody;
use crate::node_client::monitoring::NodeQuery;
use crate::status::ApiError;

const DEFAULT_LIMIT: usize = 1000;

pub(super) async fn handle(req: MonitoringRequest<'_>) -> Result<Response<ReplyBody>, ApiError> {
    // Events can hold the bodies of any namespace's requests, so a permission in one namespace is not enough.
    authorizer::request(req.shared, &permissions::within(&req.user, permissions::AUDIT, "")).await?;

    let matcher = |(label, _): &(&str, _)| {
        let value = req.query.get(label).filter(|value| !value.is_empty())?.to_owned();
        Some(Matcher { label: (*label).to_owned(), operator: Operator::Is, value })
    };
    let limit = logs::limit(&req.query)?;
    let now = clock::now();

    let query = LogQuery {
        matchers: FIELDS.iter().filter_map(matcher).collect(),
        since: times::time(&req.query, "since", now)?,
        until: times::time(&req.query, "until", now)?,
        limit: limit.unwrap_or(DEFAULT_LIMIT),
        newest: true,
        ..LogQuery::default()
    };

    let nodes = req.shared.monitoring.records()?;
    let merged_limit = query.limit;
    let mut results = vec![];
    let mut reservations = vec![];
    let take = |result, reservation| {
        results.push(result);
        reservations.push(reservation);
        Ok(())
    };
    let mut warnings = fan_out::all(
        &*nodes,
        &req.tenant,
        &NodeQuery::Audit(query),
        &fan_out::Decoder { read: fan_out::read, extend: SearchResult::extend },
        take,
    )
    .await?;
    let found = req.evaluate(move |_| SearchResult::merge(results, merged_limit, true)).await?;

    if req.shared.access.audit.get(req.shared).await.is_none() {
        warnings.push("auditing is off: the Secret kube-system/mesh-audit does not exist".to_owned());
    }
    if found.late {
        warnings.push("older events were not searched in time; use a shorter time range".to_owned());
    } else if found.more && limit.is_none_or(|limit| found.lines.len() < limit) {
        warnings.push("showing only the newest events; use filters or a shorter time range".to_owned());
    }

    let mut text = Vec::new();
    warnings.iter().for_each(|warning| logs::warn(warning, &mut text));
    found.lines.iter().for_each(|line| text.extend([line.text.as_bytes(), b"\n"].concat()));
    req.respond(200, "application/x-ndjson", text)
}
