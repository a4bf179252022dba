//! The status of an actor.

use futures::future::BoxFuture;
pub use health_types::actor::{ActorKind, Observation};

/// The operations that the supervision tree needs from every kind of actor.
pub(crate) trait Supervised: Send + Sync {
    /// Returns the actor's status, or `None` if it has stopped.
    fn observe(&self) -> BoxFuture<'_, Option<Observation>>;

    fn inject_panic(&self) -> BoxFuture<'_, ()>;

    fn stop(&self) -> BoxFuture<'_, ()>;
}
