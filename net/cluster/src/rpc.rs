//! Typed calls between members (ADR 160).
//!
//! A call is declared once, beside its types. The actor that serves it registers a handler, and clients use the same
//! constant:
//!
//! ```no_run
//! # use net_cluster::{Endpoint, NodeId, rpc::Bincode};
//! net_cluster::declare_calls! {
//!     /// Returns the length of a text.
//!     LENGTH = Rpc 0x0ff for Members: Bincode<String> => Bincode<usize>;
//! }
//!
//! # async fn example(endpoint: Endpoint, peer: NodeId) {
//! endpoint.handlers().unary(LENGTH, (), |(), _caller, text| async move { Ok(text.len()) });
//!
//! let length = LENGTH.call(&endpoint, peer, &"text".to_owned()).await;
//! # }
//! ```
//!
//! A handler with another response does not compile:
//!
//! ```compile_fail,E0271
//! # use net_cluster::{Endpoint, NodeId, rpc::Bincode};
//! # net_cluster::declare_calls! { /** */ LENGTH = Rpc 0x0ff for Members: Bincode<String> => Bincode<usize>; }
//! # async fn example(endpoint: Endpoint, peer: NodeId) {
//! endpoint.handlers().unary(LENGTH, (), |(), _caller, text| async move { Ok(text.is_empty()) });
//! # }
//! ```
//!
//! Neither does a client with another request:
//!
//! ```compile_fail,E0308
//! # use net_cluster::{Endpoint, NodeId, rpc::Bincode};
//! # net_cluster::declare_calls! { /** */ LENGTH = Rpc 0x0ff for Members: Bincode<String> => Bincode<usize>; }
//! # async fn example(endpoint: Endpoint, peer: NodeId) {
//! let length = LENGTH.call(&endpoint, peer, &7).await;
//! # }
//! ```

mod call;
pub mod callers;
pub mod channel;
pub mod codec;
mod encoding;
pub mod failover;
mod handlers;
pub(crate) mod limit;
pub mod pipe;
#[doc(hidden)]
pub mod samples;
mod stream;
#[cfg(test)]
mod tests;

pub use self::call::{Call, CallError, End};
pub use self::callers::Callers;
pub use self::encoding::{Bincode, Empty, Encoding, Json, Nothing, Raw};
pub use self::handlers::{Authorized, HandlerError, Handlers, Rejection};
pub use self::stream::{Hold, Many, Reader, Receiver, Sender, Then, Tunnel, Writer};
