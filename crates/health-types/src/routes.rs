//! The part of `mesh status` about Ingresses, Gateways and routes.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// Maximum number of problems that `mesh status` prints.
const LISTED_MAX: usize = 50;

/// The routes that do not work as written.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct RouteProblems {
    /// The number of objects that have a problem.
    pub objects: usize,
    /// The problems, sorted by object.
    pub problems: Vec<RouteProblem>,
}

impl RouteProblems {
    /// Returns a copy with only the first few problems.
    #[must_use]
    pub fn shortened(&self) -> Self {
        Self { objects: self.objects, problems: self.problems.iter().take(LISTED_MAX).cloned().collect() }
    }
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
    /// The Services whose clients notice it.
    #[serde(skip)]
    pub services: BTreeSet<ServiceName>,
}

/// Identifies a Service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceName {
    /// Its namespace.
    pub namespace: String,
    /// Its name.
    pub name: String,
}
