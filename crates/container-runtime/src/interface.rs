//! The [`ContainerRuntime`] trait, the interface between the kubelet and the container runtime.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use crate::{
    CgroupUsage, Container, ContainerEvent, ContainerId, ContainerSpec, Credentials, Exec, ExecSpec, Features,
    HostReport, Image, NamespaceHolder, PullError, Resources, RuntimeError, Sandbox, SandboxId, SandboxSpec,
    UserNamespaceSpec, Version,
};

/// A stream of container events. When it ends, subscribe again and relist.
pub type Events = BoxStream<'static, ContainerEvent>;

/// The contents of an image blob, as a stream.
pub type BlobStream = BoxStream<'static, io::Result<Bytes>>;

/// A source of image blobs other than the image's registry.
#[async_trait]
pub trait BlobSource: Send + Sync {
    /// Fetches a blob by digest. The caller verifies the digest.
    ///
    /// # Errors
    /// Fails if the source does not provide the blob.
    async fn blob(&self, digest: &str) -> io::Result<BlobStream>;
}

/// Verifies and stores a layer.
type StoreLayer<'a> = Box<dyn Fn(BlobStream) -> BoxFuture<'a, Result<(), PullError>> + Send + Sync + 'a>;

/// A layer that the runtime lacks, of an image that needs no credentials.
pub struct MissingLayer<'a> {
    /// The layer's digest.
    pub digest: &'a str,
    /// The layer's size in bytes.
    pub size: u64,
    /// Starts the download from the image's registry or [`BlobSource`] when it is polled.
    pub origin: BoxFuture<'a, Result<BlobStream, PullError>>,
    /// Stores the layer. Fails if the bytes do not match the digest, and may then be called again.
    pub store: StoreLayer<'a>,
}

impl std::fmt::Debug for MissingLayer<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MissingLayer").field("digest", &self.digest).finish_non_exhaustive()
    }
}

/// Decides whether a layer comes from its origin or from another node.
#[async_trait]
pub trait LayerFetcher: Send + Sync {
    /// Fetches and stores a layer.
    ///
    /// # Errors
    /// Returns the error of the layer's origin or of the runtime.
    async fn fetch_layer(&self, layer: MissingLayer<'_>) -> Result<(), PullError>;
}

/// Runs containers.
///
/// Every operation is idempotent: creating something that exists, or removing something that does not, succeeds. A
/// caller that has lost its state can recover everything by listing.
#[async_trait]
pub trait ContainerRuntime: Send + Sync + std::fmt::Debug {
    /// Returns the runtime's name and version.
    async fn version(&self) -> Result<Version, RuntimeError>;

    /// Lists all usable images.
    async fn images(&self) -> Result<Vec<Image>, RuntimeError>;

    /// Returns the image for a reference if it is present. `busybox` is short for `docker.io/library/busybox:latest`.
    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError>;

    /// Imports the images in a tar archive (`docker save` or OCI layout) and returns them. Images for other platforms
    /// are skipped.
    async fn import(&self, archive: &Path) -> Result<Vec<Image>, RuntimeError>;

    /// Pulls an image from its registry. For an image that is present, the tag is resolved again and the image is
    /// fetched only if it has changed. Dropping the future cancels the pull.
    ///
    /// # Errors
    /// The [`PullError`] shows whether a retry or other credentials can help.
    async fn pull(&self, reference: &str, credentials: Option<&Credentials>) -> Result<Image, PullError>;

    /// Returns whether a [`ContainerRuntime::pull`] without credentials would use those of the node.
    fn has_node_credentials(&self, _reference: &str) -> bool {
        false
    }

    /// Reads the manifest, configuration or a layer of a local image by digest. Returns `None` if the image has no such
    /// blob.
    async fn blob(&self, reference: &str, digest: &str) -> Result<Option<BlobStream>, RuntimeError>;

    /// Fetches the image with the manifest `digest` from `source` and names it `reference`.
    ///
    /// # Errors
    /// The same as [`ContainerRuntime::pull`].
    async fn receive(&self, reference: &str, digest: &str, source: &dyn BlobSource) -> Result<Image, PullError>;

    /// Like an anonymous [`ContainerRuntime::pull`], but gets missing layers from `fetcher` and shares them. The
    /// manifest and configuration still come from the registry.
    async fn pull_shared(&self, reference: &str, _fetcher: &dyn LayerFetcher) -> Result<Image, PullError> {
        self.pull(reference, None).await
    }

    /// Like [`ContainerRuntime::receive`], but gets missing layers from `fetcher` and shares them.
    async fn receive_shared(
        &self,
        reference: &str,
        digest: &str,
        source: &dyn BlobSource,
        _fetcher: &dyn LayerFetcher,
    ) -> Result<Image, PullError> {
        self.receive(reference, digest, source).await
    }

    /// Reads a layer that a [`LayerFetcher`] stored, even if its image is not complete yet. Returns `None` for all
    /// other content, such as the layers of private images.
    async fn shared_layer(&self, _digest: &str) -> Result<Option<BlobStream>, RuntimeError> {
        Ok(None)
    }

    /// Removes an image. Containers created from it are unaffected.
    async fn remove_image(&self, reference: &str) -> Result<(), RuntimeError>;

