//! Requires dropping all capabilities, and allows adding only `NET_BIND_SERVICE`.

use api::kinds::read::items;
use api_json::Value;

use super::capabilities::{self, added};
use super::helpers::{is_windows, listed, names};
use super::{Check, Violation};

pub(super) const CHECK: Check = Check {
    id: "capabilities_restricted",
    since: &[(22, test), (25, |pod| if is_windows(pod) { None } else { test(pod) })],
    overrides: capabilities::ID,
};

fn test(pod: &Value) -> Option<Violation> {
    let keeps =
        |container: &Value| items(container, "/securityContext/capabilities/drop").iter().all(|one| one != "ALL");
    let keeping = names(pod, keeps);
    let keeping = (!keeping.is_empty())
        .then(|| format!(r#"{} must set securityContext.capabilities.drop=["ALL"]"#, listed(&keeping)));
    let details: Vec<String> = keeping.into_iter().chain(added(pod, &["NET_BIND_SERVICE"])).collect();
    (!details.is_empty()).then(|| Violation { reason: "unrestricted capabilities", detail: details.join("; ") })
}
