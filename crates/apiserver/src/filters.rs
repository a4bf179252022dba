//! The filters that an HTTP request passes before it is handled.

pub mod authentication;
