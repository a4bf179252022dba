//! `POST /mesh/v1/admin/<operation>`: the cluster commands of a user with a kubeconfig (ADR 147).

use api::status::Status;
use futures::StreamExt;
use http::Response;
use tokio_util::io::ReaderStream;

use crate::credentials::client_certificates::RequestLifetime;
use crate::http::accept::Encoding;
use crate::http::body::ReplyBody;
use crate::node_client::admin::{AdminCall, AdminReply};
use crate::response::{error_response, plain};
use crate::state::ServerState;
use crate::status::ApiError;

/// The chunk size of a streamed response.
const CHUNK_BYTES: usize = 64 << 10;

/// Handles an authorized request.
pub(crate) async fn handle(
    shared: &ServerState,
    call: AdminCall,
    lifetime: RequestLifetime,
) -> Result<Response<ReplyBody>, ApiError> {
    let Some(backend) = shared.admin_backend.get() else {
        return Err(ApiError::unavailable("this API server is still starting, or belongs to `mesh test`"));
    };

    match backend.call(call).await {
        AdminReply::Json(json) => Ok(plain(200, "application/json", json.into())),
        AdminReply::Stream(reader) => {
            let chunks = ReaderStream::with_capacity(reader, CHUNK_BYTES).take_until(lifetime.ended());
            Ok(plain(200, "application/octet-stream", ReplyBody::Relayed(chunks.boxed())))
        }
        AdminReply::Invalid => Err(ApiError::bad_request(
            "this endpoint does not accept the request: compare the releases with `mesh version`",
        )),
        AdminReply::Busy => Err(ApiError::too_many_requests()),
        // The audit log records the message of an `Err`, and this message can repeat a secret from the request.
        AdminReply::Failed(message) => {
            Ok(error_response(Encoding::Json, &Status::failure(422, "Invalid", message, None).into()))
        }
    }
}
