//! The interface between a node's two processes. The control process sends the desired state. The data plane applies it
//! and keeps running if the control process stops.
//!
//! This module covers the messages, the Unix socket that carries them, socket handover between processes, the data
//! plane's persisted state and peer reachability. The data plane process itself is in the `actors` crate.

pub mod handover;
pub mod kept;
pub mod reach;
pub mod socket;
pub mod wire;

pub use handover::{Handover, HandoverListener, Note};
pub use kept::{Kept, KeptFile};
pub use reach::Reach;
pub use socket::{DataplaneListener, Link, LinkError, connect};
pub use wire::{NodeFacts, ObjectKind, Order, PeerFacts, Report, Status};
