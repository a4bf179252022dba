//! Streams a layer, and resumes it after interruptions.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream;
use http::{Response, StatusCode, header};
use http_client::Body;
use tracing::debug;

use super::error::FetchError;
use super::repository::{Repository, Resource};
use crate::BlobStream;
use image_format::spec::Descriptor;

/// Maximum consecutive attempts to resume a download without progress.
const RESUMES_MAX: u32 = 5;

/// The first attempt to resume is immediate. Each further one waits this much longer.
const RESUME_DELAY: Duration = Duration::from_millis(500);

/// Maximum URLs that are tried for a layer that is not in the registry.
const FOREIGN_URLS_MAX: usize = 4;

struct Download {
    repository: Arc<Repository>,
    layer: Descriptor,
    /// The number of bytes that the caller has received.
    delivered: u64,
    source: Option<Source>,
}

struct Source {
    body: Body,
    /// The number of bytes to discard, because the server ignored the requested range.
    overlap: u64,
}

pub(super) async fn start(repository: Arc<Repository>, layer: Descriptor) -> Result<BlobStream, FetchError> {
    let mut download = Download { repository, layer, delivered: 0, source: None };
    download.source = Some(download.open().await?);

    Ok(Box::pin(stream::try_unfold(download, |mut download| async {
        let chunk = download.next().await.map_err(io::Error::other)?;
        Ok(chunk.map(|chunk| (chunk, download)))
    })))
}

impl Download {
    /// Returns the next chunk of the layer, or `None` at its end. Resumes an interrupted download, with growing delays.
    async fn next(&mut self) -> Result<Option<Bytes>, FetchError> {
        // Stopping here bounds an endless response. The digest decides whether the bytes were right.
        if self.layer.size > 0 && self.delivered >= self.layer.size {
            return Ok(None);
        }

        for failures in 0..RESUMES_MAX {
            match self.read().await {
                Ok(chunk) => return Ok(chunk),
                Err(error) => debug!(%error, offset = self.delivered, "resuming an interrupted download"),
            }
            tokio::time::sleep(RESUME_DELAY * failures).await;
        }

        self.read().await
    }

    /// Returns the next new bytes. After an error, the next call sends a new request.
    async fn read(&mut self) -> Result<Option<Bytes>, FetchError> {
        let mut source = match self.source.take() {
            Some(source) => source,
            None => self.open().await?,
        };

        while let Some(chunk) = source.body.chunk().await? {
            let repeated = source.overlap.min(chunk.len() as u64);
            source.overlap -= repeated;

            let chunk = chunk.slice(repeated as usize..);
            if !chunk.is_empty() {
                self.delivered += chunk.len() as u64;
                self.source = Some(source);
                return Ok(Some(chunk));
            }
        }

        if self.delivered < self.layer.size {
            return Err(FetchError::Protocol("the layer is shorter than its manifest says"));
        }

        Ok(None)
    }

    /// Requests the layer from the first byte that has not been delivered. If the server starts earlier, the result's
    /// `overlap` is the number of bytes to skip.
    async fn open(&self) -> Result<Source, FetchError> {
        let resource = Resource::Blob { digest: &self.layer.digest, offset: self.delivered };
        let mut response = self.repository.request(resource).await;
        // The registry is tried first, because it may have a copy of a foreign layer.
        for url in self.layer.urls.iter().take(FOREIGN_URLS_MAX) {
            if response.is_err() {
                response = self.repository.request_foreign(url, resource).await;
            }
        }

        let response = response?;
        // Some servers omit `Content-Range`, and some send it with status 200.
        let assumed_start = if response.status() == StatusCode::PARTIAL_CONTENT { self.delivered } else { 0 };
        let start = range_start(&response).unwrap_or(assumed_start);
        let overlap =
            self.delivered.checked_sub(start).ok_or(FetchError::Protocol("the server sent the wrong range"))?;

        Ok(Source { body: response.into_body(), overlap })
    }
}

/// Returns the first offset in a response's `Content-Range`, or `None` if that is missing or malformed.
fn range_start(response: &Response<Body>) -> Option<u64> {
    let range = response.headers().get(header::CONTENT_RANGE)?.to_str().ok()?;
    range.strip_prefix("bytes ")?.split('-').next()?.parse().ok()
}
