//! Kubernetes objects as JSON values, and all API logic that needs no clock, randomness or I/O.

pub mod additions;
pub mod address;
pub mod apply;
pub mod bounds;
pub mod catalog;
pub mod condition;
pub mod cron;
pub mod custom;
pub mod default;
pub mod encoding;
mod expression;
pub mod field;
pub mod gates;
pub mod gotext;
pub mod key;
pub mod kinds;
pub mod limits;
pub mod managed;
pub mod matcher;
mod memo;
pub mod meta;
pub mod names;
pub mod object_meta;
pub mod patch;
pub mod protobuf;
pub mod quantity;
pub mod quota;
pub mod safe_sysctls;
pub mod schema;
pub mod selector;
pub mod status;
pub mod strategic;
pub mod strict;
pub mod type_info;
pub mod yaml;

pub use api_version as version;
