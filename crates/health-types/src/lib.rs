//! Plain data types in which a node reports its health, for both nodes and clients.

pub mod actor;
pub mod dataplane;
pub mod groups;
pub mod host;
pub mod problem;
pub mod routes;
pub mod verdict;
