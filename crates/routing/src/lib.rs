//! Which request from outside goes to which Service: what Ingresses and Gateway routes say, as one table. Main types:
//! [`Source`] (what one object says) and [`Table`] (what a proxy asks). Pure.
//!
//! Objects are read once, where the state is ([`ingress::read`], [`gateway::Judge`]); [`Source`]s travel to every node, whose proxy puts them
//! into a [`Table`].

pub mod acme;
pub mod claims;
pub mod entrance;
pub mod gateway;
pub mod host;
pub mod ingress;
pub mod path;
pub mod regex;
pub mod registry;
pub mod source;
pub mod table;

pub use entrance::Entrance;
pub use source::{Backend, Listener, Name, Port, Protocol, Route, Rule, Source};
pub use table::{Asked, Found, Table};
