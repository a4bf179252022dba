//! Stores images in containerd: writes content, unpacks layers and sets names. Existing content is reused.

use std::collections::HashMap;
use std::io;

use bytes::Bytes;
use containerd_client::services::v1::content_client::ContentClient;
use containerd_client::services::v1::diff_client::DiffClient;
use containerd_client::services::v1::images_client::ImagesClient;
use containerd_client::services::v1::leases_client::LeasesClient;
use containerd_client::services::v1::snapshots::snapshots_client::SnapshotsClient;
use containerd_client::services::v1::snapshots::{
    CommitSnapshotRequest, PrepareSnapshotRequest, RemoveSnapshotRequest, StatSnapshotRequest,
};
use containerd_client::services::v1::{
    AddResourceRequest, ApplyRequest, CreateImageRequest, DeleteContentRequest, Image as ImageRecord, Info,
    InfoRequest, ReadContentRequest, Resource, UpdateImageRequest, UpdateRequest, WriteAction, WriteContentRequest,
};
use containerd_client::types::Descriptor as ContainerdDescriptor;
use futures::StreamExt;
use futures::stream::BoxStream;
use prost_types::FieldMask;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Request};

use super::leases::Lease;
use super::{chains, full};
use crate::containerd::Containerd;
use crate::{Image, RuntimeError, labels};
use image_format::spec::{Descriptor, Manifest};

/// The chunk size for writing content, well below gRPC's 4 MiB limit.
pub(crate) const PART_BYTES: usize = 1 << 20;

/// Maximum chunks queued for sending.
const PARTS_MAX: usize = 2;

/// The label prefix for garbage collection references to content.
const REFERS_CONTENT: &str = "containerd.io/gc.ref.content";
/// The label prefix for a reference to a snapshot, followed by the snapshotter.
const REFERS_SNAPSHOT: &str = "containerd.io/gc.ref.snapshot";

/// A stream of content.
pub(crate) type Parts = BoxStream<'static, io::Result<Bytes>>;

/// An image's manifest and configuration.
pub(crate) struct ImageMetadata<'a> {
    /// The digest that the image's names refer to: that of an index, or else of the manifest.
    pub(crate) repo_digest: &'a str,
    pub(crate) target: &'a Descriptor,
    pub(crate) manifest: &'a Manifest,
    pub(crate) manifest_bytes: &'a [u8],
    pub(crate) config_bytes: &'a [u8],
}

impl Containerd {
    /// Creates an image from layers that are already stored. The image is on disk before it gets a name.
    pub(crate) async fn install(
        &self,
        image: &ImageMetadata<'_>,
        names: &[String],
        lease: &Lease,
    ) -> Result<Vec<Image>, RuntimeError> {
        let manifest = image.manifest;
        let diff_ids = crate::image::parse_configuration(image.config_bytes)?.rootfs.diff_ids;
        let layers: Vec<_> = manifest.layers.iter().filter(|layer| layer.is_filesystem_layer()).collect();

        // An artifact such as a Helm chart must not pass for an image without layers.
        let is_artifact = layers.is_empty() && !manifest.layers.is_empty();
        if is_artifact || diff_ids.len() != layers.len() {
            let reason = "its layers do not match its configuration".to_owned();
            return Err(RuntimeError::Invalid { field: "image", value: names.join(", "), reason });
        }

        let chains = chains(&diff_ids);
        // These labels chain the manifest to its blobs, and the configuration to the top snapshot. They protect both
        // from garbage collection once the lease has ended.
        let top = chains.last().map(|top| (format!("{REFERS_SNAPSHOT}.{}", self.snapshotter()), top.clone()));
        self.store_bytes(&manifest.config, image.config_bytes, HashMap::from_iter(top), lease).await?;

        let parts = manifest.layers.iter().chain([&manifest.config]).enumerate();
        let labels = parts.map(|(index, blob)| (format!("{REFERS_CONTENT}.{index}"), blob.digest.clone())).collect();
        self.store_bytes(image.target, image.manifest_bytes, labels, lease).await?;

        let mut parent = String::new();
        for ((layer, chain), diff) in layers.into_iter().zip(&chains).zip(&diff_ids) {
            let _guard = self.shared.storing.lock(chain).await;
            self.unpack(layer, &parent, chain, diff, lease).await?;
            parent.clone_from(chain);
        }

        self.sync_content().await?;

        let mut images = Vec::new();
        for name in names {
            self.name(&full(name)?, image).await?;
            images.extend(self.find_image(name).await?.map(|local| local.image));
        }

        Ok(images)
    }

    /// Stores a manifest or a configuration with its labels, unless containerd already has it.
    async fn store_bytes(
        &self,
        blob: &Descriptor,
        bytes: &[u8],
        labels: HashMap<String, String>,
        lease: &Lease,
    ) -> Result<(), RuntimeError> {
        let _guard = self.shared.storing.lock(&blob.digest).await;
        if self.is_stored(blob, &labels, lease).await? {
            return Ok(());
        }

        let parts = futures::stream::iter([Ok(Bytes::copy_from_slice(bytes))]).boxed();
        // The outer error comes from containerd, and the inner one from `parts`.
        self.write(blob, parts, labels, lease).await?.map_err(RuntimeError::host("read content"))
    }

