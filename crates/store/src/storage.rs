//! The interface between the API server and the store: read, propose and watch. It is implemented by `consensus`, and
//! by [`crate::memory`] for tests.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::{Command, Event, Key, Outcome, Revision, View};

/// How stale a read may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// Includes everything acknowledged before the call (ReadIndex).
    Linearizable,
    /// Includes at least this revision, waiting for it if necessary.
    AtLeast(Revision),
    /// Whatever this node has applied.
    Any,
}

/// Selects the events of a watch.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Scope {
    /// A key prefix that ends in `/`, or one complete key.
    pub prefix: Key,
    /// If set, only records that have or had this index pair.
    pub index: Option<(Arc<str>, Arc<str>)>,
}

/// A failed read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No quorum confirmed the leader in time. Maps to 503 with Retry-After.
    #[error("no quorum within {0:?}")]
    NoQuorum(Duration),
    /// The requested revision did not arrive in time. Maps to 504.
    #[error("revision {} has not been reached, the newest is {}", requested.0, newest.0)]
    Ahead {
        /// The requested revision.
        requested: Revision,
        /// The latest revision on this node.
        newest: Revision,
    },
}

/// A proposal that has no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Not applied, because there is no leader or it rejected the proposal. Safe to retry.
    #[error("not accepted: {0}")]
    NotAccepted(String),
    /// It may still be applied. Retry only with the same request ID.
    #[error("outcome unknown: {0}")]
    Unknown(String),
    /// Not applied, because the storage is full or failing.
    #[error("storage is full: {0}")]
    Full(String),
}

/// The reason why a watch ended or could not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchError {
    /// The revision is no longer in the window. Maps to 410 Gone, and the client must relist.
    #[error("too old resource version: {} ({})", requested.0, oldest.0)]
    Compacted {
        /// The requested revision.
        requested: Revision,
        /// The oldest revision from which a watch can start.
        oldest: Revision,
    },
    /// The watcher fell behind both its buffer and the window. The client must relist.
    #[error("the watcher fell behind")]
    Lagged,
    /// This node has had no leader for too long, or is stopping. The client must reconnect to another node.
    #[error("this node lost contact with the cluster")]
    Disconnected,
}

/// Events after a revision, in order and exactly once, in one batch per transaction. An error is the last item.
pub type Watch = BoxStream<'static, Result<Arc<[Arc<Event>]>, WatchError>>;

/// A replicated store, as the API server sees it.
///
/// Events reach every [`Watch`] before a [`View`] with their revision is readable. So a reader that sees revision R and
/// then finds its watch empty has missed nothing up to R, which is what a bookmark guarantees.
pub trait Storage: Send + Sync + 'static {
    /// Returns a view at one revision. It is cheap to hold and to clone.
    fn read(&self, freshness: Freshness) -> BoxFuture<'_, Result<View, ReadError>>;

    /// Returns the records as of a revision that this node has reached. Claims, counters and flags have their latest
    /// values. Returns `None` if the window no longer reaches back that far.
    fn as_of(&self, revision: Revision) -> Option<View>;

    /// Proposes a command, and resolves once this node has applied it (read-your-writes).
    fn propose(&self, command: Command) -> BoxFuture<'_, Result<Outcome, WriteError>>;

    /// Watches events in `scope` after revision `after`.
    ///
    /// # Errors
    /// Returns [`WatchError::Compacted`] if the window no longer reaches back to `after`.
    fn watch(&self, scope: Scope, after: Revision) -> Result<Watch, WatchError>;

    /// Returns the time since this node's last contact with a leader, or `None` while it has one. Reported to clients
    /// in a `Warning: 299` header.
    fn behind(&self) -> Option<Duration>;
}
