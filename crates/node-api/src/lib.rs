//! How a node reads and writes the API as itself: in process where it serves the API, else asking a voter over
//! `mesh/rpc/1`. Main types: [`Api`], which asks once, and [`Informer`], which keeps a collection equal to the cluster's;
//! [`events`] tells people what happens.
//!
//! A voter answers as the user of the *calling member*, by its proven key: no node can speak as another.
//! Which of them it may read is decided by the API's own authorization (node authorizer, NodeRestriction, RBAC).

pub mod backend;
pub mod client;
mod encoded;
pub mod events;
pub mod informer;
mod object;
mod pace;
pub mod server;
mod shown;
pub mod wire;

pub use backend::{Backend, Members};
pub use client::Api;
pub use informer::{Changes, Informer, Key};
pub use object::Object;
pub use server::Server;
pub use wire::{Call, Face, News};
