//! Turns one machine into a cluster again: [`restore`] starts from a backup, and [`recover`] from the disk of a member
//! that has lost its quorum.

pub mod recover;
mod removed_nodes;
pub mod restore;
