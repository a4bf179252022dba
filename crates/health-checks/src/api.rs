//! The `api` check: whether a linearizable read succeeds through each member's API address.

use super::consensus::{START_VOTERS_FIX, lacks_quorum};
use super::diagnostics::Diagnostics;
use super::{Check, CheckResult, fail, ok, warn};
use admin_protocol::status::ApiProbes;

/// Maximum number of members named in the message. `mesh status -o json` lists all of them.
const NAMED_MAX: usize = 5;

pub(super) const CHECKS: &[Check<Diagnostics>] = &[Check { name: "api", evaluate }];

fn evaluate(diagnostics: &Diagnostics) -> Option<CheckResult> {
    let Some(ApiProbes { serving, unauthorized, failing, unfinished }) = &diagnostics.api else {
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

    let named: Vec<_> =
        failing.iter().take(NAMED_MAX).map(|failure| format!("{} ({})", failure.name, failure.error)).collect();
    let more =
        if failing.len() > NAMED_MAX { format!(" and {} more", failing.len() - NAMED_MAX) } else { String::new() };
    fail(format!("{summary}; failing: {}{more}", named.join(", ")), suggest_fix(diagnostics, &first.name))
}

/// Without a quorum or with a wrong clock, probes fail although the address and the port are right.
fn suggest_fix(diagnostics: &Diagnostics, member: &str) -> String {
    if lacks_quorum(&diagnostics.status) {
        return START_VOTERS_FIX.to_owned();
    }
    if diagnostics.problems.iter().flatten().any(|problem| problem.name == "clock") {
        return "correct the wrong clock first, because it can make certificates look invalid".to_owned();
    }

    format!(
        "run `mesh check` on {member} and read its log; make sure that the address is right (--advertise) and that its \
         TCP port is open between nodes"
    )
}
