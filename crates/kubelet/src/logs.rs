//! Container logs: their links for log collectors, and their archive.

pub mod log_archive;
pub mod log_links;
