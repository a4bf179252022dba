//! A client's request body. Over HTTP/2, the part that nothing reads is discarded instead of being cancelled.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use connection_budget::{Cost, Permit};
use http::Version;
use http_body_util::BodyExt;
use hyper::body::{Body as HttpBody, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::timeout;

use crate::body::Error;
use crate::request_stream::LINGER;

/// The task that discards a body, and the state of its stream.
const DISCARDING: Cost = Cost::memory(2 << 10);

pub(crate) struct RequestBody {
    /// `None` for an empty body.
    incoming: Option<Incoming>,
    /// Set only for HTTP/2. `RequestStream` discards the rest of an HTTP/1 body.
    permit: Option<Permit>,
}

impl RequestBody {
    pub(crate) fn new(incoming: Incoming, version: Version, permit: &Permit) -> Self {
        if incoming.is_end_stream() {
            return Self { incoming: None, permit: None };
        }

        Self { incoming: Some(incoming), permit: (version == Version::HTTP_2).then(|| permit.clone()) }
    }
}

impl HttpBody for RequestBody {
    type Data = Bytes;
    type Error = Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Error>>> {
        match &mut self.incoming {
            Some(incoming) => Pin::new(incoming).poll_frame(cx).map_err(Error::from),
            None => Poll::Ready(None),
        }
    }

    fn is_end_stream(&self) -> bool {
        self.incoming.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.incoming.as_ref().map_or_else(|| SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    /// Dropping an unfinished body resets its stream with NO_ERROR. RFC 9113 allows that, but curl 7.88 then reports a
    /// stream error instead of the response, such as a 413.
    fn drop(&mut self) {
        let Some(permit) = self.permit.take() else { return };
        let Some(mut incoming) = self.incoming.take().filter(|incoming| !incoming.is_end_stream()) else { return };
        let Ok(runtime) = Handle::try_current() else { return };

        let charge = permit.charge(DISCARDING);
        runtime.spawn(timeout(LINGER, async move {
            while let Some(Ok(_)) = incoming.frame().await {}
            drop(charge);
        }));
    }
}
