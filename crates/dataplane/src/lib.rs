//! The machinery of the data plane, which is a node's second process, and the control process's side of it.
//!
//! The control process starts the data plane if needed ([`launch`]) and sends it updates ([`feeder`]). The data plane
//! keeps them in its [`state`] and on disk ([`persist`]), so it works without a control process. Meanwhile it also
//! relays API connections ([`api_socket`]). Its actors are in `actors/src/proxy` and `actors/src/dns.rs`.

pub mod address_survey;
pub mod api_socket;
mod build_id;
pub mod feeder;
pub mod launch;
pub mod objects;
pub mod paths;
pub mod persist;
pub mod proxy;
pub mod settings;
pub mod state;

pub use self::build_id::build;
pub use self::settings::Settings;
