//! The API client that a node uses with its own identity. It calls the API in process if the node serves it, and
//! otherwise calls a voter over `mesh/rpc/1`. [`Api`] makes single requests, [`Informer`] keeps a collection in sync,
//! and [`events`] records Events.
//!
//! A voter runs each request as the *calling member*, identified by its verified key, so no node can act as another.
//! The API's normal authorization (node authorizer, NodeRestriction, RBAC) then applies.

pub mod backend;
mod bookmarks;
pub mod client;
mod encoded;
pub mod events;
pub mod informer;
mod object;
mod pace;
mod projection;
pub mod server;
pub mod wire;

pub use backend::{Backend, ClusterBackend};
pub use client::Api;
pub use informer::{Changes, Informer, Key};
pub use object::Object;
pub use server::Server;
pub use wire::{ApiIdentity, Call, WatchEvent};
