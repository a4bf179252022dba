//! The `api` check: whether a linearizable read succeeds through each member's API address.

use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, fail, ok, warn};
use crate::admin::api_probe::ApiProbes;

/// Maximum number of members named in the message. `mesh status -o json` lists all of them.
const NAMED_MAX: usize = 5;

pub(super) const CHECKS: &[Check<Diagnostics>] =
    &[Check { name: "api", evaluate: |diagnostics| evaluate(diagnostics.api.as_ref()) }];

/// `probes` is `None` if the running node's release does not probe the API.
fn evaluate(probes: Option<&ApiProbes>) -> Option<CheckResult> {
    let Some(ApiProbes { serving, unauthorized, failing, unfinished }) = probes else {
        return warn(
            "the running node did not probe the API",
            "restart mesh on this node, so that it runs the installed release",
        );
    };
    let total = serving + unauthorized + failing.len() + unfinished;
    let summary = match unauthorized {
        0 => format!("{serving} of {total} probed members serve a confirmed read"),
        _ => format!(
            "{} of {total} probed members respond (anonymous access is off, so reads were not tested)",
            serving + unauthorized
        ),
    };
    let Some(first) = failing.first() else {
        return match unfinished {
            0 => ok(summary),
            _ => warn(
                format!("{summary}; {unfinished} not probed in time"),
                "check the load of this machine and run `mesh check`",
            ),
        };
    };
    let named: Vec<_> = failing.iter().take(NAMED_MAX).map(|one| format!("{} ({})", one.name, one.error)).collect();
    let more =
        if failing.len() > NAMED_MAX { format!(" and {} more", failing.len() - NAMED_MAX) } else { String::new() };
    fail(
        format!("{summary}; failing: {}{more}", named.join(", ")),
        format!(
            "run `mesh check` on {} and read its log; make sure that the address is right (--advertise) and that its TCP port \
             is open between nodes",
            first.name
        ),
    )
}
