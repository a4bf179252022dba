//! The backend of the image API on a voter. A push uploads blobs and then sets a name. The name is set only after a
//! majority of the voters has every blob, so an image survives the same failures as an API object.
//!
//! An image with a name outside the cluster's registry gets no record. It is installed on every node instead.
//!
//! Each request may reach another voter, so none relies on the local state of an earlier one.

use std::collections::BTreeMap;

use api::kinds::namespace::NAMESPACE;
use api::status::{GroupResource, Status};
use api_json::{Value, json};
use apiserver::ApiError;
use apiserver::node_client::images::{GROUP, ImageBackend, RESOURCE, Tag};
use async_trait::async_trait;
use bytes::Bytes;
use container_runtime::BlobStream;
use container_runtime::pushed::{
    Blob, Digest, JSON_BYTES_MAX, LAYERS_MAX, ManifestBlobs, PushedName, REGISTRY, is_pushed,
};
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use futures::{StreamExt, TryStreamExt};
use membership_core::Role;
use node_base::handles::{WriteRejected, unix_now};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use store::{Freshness, Guard, Op, Storage, View};
use tracing::info;

use super::Handles;
use super::blobs::{BlobError, BlobStore};
use super::install::{self, InstallRequest};
use super::peers::Peers;
use super::records::{self, ImageRecord, Platform};
use super::replication::{CHECK_TIMEOUT, COPY_BLOBS, COPY_TIMEOUT, MISSING_BLOBS, copy_all};
use super::transfer::{self, ONLY_SOURCE};

/// Maximum names in the cluster.
const IMAGES_MAX: usize = 1024;

/// Maximum architectures of an image.
const PLATFORMS_MAX: usize = 16;

/// Maximum blobs of an image: the layers, configuration and manifest of each platform.
const BLOBS_MAX: usize = PLATFORMS_MAX * (LAYERS_MAX + 2);

/// The body of the request for missing blobs, and of its response.
#[derive(Serialize, Deserialize)]
struct BlobList {
    blobs: Vec<Blob>,
}

/// The body of the request that sets a name.
#[derive(Deserialize)]
struct ManifestList {
    manifests: Vec<Blob>,
}

/// Stores pushed images.
#[derive(Debug)]
#[expect(missing_docs, reason = "each field is a handle that its type describes")]
pub struct PushedImages {
    pub handles: Handles,
}

#[async_trait]
impl ImageBackend for PushedImages {
    async fn list(&self, namespace: &str) -> Result<Value, ApiError> {
        let images = records::list(&self.view().await?, &format!("{namespace}/"));
        let items = images.iter().flat_map(|(name, image)| describe(&format!("{REGISTRY}/{name}"), image));
        Ok(json!({ "items": items.collect::<Vec<_>>() }))
    }

    async fn missing(&self, namespace: &str, body: Bytes) -> Result<Value, ApiError> {
        let BlobList { blobs } = parse(&body)?;
        if blobs.len() > BLOBS_MAX {
            return Err(ApiError::bad_request(format!("an image has at most {BLOBS_MAX} blobs")));
        }
        namespace_uid(&self.view().await?, namespace)?;

        let store = BlobStore::of(&self.handles.node);
        let mut missing = store.reserve(blobs).await.map_err(ApiError::internal)?;

        // A client that is still sending may not see an error, so report a full disk before the upload.
        let bytes = missing.iter().fold(0_u64, |total, blob| total.saturating_add(blob.size));
        if bytes > 0 {
            store.check_space(bytes).await.map_err(|error| self.blob_error(&error))?;
        }

        // The client need not upload a blob that another voter has.
        let query = |voter| transfer::call(&self.handles.endpoint, voter, MISSING_BLOBS, &missing, CHECK_TIMEOUT);
        let responses = join_all(Peers::of(&self.handles.members).with_role(Role::Voter).into_iter().map(query)).await;
        missing.retain(|blob| responses.iter().flatten().all(|lacked| lacked.contains(blob)));

        Ok(json!(BlobList { blobs: missing }))
    }

    async fn upload(&self, digest: &str, size: u64, content: BlobStream) -> Result<(), ApiError> {
        let blob = Blob { digest: Digest::try_from(digest.to_owned()).map_err(bad_request)?, size };
        let content = transfer::paced(content, size, ONLY_SOURCE);
        BlobStore::of(&self.handles.node).write(&blob, content).await.map_err(|error| self.blob_error(&error))
    }