    /// Returns how long ago each image was stored, by full reference. An image with a date in the future is omitted.
    async fn image_ages(&self) -> Result<BTreeMap<String, Duration>, RuntimeError> {
        Ok(BTreeMap::new())
    }

    /// Deletes the layers of failed and cancelled pulls, except those of the given images, and of pulls and imports
    /// that a crash interrupted. Returns whether there were any. Call it periodically.
    async fn discard_partial_pulls(&self, _except: &BTreeSet<String>) -> Result<bool, RuntimeError> {
        Ok(false)
    }

    /// Waits until the disk space of removed containers and images is free.
    async fn flush_removals(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Creates a pod's user namespace and a network namespace that it owns, for the caller to set up.
    async fn create_userns_network(&self, _users: &UserNamespaceSpec) -> Result<NamespaceHolder, RuntimeError> {
        Ok(NamespaceHolder::empty())
    }

    /// Returns the runtime handlers, and whether each supports user namespaces. The default handler has the empty name.
    async fn handlers(&self) -> Result<BTreeMap<String, bool>, RuntimeError> {
        Ok(BTreeMap::from([(String::new(), true)]))
    }

    /// Tries the operations that every container needs from the host. Calls must not overlap.
    async fn check_host(&self) -> HostReport {
        HostReport::default()
    }

    /// Returns the supported features.
    async fn features(&self) -> Result<Features, RuntimeError> {
        Ok(Features::default())
    }

    /// Creates a pod's sandbox.
    async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxId, RuntimeError>;

    /// Kills everything in a sandbox and releases its namespaces. The sandbox stays listed.
    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError>;

    /// Stops a sandbox and removes it with its containers.
    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError>;

    /// Lists all sandboxes.
    async fn sandboxes(&self) -> Result<Vec<Sandbox>, RuntimeError>;

    /// Lists one pod's sandboxes, usually without querying any others.
    async fn sandboxes_of_pod(&self, uid: &str) -> Result<Vec<Sandbox>, RuntimeError>;

    /// Creates a container and its root filesystem in a sandbox.
    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerId, RuntimeError>;

    /// Starts a container. One that is running or has run is left alone.
    ///
    /// # Errors
    /// Returns [`RuntimeError::Start`] if the process cannot start. The container has then exited with code 128.
    /// Returns [`RuntimeError::Interrupted`] if an earlier call left the container unusable.
    async fn start(&self, id: &ContainerId) -> Result<(), RuntimeError>;

    /// Sends a container its stop signal, kills it after `grace`, and waits for it to exit.
    async fn stop(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError>;

    /// Updates a running container's resources and the given caller labels. An exited container is not an error.
    ///
    /// # Errors
    /// Fails, among other reasons, if the container uses more memory than the new limit.
    async fn update(
        &self,
        id: &ContainerId,
        resources: &Resources,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError>;

    /// Sets the limits of a cgroup, creating it if necessary.
    async fn set_cgroup_limits(&self, _group: &Path, _resources: &Resources) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Returns the usage of the given cgroups, omitting those that cannot be read.
    async fn usage(&self, _groups: Vec<PathBuf>) -> Result<BTreeMap<PathBuf, CgroupUsage>, RuntimeError> {
        Ok(BTreeMap::new())
    }

    /// Returns the directory that holds images, if there is one.
    async fn images_dir(&self) -> Result<Option<PathBuf>, RuntimeError> {
        Ok(None)
    }

    /// Mounts an image's contents read-only at a host directory, which is created. The caller chooses the key. With a
    /// user namespace, file ownership is mapped to it.
    async fn mount_image(
        &self,
        _reference: &str,
        _key: &str,
        _dir: &Path,
        _users: Option<&UserNamespaceSpec>,
    ) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Releases the image mounted under `key`. The caller unmounts the directory.
    async fn release_image(&self, _key: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Kills and removes a container. Its log is kept.
    async fn remove(&self, id: &ContainerId) -> Result<(), RuntimeError>;

    /// Removes the processes and mounts that interrupted operations left behind. Call it periodically.
    async fn collect_leaks(&self) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Lists all containers.
    async fn containers(&self) -> Result<Vec<Container>, RuntimeError>;

    /// Lists one pod's containers, usually without querying any others.
    async fn containers_of_pod(&self, uid: &str) -> Result<Vec<Container>, RuntimeError>;

    /// Returns the host directory of a container's writable layer, or `None` if there is none. The container can modify
    /// it at any time.
    async fn writable_layer(&self, _id: &ContainerId) -> Result<Option<PathBuf>, RuntimeError> {
        Ok(None)
    }

    /// Executes a command in a running container.
    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Exec, RuntimeError>;

    /// Attaches to a running container's output, and with `stdin` to its input. The streams end when the container
    /// exits, or when the caller closes its input unless that closes the container's stdin (`stdin_once` without a
    /// terminal). Both cases report exit code 0. Dropping the streams does not affect the container.
    async fn attach(&self, id: &ContainerId, stdin: bool) -> Result<Exec, RuntimeError>;

    /// Subscribes to container state changes.
    async fn events(&self) -> Result<Events, RuntimeError>;
}
