//! The identity of a connection's peer. The ID types are defined in [`membership_core`].

pub use membership_core::id::NodeIdError;
pub use membership_core::{NodeId, Role};

/// The peer of a connection, as authenticated by its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Caller {
    /// The peer's key does not belong to a member.
    Anonymous,
    /// A member, with its current role.
    Member(NodeId, Role),
}
