//! The sources of cases.

pub(crate) mod generated;
mod references;
pub(crate) mod templates;
