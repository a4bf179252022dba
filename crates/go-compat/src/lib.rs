//! The text formats of Go's standard library that appear in the Kubernetes API and its messages.

pub mod duration;
pub mod strconv;
pub mod url;
