//! Classifies the difference between what Mesh and a reference did with a request.

use std::fmt;

use crate::ingress::backend::{Delivery, SIGN_IN};
use crate::ingress::case::{Backend, Case, Class};

/// What one proxy did with a request.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Outcome {
    pub(crate) status: u16,
    pub(crate) location: Option<String>,
    /// Whether nginx matched only the root that ingress-nginx adds to every host. This is not compared.
    pub(crate) is_undeclared: bool,
    pub(crate) delivery: Option<Delivery>,
}

impl Outcome {
    pub(crate) fn backend(&self) -> Option<Backend> {
        self.delivery.as_ref().map(|delivery| delivery.backend)
    }

    /// Whether the response is a redirect to the sign-in page, or any error except 404.
    pub(crate) fn is_denial(&self) -> bool {
        let is_sign_in = self.location.as_ref().is_some_and(|location| location.starts_with(SIGN_IN));
        is_sign_in || (self.status >= 400 && self.status != 404)
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.status)?;
        if self.is_undeclared {
            write!(out, " (undeclared path)")?;
        }
        if let Some(location) = &self.location {
            write!(out, " {location}")?;
        }

        let Some(delivery) = &self.delivery else { return Ok(()) };
        write!(out, " {} {}", delivery.backend, delivery.target)?;
        delivery.user.iter().try_for_each(|user| write!(out, " user={user}"))
    }
}

/// The ways in which two outcomes can differ, most serious first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The reference denies the request, and Mesh forwards it. No rule can excuse this kind.
    Bypass,
    OnlyMeshForwards,
    Backend,
    User,
    Target,
    OnlyReferenceForwards,
    Status,
    Location,
}

impl Kind {
    fn of(reference: &Outcome, mesh: &Outcome) -> Option<Self> {
        match (&reference.delivery, &mesh.delivery) {
            (None, Some(_)) if reference.is_denial() => Some(Self::Bypass),
            (None, Some(_)) => Some(Self::OnlyMeshForwards),
            (Some(_), None) => Some(Self::OnlyReferenceForwards),
            (Some(expected), Some(actual)) if expected.backend != actual.backend => Some(Self::Backend),
            (Some(expected), Some(actual)) if expected.user != actual.user => Some(Self::User),
            (Some(expected), Some(actual)) if expected.target != actual.target => Some(Self::Target),
            _ if reference.status != mesh.status => Some(Self::Status),
            _ if reference.location != mesh.location => Some(Self::Location),
            _ => None,
        }
    }
}

/// The key by which the report groups differences.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Cause {
    class: Class,
    pub(crate) kind: Kind,
    reference_status: u16,
    mesh_status: u16,
}

impl fmt::Display for Cause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}: {} {}, Mesh {}", self.kind, self.class.name(), self.reference_status, self.mesh_status)
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Comparison {
    pub(crate) case: Case,
    pub(crate) reference: Outcome,
    pub(crate) mesh: Outcome,
}

impl Comparison {
    pub(crate) fn difference(&self) -> Option<Cause> {
        Some(Cause {
            class: self.case.class,
            kind: Kind::of(&self.reference, &self.mesh)?,
            reference_status: self.reference.status,
            mesh_status: self.mesh.status,
        })
    }
}

impl fmt::Display for Comparison {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.difference() {
            Some(difference) => writeln!(out, "{difference}")?,
            None => writeln!(out, "No difference")?,
        }

        for ingress in self.case.ingresses.iter() {
            writeln!(out, "  Ingress  {ingress}")?;
        }
        writeln!(out, "  request  {}", self.case.request)?;
        writeln!(out, "  {:8} {}", self.case.class.name(), self.reference)?;
        writeln!(out, "  Mesh     {}", self.mesh)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_denied_request_that_reaches_a_backend_is_a_bypass_whatever_mesh_returns() {
        let delivery = Delivery { backend: Backend { service: 1, port: 9000 }, target: "/".to_owned(), user: None };

        for (status, location, expected) in [
            (400, None, Kind::Bypass),
            (401, None, Kind::Bypass),
            (503, None, Kind::Bypass),
            (302, Some(SIGN_IN), Kind::Bypass),
            (302, Some("/app"), Kind::OnlyMeshForwards),
            (404, None, Kind::OnlyMeshForwards),
        ] {
            let reference =
                Outcome { status, location: location.map(str::to_owned), is_undeclared: false, delivery: None };
            let mesh = Outcome { delivery: Some(delivery.clone()), ..reference.clone() };

            assert_eq!(Kind::of(&reference, &mesh), Some(expected), "{reference}");
        }
    }
}
