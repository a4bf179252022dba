//! The check of Ingresses, Gateways and their routes.

use super::{CheckResult, warn};
use crate::admin::status::Status;
use crate::text::printable;

/// Maximum number of objects whose problem is spelled out.
const SHOWN_MAX: usize = 3;

/// Only warns, because one tenant's mistake must not fail a node's health check.
pub(super) fn evaluate(status: &Status) -> Option<CheckResult> {
    let routes = status.routes.as_ref().filter(|routes| routes.objects > 0)?;

    let by_object = routes.problems.chunk_by(|left, right| left.object == right.object);
    let shown = by_object.filter_map(<[_]>::first).take(SHOWN_MAX);
    let mut parts: Vec<String> = shown.map(|problem| format!("{}: {}", problem.object, problem.message)).collect();
    if routes.objects > parts.len() {
        parts.push(format!("{} more objects have problems", routes.objects - parts.len()));
    }

    warn(printable(&parts.join(". ")), "see `kubectl get events -A --field-selector source=ingress-controller`")
}
