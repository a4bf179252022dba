//! The part of `mesh status` about Ingresses, Gateways and routes.

use serde::{Deserialize, Serialize};

/// The routes that do not work as written.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteProblems {
    /// The number of objects that have a problem.
    pub objects: usize,
    /// The first few problems, sorted by object.
    pub problems: Vec<RouteProblem>,
}

/// One problem of one object.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteProblem {
    /// The object, as in `Ingress shop/web`.
    pub object: String,
    /// The reason of its Event.
    pub reason: String,
    /// The cause and the suggested fix.
    pub message: String,
}
