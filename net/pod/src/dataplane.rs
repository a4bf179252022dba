//! The interface between a node's two processes. The control process sends the desired state. The data plane applies it
//! and keeps running if the control process stops.
//!
//! This module covers the messages, the Unix socket that carries them, socket handover between processes, the data
//! plane's persisted state and peer reachability. The data plane process itself is in the `actors` crate.

pub mod handover;
pub mod outages;
pub mod persisted;
pub mod reachability;
pub mod socket;
pub mod wire;

pub use handover::{Handover, HandoverListener, HandoverMessage};
pub use persisted::{PersistedState, PersistedStateFile};
pub use reachability::PeerReachability;
pub use socket::{DataplaneListener, Link, LinkError, connect};
pub use wire::{DataplaneCommand, DataplaneNode, DataplanePeer, ObjectKind, Report, Status};
