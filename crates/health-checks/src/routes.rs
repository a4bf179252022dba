//! The check of Ingresses, Gateways and their routes.

use std::collections::BTreeSet;

use cli_common::text::printable;

use super::diagnostics::Diagnostics;
use super::{CheckResult, problems, warn};

/// Only warns, because one tenant's mistake must not fail a node's health check.
pub(super) fn evaluate(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let mut lines = BTreeSet::from_iter(problems::messages(diagnostics, "routes"));

    // A voter knows more problems than fit into the cluster's list.
    for problem in diagnostics.status.routes.iter().flat_map(|routes| &routes.problems) {
        let line = format!("{}: {}", problem.object, problem.message);
        // The cluster's list may have a shortened form of the same line.
        lines.retain(|listed| !line.starts_with(listed));
        lines.insert(line);
    }

    if lines.is_empty() {
        return None;
    }
    let message = printable(&Vec::from_iter(lines).join("\n"));
    warn(message, "see `kubectl get events -A --field-selector source=ingress-controller`")
}
