//! A parsed API request and its reply. This module imports no feature, so every feature can use it.

pub(crate) mod content_type;
pub mod continue_token;
pub mod decode;
pub mod options;
pub mod route;
pub mod selectors;
