//! Watches over a WebSocket, as used by browsers. Each event is one message.

use bytes::Bytes;
use futures::{
    StreamExt,
    stream::{self, BoxStream},
};
use http::{Response, header};
use hyper::upgrade::OnUpgrade;
use tokio::sync::OwnedSemaphorePermit;

use super::{
    messages::{self, Form},
    upgrade,
};
use crate::{http::body::ReplyBody, request::head::Head, state::ServerState, status::ApiError};

/// Sends the events of a watch response as WebSocket messages.
pub(crate) fn answer(
    shared: &ServerState,
    head: &Head,
    upgrade: Option<OnUpgrade>,
    watch: Response<ReplyBody>,
) -> Result<Response<ReplyBody>, ApiError> {
    let is_json = watch.headers().get(header::CONTENT_TYPE).is_some_and(|media| media == "application/json");
    let (true, ReplyBody::Stream(chunks)) = (is_json, watch.into_body()) else {
        return Err(ApiError::no_such_stream());
    };
    Ok(Socket::agree(shared, head, upgrade)?.send(chunks.flat_map(|chunk| stream::iter(lines(&chunk))).boxed()))
}

/// A negotiated WebSocket for JSON messages. It holds a stream permit.
pub(crate) struct Socket {
    response: Response<ReplyBody>,
    upgrade: OnUpgrade,
    kept: OwnedSemaphorePermit,
}

impl Socket {
    pub(crate) fn agree(shared: &ServerState, head: &Head, upgrade: Option<OnUpgrade>) -> Result<Self, ApiError> {
        let (_, response) = upgrade::agree(head, messages::PROTOCOLS, &[])?;
        let upgrade = upgrade.ok_or_else(|| ApiError::bad_request("Upgrade request required"))?;
        Ok(Self { response, upgrade, kept: shared.streams.place()? })
    }

    /// Returns the upgrade response, and sends the messages once the upgrade completes.
    pub(crate) fn send(self, all: BoxStream<'static, Bytes>) -> Response<ReplyBody> {
        let Self { response, upgrade, kept } = self;
        tokio::spawn(async move {
            let _kept = kept;
            messages::send(upgrade, Form::Event, all).await;
        });
        response
    }
}

/// Splits a chunk into events, one per line.
fn lines(chunk: &Bytes) -> Vec<Bytes> {
    chunk.split_inclusive(|byte| *byte == b'\n').map(|line| chunk.slice_ref(line)).collect()
}