    async fn tag(&self, tag: Tag<'_>) -> Result<Value, ApiError> {
        let name = PushedName::new(tag.namespace, tag.name).map_err(bad_request)?;
        let platforms = self.platforms(parse::<ManifestList>(&tag.body)?.manifests).await?;
        precondition(&self.view().await?, &name, &platforms, &tag)?;
        self.replicate(records::blobs(platforms.values())).await?;

        // Replication takes time, so decide again.
        let (guard, namespace_uid) = precondition(&self.view().await?, &name, &platforms, &tag)?;
        let image = ImageRecord { namespace_uid, pushed_by: tag.user.to_owned(), pushed_at: unix_now(), platforms };
        self.write(&name, guard, image.put(&name)).await?;

        info!(image = %name, user = tag.user, "image pushed");
        self.install(name.to_string(), image).await
    }

    async fn load(&self, reference: &str, user: &str, body: Bytes) -> Result<Value, ApiError> {
        // This accepts exactly the valid names that have no digest.
        PushedName::of_local(reference, "default").map_err(bad_request)?;
        if is_pushed(reference) {
            return Err(ApiError::bad_request(format!("a name in {REGISTRY} must be set in its namespace")));
        }

        let platforms = self.platforms(parse::<ManifestList>(&body)?.manifests).await?;
        copy_all(&self.handles, records::blobs(platforms.values())).await.map_err(unavailable)?;

        let image = ImageRecord { pushed_by: user.to_owned(), pushed_at: unix_now(), platforms, ..Default::default() };
        self.install(reference.to_owned(), image).await
    }

    async fn delete(&self, namespace: &str, name: &str) -> Result<(), ApiError> {
        let name = PushedName::new(namespace, name).map_err(bad_request)?;
        let view = self.view().await?;

        let key = records::key(&name);
        let record = view.get(&key).filter(|record| records::decode(&view, record).is_some());
        let modified = record.ok_or_else(|| Status::not_found(resource(), &name.name()))?.modified;

        self.write(&name, Guard::Unchanged(key.clone(), modified), Op::Delete(key)).await
    }
}

impl PushedImages {
    async fn view(&self) -> Result<View, ApiError> {
        self.handles.store.raft.read(Freshness::Linearizable).await.map_err(unavailable)
    }

    async fn write(&self, name: &PushedName, guard: Guard, op: Op) -> Result<(), ApiError> {
        match self.handles.store.write(vec![guard], vec![op]).await {
            Ok(()) => Ok(()),
            Err(error) if error.is::<WriteRejected>() => {
                Err(Status::conflict(resource(), &name.name(), format!("{error}; try again")).into())
            }
            Err(error) => Err(unavailable(error)),
        }
    }

    /// Updates the nodes, and describes the image and the result for a client.
    async fn install(&self, reference: String, image: ImageRecord) -> Result<Value, ApiError> {
        let items = describe(&reference, &image);
        let request = InstallRequest { reference, platforms: image.platforms };

        let report = install::on_all_members(&self.handles, &request).await.map_err(unavailable)?;
        Ok(json!({ "items": items, "updatedNodes": report.updated, "failedNodes": report.failed }))
    }

    /// Reads and validates uploaded manifests and their configurations.
    async fn platforms(&self, manifests: Vec<Blob>) -> Result<BTreeMap<String, Platform>, ApiError> {
        if !(1..=PLATFORMS_MAX).contains(&manifests.len()) {
            return Err(ApiError::bad_request(format!("an image must have 1 to {PLATFORMS_MAX} platforms")));
        }

        let mut platforms = BTreeMap::new();
        for manifest in manifests {
            let blobs = ManifestBlobs::parse(&self.read_json(&manifest).await?).map_err(bad_request)?;
            let architecture = blobs.architecture(&self.read_json(&blobs.config).await?).map_err(bad_request)?;

            let platform = Platform { manifest, config: blobs.config, layers: blobs.layers };
            if platforms.insert(architecture.clone(), platform).is_some() {
                return Err(ApiError::bad_request(format!("the image has two manifests for {architecture}")));
            }
        }
        Ok(platforms)
    }

