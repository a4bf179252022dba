//! Maintains the list of copies that a volume has left on other nodes.

use super::{Cleanup, CleanupKind, Operation, Record, Replica};

/// Maximum pending cleanups. Each operation adds up to two, which stay for as long as their node is away.
const CLEANUPS_MAX: usize = 64;

impl Record {
    /// Schedules the cleanup of what an operation has left on a node.
    pub fn add_cleanup(&mut self, node: &str, operation: &Operation, kind: CleanupKind) {
        let is_after_move = operation.origin.is_none();

        // A later cleanup of the same kind also covers the earlier one, so repeated failures add nothing.
        let last = self.cleanups.iter_mut().rfind(|cleanup| cleanup.node == node);
        if let Some(last) = last
            && last.kind == kind
            && !last.is_replica
            && kind != CleanupKind::Moved
        {
            last.operation = operation.number;
            last.is_after_move |= is_after_move;
            return;
        }

        let node = node.to_owned();
        self.push_cleanup(Cleanup {
            node,
            operation: operation.number,
            kind,
            is_after_move,
            is_replica: false,
            fallback: None,
            retry_at: 0,
        });
    }

    /// Has the replica removed. It is only set aside if the volume is lost, because no other copy may be as recent.
    pub fn retire_replica(&mut self) {
        self.unschedulable = None;
        self.release_fallback();
        if let Some(replica) = self.replica.take() {
            self.add_replica_cleanup(replica.node, None);
        }
    }

    /// Makes `successor` the replica. The last complete one stays as the fallback until the successor is complete too.
    pub fn replace_replica(&mut self, successor: Replica) {
        let Some(previous) = self.replica.replace(successor) else { return };

        let is_complete = previous.time.is_some();
        self.add_replica_cleanup(previous.node.clone(), is_complete.then_some(previous));
    }

    /// Returns the complete replica that an incomplete one is replacing.
    pub fn fallback(&self) -> Option<&Replica> {
        self.cleanups.iter().find_map(|cleanup| cleanup.fallback.as_ref())
    }

    /// Makes the fallback the replica again, if there is one.
    pub fn return_to_fallback(&mut self) {
        let Some(fallback) = self.fallback().cloned() else { return };

        self.cleanups.retain(|cleanup| cleanup.fallback.is_none());
        self.replace_replica(fallback);
    }

    /// Lets the fallback be removed.
    pub fn release_fallback(&mut self) {
        for cleanup in &mut self.cleanups {
            if cleanup.fallback.take().is_some() && self.outage.is_some() {
                cleanup.kind = CleanupKind::SetAside;
            }
        }
    }

    fn add_replica_cleanup(&mut self, node: String, fallback: Option<Replica>) {
        let kind = if self.outage.is_some() { CleanupKind::SetAside } else { CleanupKind::Discard };
        self.push_cleanup(Cleanup { fallback, ..Cleanup::of_replica(node, kind) });
    }

    /// Appends a cleanup. If the list is full, the oldest is dropped.
    pub fn push_cleanup(&mut self, cleanup: Cleanup) {
        if self.cleanups.len() >= CLEANUPS_MAX {
            self.cleanups.remove(0);
        }
        self.cleanups.push(cleanup);
    }

    /// Keeps the copies that moves have left behind, because the current copy may no longer descend from them.
    pub fn keep_moved_copies(&mut self) {
        for cleanup in self.cleanups.iter_mut().filter(|cleanup| cleanup.needs_witness()) {
            cleanup.kind = CleanupKind::SetAside;
        }
    }
}

impl Cleanup {
    /// Returns the cleanup of a node's replica.
    pub fn of_replica(node: String, kind: CleanupKind) -> Self {
        Self { node, operation: 0, kind, is_after_move: false, is_replica: true, fallback: None, retry_at: 0 }
    }

    /// Returns whether it deletes a copy that is redundant only if the volume still exists.
    pub fn needs_witness(&self) -> bool {
        self.kind == CleanupKind::Moved
            || (self.kind == CleanupKind::Discard && (self.is_after_move || self.is_replica))
    }
}
