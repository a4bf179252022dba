//! Types that the API server shares with its in-process clients, so that a client does not depend on the server.

pub mod client;
pub mod object;
pub mod request;
pub mod status;

pub use api::version;
pub use status::ApiError;