    async fn read_json(&self, blob: &Blob) -> Result<Vec<u8>, ApiError> {
        if blob.size > JSON_BYTES_MAX {
            return Err(ApiError::bad_request(format!("blob {} is larger than {JSON_BYTES_MAX} bytes", blob.digest)));
        }

        copy_all(&self.handles, vec![blob.clone()]).await.map_err(unavailable)?;
        let content = BlobStore::of(&self.handles.node).read(&blob.digest).await.map_err(ApiError::internal)?;
        let content = content.ok_or_else(|| unavailable(format!("blob {} was removed", blob.digest)))?;
        Ok(content.try_collect::<Vec<_>>().await.map_err(ApiError::internal)?.concat())
    }

    /// Waits until a majority of the voters, including this node, has the blobs. The others continue to copy them.
    async fn replicate(&self, blobs: Vec<Blob>) -> Result<(), ApiError> {
        copy_all(&self.handles, blobs.clone()).await.map_err(unavailable)?;

        let peers = Peers::of(&self.handles.members);
        let blobs = &blobs;
        let copy = |voter| async move {
            let response = transfer::call(&self.handles.endpoint, voter, COPY_BLOBS, blobs, COPY_TIMEOUT).await;
            let failure: Option<String> = response.unwrap_or_else(|error| Some(error.to_string()));
            (voter, failure)
        };
        let mut copies: FuturesUnordered<_> = peers.with_role(Role::Voter).into_iter().map(copy).collect();

        let mut stored = 1;
        let mut errors = String::new();
        while stored <= peers.voter_count / 2 {
            let Some((voter, failure)) = copies.next().await else {
                let voters = peers.voter_count;
                return Err(unavailable(format!("only {stored} of {voters} voters stored the image{errors}")));
            };

            match failure {
                None => stored += 1,
                Some(error) => errors += &format!("; {}: {error}", peers.name(voter)),
            }
        }
        Ok(())
    }

    fn blob_error(&self, error: &BlobError) -> ApiError {
        let on_node = format!("node {}: {error}", self.handles.node.name);
        match error {
            BlobError::Mismatch(_) | BlobError::Interrupted(_) => bad_request(error),
            BlobError::Full(_) => Status::failure(507, "InsufficientStorage", on_node, None).into(),
            BlobError::Io(_) => ApiError::internal(on_node),
        }
    }
}

/// Decides whether a name may be set. Returns the precondition for the write, and the namespace's UID.
fn precondition(
    view: &View,
    name: &PushedName,
    platforms: &BTreeMap<String, Platform>,
    tag: &Tag<'_>,
) -> Result<(Guard, String), ApiError> {
    let key = records::key(name);
    let uid = namespace_uid(view, &name.namespace)?;

    let Some(record) = view.get(&key) else {
        if view.count(records::PREFIX, None) >= IMAGES_MAX {
            let why = format!("the cluster has {IMAGES_MAX} images; remove some with `mesh image remove --cluster`");
            return Err(Status::forbidden(resource(), &name.name(), why).into());
        }
        return Ok((Guard::Absent(key), uid));
    };

    if records::decode(view, record).is_some_and(|existing| existing.platforms != *platforms) {
        // Pointing an existing name at another image needs a further permission.
        tag.may_replace.clone()?;
    }
    Ok((Guard::Unchanged(key, record.modified), uid))
}

fn namespace_uid(view: &View, namespace: &str) -> Result<String, ApiError> {
    records::namespace_uid(view, namespace).ok_or_else(|| ApiError::not_found(&NAMESPACE, namespace))
}

/// Describes each platform of an image for a client.
fn describe(reference: &str, image: &ImageRecord) -> Vec<Value> {
    let item = |(architecture, platform): (&String, &Platform)| {
        json!({
            "reference": reference,
            "architecture": architecture,
            "digest": platform.manifest.digest,
            "sizeBytes": platform.layers.iter().map(|layer| layer.size).sum::<u64>(),
            "pushedBy": image.pushed_by,
            "pushedAt": jiff::Timestamp::from_second(image.pushed_at).unwrap_or_default().to_string(),
        })
    };
    image.platforms.iter().map(item).collect()
}

fn resource() -> GroupResource<'static> {
    GroupResource::new(GROUP, RESOURCE)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, ApiError> {
    serde_json::from_slice(body).map_err(|error| bad_request(format!("invalid request body: {error}")))
}

fn bad_request(error: impl ToString) -> ApiError {
    ApiError::bad_request(error.to_string())
}

fn unavailable(error: impl ToString) -> ApiError {
    ApiError::unavailable(error.to_string())
}
