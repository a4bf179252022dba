//! Supervised units of work: one place knows restarts, deadlines, queues and observation, and the only one that knows actix.
//! It knows nothing of Kubernetes.
//!
//! Main types: [`ActorSystem`] runs hosts; a [`Host`] supervises a [`Work`], and its [`Handle`] wakes it.

pub mod host;
pub mod queue;
pub mod system;

pub use host::{Error, Handle, Host, Next, Observation, Rules, Urgency, Work};
pub use system::ActorSystem;
