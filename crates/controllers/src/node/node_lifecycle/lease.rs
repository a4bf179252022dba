//! Expires the Lease of a member that is down.
//!
//! A kubelet extends its Lease beyond upstream's duration to save writes (ADR 136). Tools that read Leases must not
//! learn of a failure later because of that.

use api::kinds::lease::LEASE;
use api_json::json;
use jiff::{SignedDuration, Timestamp};

use super::{LEASES, after};
use crate::resource_ext::ResourceExt;
use crate::view::Outage;
use crate::{Action, Patch, Plan, Preconditions, Target, View};

/// The kubelet sets this annotation to `true` unless an administrator chose the duration.
const EXTENDED: &str = "mesh.dev/extended";

/// Upstream's `nodeLeaseDurationSeconds`.
const UPSTREAM_SECONDS: i32 = 40;

/// The shortest outage after which upstream's Lease expires, because it may be 10 s old when the outage begins.
const OUTAGE_MIN: SignedDuration = SignedDuration::from_secs(30);

/// Plans to shorten the Lease of the node `name` to upstream's duration.
pub(super) fn shorten(view: &dyn View, name: &str, outage: Outage, now: Timestamp) -> Plan {
    let Some(lease) = view.leases().get(LEASES, name) else { return Plan::default() };
    if lease.annotation(EXTENDED) != Some("true") {
        return Plan::default();
    }

    let due = after(outage.since, OUTAGE_MIN);
    if due > now {
        return Plan { actions: Vec::new(), wake_at: Some(due) };
    }

    let patch = Patch::Merge(json!({
        "metadata": { "annotations": { EXTENDED: "false" } },
        "spec": { "leaseDurationSeconds": UPSTREAM_SECONDS },
    }));
    let target = Target::of(&LEASE, lease.as_value());
    let action = Action::Patch { target, part: "", patch, only: Preconditions::unchanged(lease.as_value()) };

    Plan { actions: vec![action], wake_at: None }
}
