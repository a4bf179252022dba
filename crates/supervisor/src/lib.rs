//! Supervised actors. This crate owns restarts, deadlines, queues and status reporting, and is the only one that uses
//! actix. It knows nothing about Kubernetes.
//!
//! An [`ActorSystem`] starts three kinds of actor, and lists them as a tree:
//!
//! - A *reconciler* implements [`Work`]. Its [`Handle`] queues keys for it.
//! - A *responder* implements [`Respond`]. Its [`Mailbox`] sends it typed requests.
//! - A *service* is a long-running async function.

mod failure;
mod host;
mod metrics;
mod observation;
pub mod queue;
mod responder;
mod service;
mod system;

pub use host::{Error, Handle, Key, Next, Rules, Urgency, Work};
pub use metrics::QueueMetrics;
pub use observation::{ActorKind, Observation};
pub use responder::{Mailbox, MailboxError, Respond};
pub use system::ActorSystem;
