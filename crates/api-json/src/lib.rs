//! The in-memory form of API objects: a JSON value whose copies share their unchanged parts (ADR 101).
//!
//! [`Value`] has the interface of `serde_json::Value`, and reads and writes the same text through `serde_json`. Cloning
//! an object takes constant time, and a change copies only the objects on the path to it. Comparing two revisions skips
//! the parts that they share.
//!
//! Mutable access copies a shared object even if nothing changes, so check with a shared reference first on hot paths.

mod convert;
mod deserializer;
mod key;
mod macros;
pub mod map;
mod parse;
#[cfg(test)]
mod tests;
mod value;
mod write;

pub use convert::{from_value, to_value};
#[doc(hidden)]
pub use macros::support;
pub use map::Map;
pub use parse::parse_unique;
pub use serde_json::Number;
pub use value::{Index, Value};
pub use write::write_string;
