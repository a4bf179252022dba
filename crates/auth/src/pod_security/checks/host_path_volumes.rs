//! Forbids `hostPath` volumes.

use api_views::Pod;

use super::helpers::{plural, quoted};
use super::{Check, Violation};

pub(super) const ID: &str = "hostPathVolumes";

pub(super) const CHECK: Check = Check { id: ID, since: &[(0, test)], overrides: "" };

fn test(pod: &Pod) -> Option<Violation> {
    let host_paths = pod.spec().volumes().iter().filter(|volume| !volume.host_path().is_null());
    let offenders: Vec<&str> = host_paths.map(|volume| volume.name()).collect();
    if offenders.is_empty() {
        return None;
    }

    let detail = format!("{} {}", plural("volume", "volumes", offenders.len()), quoted(offenders));
    Some(Violation { reason: "hostPath volumes", detail })
}
