//! Watches over a WebSocket, as used by browsers. Each event is one message.

use bytes::Bytes;
use futures::StreamExt;
use futures::stream::{self, BoxStream};
use http::{Response, header};
use hyper::upgrade::OnUpgrade;
use tokio::sync::OwnedSemaphorePermit;

use super::messages::{self, Form};
use super::upgrade;
use crate::http::body::ReplyBody;
use crate::request::head::Head;
use crate::state::ServerState;
use crate::status::ApiError;

/// Sends the events of a watch response as WebSocket messages.
pub(crate) fn handle(
    shared: &ServerState,
    head: &Head,
    upgrade: Option<OnUpgrade>,
    watch: Response<ReplyBody>,
) -> Result<Response<ReplyBody>, ApiError> {
    let is_json = watch.headers().get(header::CONTENT_TYPE).is_some_and(|media| media == "application/json");
    let (true, ReplyBody::Stream(chunks)) = (is_json, watch.into_body()) else {
        return Err(ApiError::no_such_stream());
    };
    Ok(Socket::negotiate(shared, head, upgrade)?.send(chunks.flat_map(|chunk| stream::iter(lines(&chunk))).boxed()))
}

/// A negotiated WebSocket for JSON messages. It holds a stream permit.
pub(crate) struct Socket {
    response: Response<ReplyBody>,
    upgrade: OnUpgrade,
    permit: OwnedSemaphorePermit,
}

impl Socket {
    pub(crate) fn negotiate(shared: &ServerState, head: &Head, upgrade: Option<OnUpgrade>) -> Result<Self, ApiError> {
        let (_, response) = upgrade::negotiate(head, messages::PROTOCOLS, &[])?;
        let upgrade = upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;
        Ok(Self { response, upgrade, permit: shared.streams.acquire_permit()? })
    }

    /// Returns the upgrade response, and sends the messages once the upgrade completes.
    pub(crate) fn send(self, all: BoxStream<'static, Bytes>) -> Response<ReplyBody> {
        let Self { response, upgrade, permit } = self;
        tokio::spawn(async move {
            let _permit = permit;
            messages::send(upgrade, Form::Event, all.map(Ok).boxed()).await;
        });
        response
    }
}

/// Splits a chunk into events, one per line.
fn lines(chunk: &Bytes) -> Vec<Bytes> {
    chunk.split_inclusive(|byte| *byte == b'\n').map(|line| chunk.slice_ref(line)).collect()
}
