//! Compiles Ingresses and Gateway API routes into one routing table, which maps external requests to Services. Does no
//! I/O.
//!
//! Objects are translated once, on the nodes that hold the cluster state. The resulting [`Source`]s are sent to every
//! node, whose proxy loads them into a [`Table`].

pub mod acme;
pub mod cert_manager;
pub mod certificate;
pub mod claims;
pub mod classes;
mod escaper;
pub mod gateway;
pub mod host;
pub mod ingress;
pub mod ingress_address;
pub mod open_paths;
pub mod options;
pub mod path;
pub mod reach;
pub mod regex;
pub mod registry;
pub mod settings;
mod solver;
pub mod source;
pub mod table;
mod target;
pub mod template;
mod views;

pub use escaper::TargetEscaper;
pub use ingress_address::IngressAddress;
pub use source::{Backend, Listener, Name, Port, Protocol, Route, Rule, Source};
pub use table::{RouteMatch, RouteRequest, Table, TableBuilder};
pub use target::{InvalidTarget, Target};
