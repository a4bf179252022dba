//! Forbids `hostPath` volumes.

use api::kinds::read::{items, text};
use api_json::Value;

use super::helpers::{given, plural, quoted};
use super::{Check, Violation};

pub(super) const ID: &str = "hostPathVolumes";

pub(super) const CHECK: Check = Check { id: ID, since: &[(0, test)], overrides: "" };

fn test(pod: &Value) -> Option<Violation> {
    let bad = items(pod, "/spec/volumes").iter().filter(|volume| given(volume, "/hostPath").is_some());
    let bad: Vec<&str> = bad.map(|volume| text(volume, "/name")).collect();
    let detail = format!("{} {}", plural("volume", "volumes", bad.len()), quoted(bad.iter().copied()));
    (!bad.is_empty()).then_some(Violation { reason: "hostPath volumes", detail })
}
