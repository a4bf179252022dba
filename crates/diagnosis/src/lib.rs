//! Explains why a workload ([`applications`]) or a connection from a pod ([`inspect`]) does not work.

pub mod applications;
pub mod inspect;
