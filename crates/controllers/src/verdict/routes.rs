//! Decides what the problem of a route means for the workloads behind it.

use ingress_core::Name;

use super::context::Context;
use super::types::{Cause, Layer, RouteFault};

/// The reasons that fail no request, or that only repeat the state of the pods.
const IGNORED: [&str; 3] = ["NoEndpoints", "PathUnprotected", "CertificateIssuerMissing"];

/// The reasons that leave some clients or some paths working.
const PARTIAL: [&str; 4] = ["CertificateMissing", "CertificateInvalid", "InvalidPath", "RegexLimitExceeded"];

pub(super) fn of_service<'a>(
    context: &Context<'a>,
    namespace: &str,
    service: &str,
) -> impl Iterator<Item = &'a RouteFault> + use<'a> {
    let faults = context.observations.route_faults.get(&Name::new(namespace, service));
    faults.into_iter().flatten().filter(|fault| !IGNORED.contains(&fault.reason.as_str()))
}

impl RouteFault {
    pub(super) fn blocks_requests(&self) -> bool {
        !PARTIAL.contains(&self.reason.as_str())
    }

    pub(super) fn cause(&self) -> Cause {
        let (what, fix) =
            self.message.split_once("; ").unwrap_or((&self.message, "see `kubectl describe` for the route"));

        Cause {
            layer: Layer::Route,
            object: self.object.clone(),
            message: format!("{}: {what}", self.object),
            suggested_fix: fix.to_owned(),
        }
    }
}
