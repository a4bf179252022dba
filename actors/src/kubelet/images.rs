//! Fetches images from voters, so that an image imported on one voter runs on every node (ADR 027). [`PeerImages`] is
//! the client and [`serve`] the server.
//!
//! Only voters are trusted to resolve a name to a digest. They hold the cluster's keys anyway, and a compromised worker
//! must not be able to supply images. Only images that any pod may use are offered. Layers of registry images are not
//! shared between peers.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered};
use net_cluster::calls::{FIND_IMAGE, IMAGE_PART};
use net_cluster::{Channel, Dial, Method, NodeId, Protocol};
use runtime::{Image, ImageSource, Part};
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::{info, warn};

use crate::context::Context;
use kubelet_agent::pulled::{FetchImage, Standing};
use supervisor::Error;

/// Maximum request size in bytes, for a reference and a digest.
const QUESTION_LIMIT: usize = 4 << 10;

/// Maximum size of a response to [`FIND_IMAGE`], in bytes.
const ANSWER_LIMIT: usize = 1 << 10;

/// Maximum frame size of a blob, in bytes. Comfortably more than containerd reads at once.
const FRAME_LIMIT: usize = 4 << 20;

/// Timeout of a lookup, which costs the voter one query to its runtime.
const FIND_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a blob transfer may stall before either side aborts it.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum concurrent blob uploads, so that a large rollout leaves capacity for other work. Further requests wait.
const PARTS_MAX: usize = 8;

static PARTS: Semaphore = Semaphore::const_new(PARTS_MAX);

/// An image request. Sent as JSON, which may gain fields.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Question {
    /// The fully qualified image reference.
    reference: String,
    /// How the image must have been obtained.
    standing: Standing,
    /// Digest of the requested blob.
    #[serde(default)]
    digest: String,
}

/// The response to [`FIND_IMAGE`]. Sent as JSON, which may gain fields.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Found {
    /// The manifest's digest, or `None` if there is no such shareable image.
    digest: Option<String>,
}

/// Handles a member's image request.
///
/// # Errors
/// Fails if the request is malformed, or if the channel or the runtime fails.
pub async fn serve(context: &Context, method: Method, mut channel: Channel) -> Result<(), Error> {
    let question = channel.receive_within(QUESTION_LIMIT).await?.unwrap_or_default();
    let question: Question = serde_json::from_slice(&question)?;
    let runtime = context.runtime.as_deref().ok_or("this node runs no pods")?;
    let image = runtime.image(&question.reference).await?;
    let image = image.filter(|image| {
        let standing = context.pulled.standing(&image.reference, &image.digest);
        standing.is_some_and(|standing| standing == question.standing)
    });
    if method == FIND_IMAGE {
        channel.send(&serde_json::to_vec(&Found { digest: image.map(|image| image.digest) })?).await?;
    } else if image.is_some() {
        let _place = PARTS.acquire().await?;
        let mut part = runtime.part(&question.reference, &question.digest).await?.ok_or("no such blob")?;
        while let Some(frame) = part.next().await {
            timeout(STALL_TIMEOUT, channel.send(&frame?)).await??;
        }
    }
    Ok(channel.finish().await?)
}

/// A client that fetches images from the voters.
#[derive(Debug)]
pub struct PeerImages {
    context: Arc<Context>,
}

impl PeerImages {
    /// Creates a client for the voters other than this node.
    pub fn new(context: Arc<Context>) -> Self {
        Self { context }
    }

    /// Fetches the image from the first voter that has it.
    async fn fetch_from_voters(&self, reference: &str, standing: Standing) -> Option<Image> {
        let runtime = self.context.runtime.as_deref()?;
        let peers = self.context.peers.load();
        let voters = peers.voters().filter(|peer| peer.id != self.context.id());
        let voters = voters.filter(|peer| self.context.liveness.silence(peer.id).is_none());
        let asked: FuturesUnordered<_> = voters
            .map(|peer| async {
                let digest = timeout(FIND_TIMEOUT, self.find(peer.id, reference, standing)).await.ok()?.ok()??;
                Some((peer.id, peer.name.clone(), digest))
            })
            .collect();
        let mut found = asked.filter_map(futures::future::ready);
        while let Some((node, name, digest)) = found.next().await {
            let source = PeerImage { context: self.context.clone(), node, reference: reference.to_owned(), standing };
            match runtime.receive(reference, &digest, &source).await {
                Ok(image) => {
                    info!(image = reference, digest, from = name, "image fetched from another node");
                    return Some(image);
                }
                Err(error) => warn!(image = reference, from = name, %error, "failed to fetch an image from another node"),
            }
        }
        None
    }

    async fn find(&self, node: NodeId, reference: &str, standing: Standing) -> Result<Option<String>, Error> {
        let question = Question { reference: reference.to_owned(), standing, digest: String::new() };
        let mut channel = ask(&self.context, node, FIND_IMAGE, &question).await?;
        let answer = channel.receive_within(ANSWER_LIMIT).await?.ok_or("the voter closed the stream")?;
        Ok(serde_json::from_slice::<Found>(&answer)?.digest)
    }
}

impl FetchImage for PeerImages {
    fn fetch<'a>(&'a self, reference: &'a str, standing: Standing) -> BoxFuture<'a, Option<Image>> {
        Box::pin(self.fetch_from_voters(reference, standing))
    }
}

/// An image on one voter.
struct PeerImage {
    context: Arc<Context>,
    node: NodeId,
    reference: String,
    standing: Standing,
}

#[async_trait]
impl ImageSource for PeerImage {
    async fn part(&self, digest: &str) -> io::Result<Part> {
        let (reference, standing) = (self.reference.clone(), self.standing);
        let question = Question { reference, standing, digest: digest.to_owned() };
        let asking = timeout(STALL_TIMEOUT, ask(&self.context, self.node, IMAGE_PART, &question)).await?;
        let channel = asking.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(stream::try_unfold(channel, |mut channel| async {
            let frame = channel.receive_within(FRAME_LIMIT).await.map_err(io::Error::other)?;
            Ok(frame.map(|frame| (frame, channel)))
        })
        .boxed())
    }
}

async fn ask(context: &Context, node: NodeId, method: Method, question: &Question) -> Result<Channel, Error> {
    let mut channel = context.endpoint.open(node, Protocol::Rpc, method).await?;
    channel.send(&serde_json::to_vec(question)?).await?;
    channel.finish().await?;
    Ok(channel)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_stored_messages_and_ignores_new_fields() {
        let question =
            Question { reference: "a.test/b:1".into(), standing: Standing::Imported, digest: "sha256:1".into() };
        let text = r#"{"reference":"a.test/b:1","standing":"imported","digest":"sha256:1"}"#;
        assert_eq!(serde_json::to_string(&question).unwrap(), text);
        assert_eq!(serde_json::from_str::<Question>(&text.replace('}', r#","more":1}"#)).unwrap(), question);
        let found = Found { digest: Some("sha256:1".into()) };
        assert_eq!(serde_json::to_string(&found).unwrap(), r#"{"digest":"sha256:1"}"#);
        assert_eq!(serde_json::from_str::<Found>("{}").unwrap(), Found::default());
    }
}
