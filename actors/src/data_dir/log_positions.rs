//! Provides [`consensus`] with its state outside the Raft log: the other nodes' durable log positions, stored in the
//! data directory, and the set of those nodes.

use std::collections::BTreeSet;
use std::io;

use net_cluster::{NodeId, Role};

use super::DataDir;

/// Name of the file with the log positions.
const NAME: &str = "standings";

impl consensus::PositionStore for DataDir {
    fn read(&self) -> io::Result<Option<Vec<u8>>> {
        Self::read(self, NAME).map_err(io::Error::other)
    }

    fn write(&self, bytes: &[u8]) -> io::Result<()> {
        Self::write(self, NAME, bytes).map_err(io::Error::other)
    }

    fn holders(&self) -> BTreeSet<NodeId> {
        let members = self.membership().ok().flatten().map(|known| known.members).unwrap_or_default();
        members.into_iter().filter(|member| member.role != Role::Worker).map(|member| member.id).collect()
    }
}
