//! Declares calls, and makes them.

use std::marker::PhantomData;

use super::callers::Callers;
use super::encoding::Encoding;
use super::stream::{Receiver, Sender};
use crate::{Channel, ChannelError, Dial, DialError, Method, NodeId, Protocol};

/// The buffer size of each direction of [`Call::pair`].
const PAIR_BUFFER_BYTES: usize = 1 << 10;

/// Declares a [`Call`] constant for each `NAME = Protocol number for Callers: Request => Response;`, and a test that
/// compares the call with its entry in `net/cluster/calls.txt`.
#[macro_export]
macro_rules! declare_calls {
    ($(
        $(#[$doc:meta])+
        $visibility:vis $name:ident = $protocol:ident $number:literal for $callers:ident: $request:ty => $response:ty;
    )+) => {$(
        $(#[$doc])+
        $visibility const $name: $crate::rpc::Call<$request, $response> = $crate::rpc::Call::declared(
            stringify!($name),
            $crate::Protocol::$protocol,
            $number,
            $crate::rpc::Callers::$callers,
        );

        #[cfg(test)]
        #[allow(non_snake_case)]
        mod $name {
            #[test]
            fn matches_stored_samples() {
                $crate::rpc::samples::check(super::$name).unwrap();
            }
        }
    )+};
}

/// A call between members, in which the caller sends `Q` and the callee sends `R`.
pub struct Call<Q, R> {
    pub(crate) name: &'static str,
    pub(crate) protocol: Protocol,
    pub(crate) method: Method,
    pub(crate) callers: Callers,
    frames: PhantomData<fn(Q) -> R>,
}

// A derive would require `Q` and `R` to be `Copy`.
impl<Q, R> Copy for Call<Q, R> {}

impl<Q, R> Clone for Call<Q, R> {
    fn clone(&self) -> Self {
        *self
    }
}

/// Why a call failed. The callee may have acted on the request, except after [`CallError::Dial`].
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// No stream could be opened.
    #[error(transparent)]
    Dial(#[from] DialError),
    /// The stream broke or was rejected, or a frame exceeded its limit.
    #[error(transparent)]
    Channel(#[from] ChannelError),
    /// The stream ended before a frame that the call requires.
    #[error("the member closed the stream; it may have restarted, or run an older release")]
    Closed,
    /// A message could not be encoded or decoded.
    #[error("malformed message: {0}")]
    Malformed(String),
}

impl CallError {
    /// Wraps the error of an encoder or decoder.
    pub fn malformed(cause: impl ToString) -> Self {
        Self::Malformed(cause.to_string())
    }
}

impl<Q, R> Call<Q, R> {
    /// Only for [`declare_calls!`], which also adds the call's test.
    #[doc(hidden)]
    pub const fn declared(name: &'static str, protocol: Protocol, number: u16, callers: Callers) -> Self {
        Self { name, protocol, method: Method(number), callers, frames: PhantomData }
    }

    /// Opens a stream to a member. The caller sets the timeout.
    ///
    /// # Errors
    /// See [`DialError`]. If the member rejects the call, the stream fails later.
    pub async fn open(self, dial: &dyn Dial, to: NodeId) -> Result<End<Q, R>, DialError> {
        let channel = dial.open(to, self.protocol, self.method).await?;
        Ok(self.caller_end(channel))
    }

    /// Returns the caller's end and the callee's end of a stream within this process.
    pub fn pair(self) -> (End<Q, R>, End<R, Q>) {
        let (caller, callee) = Channel::pair(PAIR_BUFFER_BYTES);
        (self.caller_end(caller), self.callee_end(callee))
    }

    pub(crate) fn caller_end(self, channel: Channel) -> End<Q, R> {
        channel.typed()
    }

    pub(crate) fn callee_end(self, channel: Channel) -> End<R, Q> {
        channel.typed()
    }
}

impl Channel {
    /// Types a stream. Only a join, which is no call between members, does so without a [`Call`].
    pub(crate) fn typed<Sent, Received>(self) -> End<Sent, Received> {
        let (receiver, sender) = self.split();
        (Sender::new(sender), Receiver::new(receiver))
    }
}

/// One end of a call's stream.
pub type End<Sent, Received> = (Sender<Sent>, Receiver<Received>);

impl<Q: Encoding, R: Encoding> Call<Q, R> {
    /// Sends the request to a member and returns its response. The caller sets the timeout.
    ///
    /// # Errors
    /// See [`CallError`]. A handler that fails causes [`CallError::Closed`].
    pub async fn call(self, dial: &dyn Dial, to: NodeId, request: &Q::Message) -> Result<R::Message, CallError> {
        let (mut sender, mut receiver) = self.open(dial, to).await?;
        sender.send(request).await?;
        receiver.receive().await
    }
}