    /// Returns whether content exists. If so, adds it to the lease, and adds the labels to it.
    pub(crate) async fn is_stored(
        &self,
        blob: &Descriptor,
        labels: &HashMap<String, String>,
        lease: &Lease,
    ) -> Result<bool, RuntimeError> {
        let mut client = ContentClient::new(self.channel());
        match client.info(self.leased(InfoRequest { digest: blob.digest.clone() }, lease)).await {
            Err(status) if status.code() == Code::NotFound => return Ok(false),
            Err(status) => return Err(self.call_error("find content")(status)),
            Ok(_) => {}
        }

        self.retain("content".to_owned(), &blob.digest, lease).await?;
        if self.forget_if_lost(&blob.digest).await? {
            return Ok(false);
        }

        // An update without paths would remove the existing labels.
        if labels.is_empty() {
            return Ok(true);
        }

        let paths = labels.keys().map(|key| format!("labels.{key}")).collect();
        let info = Info { digest: blob.digest.clone(), labels: labels.clone(), ..Info::default() };
        let update = UpdateRequest { info: Some(info), update_mask: Some(FieldMask { paths }) };
        client.update(self.leased(update, lease)).await.map_err(self.call_error("label content"))?;

        Ok(true)
    }

    /// Deletes the record of a blob whose file is missing, as after a power cut during a pull. Returns whether it was.
    async fn forget_if_lost(&self, digest: &str) -> Result<bool, RuntimeError> {
        let mut client = ContentClient::new(self.channel());
        let request = self.request(ReadContentRequest { digest: digest.to_owned(), offset: 0, size: 1 });
        let first_byte = async { client.read(request).await?.into_inner().message().await };
        match first_byte.await {
            Ok(_) => return Ok(false),
            Err(status) if status.code() == Code::NotFound => {}
            Err(status) => return Err(self.call_error("read content")(status)),
        }

        match client.delete(self.request(DeleteContentRequest { digest: digest.to_owned() })).await {
            Err(status) if status.code() != Code::NotFound => Err(self.call_error("remove lost content")(status)),
            _ => Ok(true),
        }
    }

