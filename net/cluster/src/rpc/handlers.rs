//! The handlers that a node has registered. [`Handlers::authorize`] is the only way to reach one.

use std::collections::HashMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::RwLock;
use tracing::{Instrument, debug, warn_span};

use super::call::Call;
use super::callers::{Callers, may_connect};
use super::encoding::Encoding;
use super::stream::{Receiver, Sender};
use crate::{Caller, Channel, NodeId, Protocol};

/// The error of a handler. It is logged, and the caller only sees the stream close.
pub type HandlerError = Box<dyn std::error::Error + Send + Sync>;

type ServeFn = dyn Fn(NodeId, Channel) -> BoxFuture<'static, Result<(), HandlerError>> + Send + Sync;
type HeartbeatFn = dyn Fn(NodeId, u64) + Send + Sync;

/// A node's handlers. Registering a call again replaces its handler for new streams.
///
/// A handler runs in the task of its stream, so it keeps serving while its actor restarts.
#[derive(Default)]
pub struct Handlers {
    calls: RwLock<HashMap<(Protocol, u16), Handler>>,
    heartbeats: RwLock<HashMap<Protocol, Box<HeartbeatFn>>>,
}

#[derive(Clone)]
struct Handler {
    name: &'static str,
    callers: Callers,
    serve: Arc<ServeFn>,
}

/// Why a call is not served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Rejection {
    /// The call is unknown or retired, or the node is still starting.
    #[error("the call has no handler")]
    NotServed,
    /// The call's declaration excludes the caller.
    #[error("the caller may not call {0}")]
    Denied(&'static str),
}

/// A call that its caller may make.
pub struct Authorized {
    caller: NodeId,
    handler: Handler,
}

impl Handlers {
    /// Serves a call that has one request and one response. `handler` gets a clone of `state`, the caller and the
    /// request.
    pub fn unary<Q: Encoding, R: Encoding, S, F>(
        &self,
        call: Call<Q, R>,
        state: S,
        handler: impl Fn(S, NodeId, Q::Message) -> F + Copy + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<R::Message, HandlerError>> + Send + 'static,
    {
        self.stream(call, state, move |state, caller, mut sender: Sender<R>, mut receiver: Receiver<Q>| async move {
            let request = receiver.receive().await?;
            let response = handler(state, caller, request).await?;
            Ok(sender.send(&response).await?)
        });
    }

    /// Serves any call. `handler` gets a clone of `state`, the caller and both halves of the stream.
    pub fn stream<Q: 'static, R: 'static, S, F>(
        &self,
        call: Call<Q, R>,
        state: S,
        handler: impl Fn(S, NodeId, Sender<R>, Receiver<Q>) -> F + Send + Sync + 'static,
    ) where
        S: Clone + Send + Sync + 'static,
        F: Future<Output = Result<(), HandlerError>> + Send + 'static,
    {
        let serve: Arc<ServeFn> = Arc::new(move |caller, channel| {
            let (sender, receiver) = call.callee_end(channel);
            Box::pin(handler(state.clone(), caller, sender, receiver))
        });

        self.insert(call, serve);
    }

    /// Serves a call whose handler needs the channel itself.
    pub(crate) fn insert<Q, R>(&self, call: Call<Q, R>, serve: Arc<ServeFn>) {
        let handler = Handler { name: call.name, callers: call.callers, serve };
        let replaced = self.calls.write().insert((call.protocol, call.method.0), handler);

        // This depends only on constants, so such a build fails at its first start instead of losing a handler.
        if let Some(replaced) = replaced {
            assert_eq!(replaced.name, call.name, "two calls have the same number");
        }
    }

    /// Receives the sender and payload of a protocol's heartbeats. Each is delivered at most once and never after a
    /// newer one. `handler` must not block.
    pub fn heartbeats(&self, protocol: Protocol, handler: impl Fn(NodeId, u64) + Send + Sync + 'static) {
        self.heartbeats.write().insert(protocol, Box::new(handler));
    }

    /// Checks an incoming call against its declaration, before any of its frames is read.
    ///
    /// # Errors
    /// See [`Rejection`].
    pub fn authorize(&self, caller: Caller, protocol: Protocol, number: u16) -> Result<Authorized, Rejection> {
        let handler = self.calls.read().get(&(protocol, number)).cloned().ok_or(Rejection::NotServed)?;

        match caller {
            Caller::Member(id, role) if handler.callers.includes(role) => Ok(Authorized { caller: id, handler }),
            Caller::Member(..) | Caller::Anonymous => Err(Rejection::Denied(handler.name)),
        }
    }

    /// Delivers an incoming heartbeat, if its sender may use the protocol.
    pub fn on_heartbeat(&self, caller: Caller, protocol: Protocol, payload: u64) {
        if let Caller::Member(id, _) = caller
            && may_connect(protocol, caller)
            && let Some(handler) = self.heartbeats.read().get(&protocol)
        {
            handler(id, payload);
        }
    }
}

impl Authorized {
    /// Runs the call's handler to completion.
    pub async fn serve(self, channel: Channel) {
        let Self { caller, handler } = self;
        let span = warn_span!(parent: None, "rpc", method = %handler.name, %caller);

        if let Err(error) = (handler.serve)(caller, channel).instrument(span).await {
            debug!(%caller, method = %handler.name, %error, "failed to handle a call");
        }
    }
}
