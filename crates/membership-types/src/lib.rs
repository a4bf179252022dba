//! Plain data types that describe members, for both nodes and clients. **Stable formats**: they are stored and sent.

pub mod id;
pub mod path;
pub mod reachability;
pub mod token;