    /// Adds reused content or a reused snapshot to a lease, because its other image may be removed meanwhile.
    async fn retain(&self, kind: String, id: &str, lease: &Lease) -> Result<(), RuntimeError> {
        let resource = Some(Resource { id: id.to_owned(), r#type: kind });
        let request = self.request(AddResourceRequest { id: lease.id().to_owned(), resource });

        let added = LeasesClient::new(self.channel()).add_resource(request).await;
        added.map(drop).map_err(self.call_error("extend a lease"))
    }

    /// Writes content, which must match its digest. The inner error comes from the source stream.
    pub(crate) async fn write(
        &self,
        blob: &Descriptor,
        parts: Parts,
        labels: HashMap<String, String>,
        lease: &Lease,
    ) -> Result<io::Result<()>, RuntimeError> {
        let (sender, receiver) = mpsc::channel(PARTS_MAX);
        let template = WriteContentRequest {
            r#ref: format!("mesh-{}", blob.digest),
            total: i64::try_from(blob.size).unwrap_or(i64::MAX),
            expected: blob.digest.clone(),
            labels,
            ..WriteContentRequest::default()
        };

        let request = self.leased_without_timeout(ReceiverStream::new(receiver), lease);
        let mut client = ContentClient::new(self.channel());
        let written = async {
            let mut responses = client.write(request).await?.into_inner();
            while responses.message().await?.is_some() {}
            Ok::<_, tonic::Status>(())
        };

        match tokio::join!(written, send(parts, template, sender)) {
            // A failed source leaves the write incomplete, so its error is the cause of whatever containerd reports.
            (_, Err(error)) => Ok(Err(error)),
            (Err(status), _) if status.code() != Code::AlreadyExists => Err(self.call_error("store content")(status)),
            _ => Ok(Ok(())),
        }
    }

    /// Unpacks a layer on top of the snapshot `parent`, unless the resulting snapshot, named `chain`, already exists.
    /// `diff_id` is the digest that the uncompressed layer must have.
    async fn unpack(
        &self,
        layer: &Descriptor,
        parent: &str,
        chain: &str,
        diff_id: &str,
        lease: &Lease,
    ) -> Result<(), RuntimeError> {
        let mut snapshots = SnapshotsClient::new(self.channel());
        let snapshotter = self.snapshotter();
        let stat = StatSnapshotRequest { snapshotter: snapshotter.clone(), key: chain.to_owned() };
        if snapshots.stat(self.leased(stat, lease)).await.is_ok() {
            return self.retain(format!("snapshots/{snapshotter}"), chain, lease).await;
        }

        let key = format!("mesh-unpack-{chain}");
        // Discard the leftovers of an interrupted unpack.
        let remove = RemoveSnapshotRequest { snapshotter: snapshotter.clone(), key: key.clone() };
        match snapshots.remove(self.leased(remove, lease)).await {
            Err(status) if status.code() != Code::NotFound => return Err(self.call_error("unpack a layer")(status)),
            _ => {}
        }

        let prepare = PrepareSnapshotRequest {
            snapshotter: snapshotter.clone(),
            key: key.clone(),
            parent: parent.to_owned(),
            labels: HashMap::new(),
        };
        let prepared =
            snapshots.prepare(self.leased(prepare, lease)).await.map_err(self.call_error("unpack a layer"))?;

        let apply = ApplyRequest {
            diff: Some(to_containerd(layer)),
            mounts: prepared.into_inner().mounts,
            ..ApplyRequest::default()
        };
        // A large layer can exceed the default timeout.
        let request = self.leased_without_timeout(apply, lease);
        let applied =
            DiffClient::new(self.channel()).apply(request).await.map_err(self.call_error("unpack a layer"))?;

        let applied = applied.into_inner().applied.map(|applied| applied.digest).unwrap_or_default();
        if applied != diff_id {
            let reason = format!("unpacks to {applied}, not {diff_id}: the image is damaged");
            return Err(RuntimeError::Invalid { field: "layer", value: layer.digest.clone(), reason });
        }

        // A committed snapshot is never unpacked again, so its files must be on disk first.
        self.sync_snapshots().await?;
        let commit = CommitSnapshotRequest { snapshotter, name: chain.to_owned(), key, labels: HashMap::new() };
        match snapshots.commit(self.leased(commit, lease)).await {
            Err(status) if status.code() != Code::AlreadyExists => Err(self.call_error("unpack a layer")(status)),
            _ => Ok(()),
        }
    }

    /// Points the image name `name` at a manifest, replacing the name's previous target.
    async fn name(&self, name: &str, image: &ImageMetadata<'_>) -> Result<(), RuntimeError> {
        let mut client = ImagesClient::new(self.channel());
        let labels = HashMap::from([(labels::TAG_DIGEST.to_owned(), image.repo_digest.to_owned())]);
        let target = Some(to_containerd(image.target));
        let image = Some(ImageRecord { name: name.to_owned(), target, labels, ..ImageRecord::default() });

        let create = CreateImageRequest { image: image.clone(), source_date_epoch: None };
        match client.create(self.request(create)).await {
            Err(status) if status.code() == Code::AlreadyExists => {}
            Err(status) => return Err(self.call_error("name an image")(status)),
            Ok(_) => return Ok(()),
        }

        let update = UpdateImageRequest { image, ..UpdateImageRequest::default() };
        client.update(self.request(update)).await.map(|_| ()).map_err(self.call_error("name an image"))
    }

    fn leased<T>(&self, body: T, lease: &Lease) -> Request<T> {
        self.with_lease(self.request(body), lease)
    }

    fn with_lease<T>(&self, mut request: Request<T>, lease: &Lease) -> Request<T> {
        if let Ok(id) = lease.id().parse() {
            request.metadata_mut().insert("containerd-lease", id);
        }
        request
    }

    fn leased_without_timeout<T>(&self, body: T, lease: &Lease) -> Request<T> {
        self.with_lease(self.request_without_timeout(body), lease)
    }
}

fn to_containerd(blob: &Descriptor) -> ContainerdDescriptor {
    ContainerdDescriptor {
        media_type: blob.media_type.clone(),
        digest: blob.digest.clone(),
        size: i64::try_from(blob.size).unwrap_or(i64::MAX),
        annotations: HashMap::new(),
    }
}

/// Sends content in chunks and commits it. Content whose source failed is not committed. Stops early if the receiver is
/// gone, which reports its own error.
async fn send(
    mut parts: Parts,
    template: WriteContentRequest,
    sender: mpsc::Sender<WriteContentRequest>,
) -> io::Result<()> {
    let mut offset = 0;
    let mut data = Vec::new();

    loop {
        let part = parts.next().await.transpose()?;
        let has_ended = part.is_none();
        data.extend_from_slice(&part.unwrap_or_default());

        while data.len() >= PART_BYTES || (has_ended && !data.is_empty()) {
            let rest = data.split_off(data.len().min(PART_BYTES));
            let length = data.len() as i64;
            let write = WriteContentRequest { action: WriteAction::Write as i32, offset, data, ..template.clone() };
            if sender.send(write).await.is_err() {
                return Ok(());
            }

            offset += length;
            data = rest;
        }

        if has_ended {
            let commit = WriteContentRequest { action: WriteAction::Commit as i32, offset, ..template };
            // If the receiver is gone, it reports its own error.
            let _ = sender.send(commit).await;
            return Ok(());
        }
    }
}
