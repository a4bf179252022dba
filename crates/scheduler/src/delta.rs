//! The direction of an incremental update.

/// Whether an object enters or leaves a cached total or index.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Delta {
    Add,
    Remove,
}

impl Delta {
    /// Returns the count after the update.
    pub(crate) fn apply(self, count: usize) -> usize {
        match self {
            Self::Add => count + 1,
            Self::Remove => count.saturating_sub(1),
        }
    }
}
