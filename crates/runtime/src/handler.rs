//! The seam between a kubelet and what runs containers. Main type: [`ContainerRuntime`].

use std::{
    collections::BTreeMap,
    io,
    path::{Path, PathBuf},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;

use crate::{
    Container, ContainerEvent, ContainerId, ContainerSpec, Credentials, Exec, ExecSpec, Features, GroupUsage, Held,
    Image, PullError, Resources, RuntimeError, Sandbox, SandboxId, SandboxSpec, Users, Version,
};

/// News of containers. Its end means: subscribe again, and list.
pub type Events = BoxStream<'static, ContainerEvent>;

/// A part of an image as it comes.
pub type Part = BoxStream<'static, io::Result<Bytes>>;

/// Where the parts of an image can be had, besides its registry.
#[async_trait]
pub trait ImageSource: Send + Sync {
    /// A part by its digest; who takes it checks that it has it.
    ///
    /// # Errors
    /// Where it is not given.
    async fn part(&self, digest: &str) -> io::Result<Part>;
}

/// Runs containers.
///
/// Every request may be repeated: what is there already is not made again, what is gone already is not missed. A caller
/// that lost its memory finds everything it made by listing.
#[async_trait]
pub trait ContainerRuntime: Send + Sync + std::fmt::Debug {
    /// Who this is.
    async fn version(&self) -> Result<Version, RuntimeError>;

    /// All images that containers can be made from.
    async fn images(&self) -> Result<Vec<Image>, RuntimeError>;

    /// The image a reference means, if it is there; `busybox` is short for `docker.io/library/busybox:latest`.
    async fn image(&self, reference: &str) -> Result<Option<Image>, RuntimeError>;

    /// Takes the images of a tar (`docker save`, or an OCI layout) and returns those; the ones for another platform are
    /// left out.
    async fn import(&self, archive: &Path) -> Result<Vec<Image>, RuntimeError>;

    /// Fetches an image from its registry; one that is there is asked for anew, and fetched if its name means another now.
    /// Dropping the future ends it.
    ///
    /// # Errors
    /// [`PullError`] tells whether asking again, or as somebody else, may help.
    async fn pull(&self, reference: &str, credentials: Option<&Credentials>) -> Result<Image, PullError>;

    /// A part of an image that is here, by digest: its manifest, its configuration or a layer. `None` where it has no such part.
    async fn part(&self, reference: &str, digest: &str) -> Result<Option<Part>, RuntimeError>;

    /// Takes the image whose manifest has this digest from somewhere else than its registry, and gives it this name.
    ///
    /// # Errors
    /// As [`ContainerRuntime::pull`].
    async fn receive(&self, reference: &str, digest: &str, source: &dyn ImageSource) -> Result<Image, PullError>;

    /// Forgets an image; containers made from it stay.
    async fn remove_image(&self, reference: &str) -> Result<(), RuntimeError>;

    /// Makes a network namespace that belongs to a pod's own users, who are made as well; it is for whoever makes its network.
    async fn own_network(&self, _users: &Users) -> Result<Held, RuntimeError> {
        Ok(Held::nothing())
    }

    /// What RuntimeClasses may call the programs that run containers, and whether pods may have users of their own there. The usual
    /// one needs no name.
    async fn handlers(&self) -> Result<BTreeMap<String, bool>, RuntimeError> {
        Ok(BTreeMap::from([(String::new(), true)]))
    }

    /// What it can do.
    async fn features(&self) -> Result<Features, RuntimeError> {
        Ok(Features::default())
    }

    /// Makes a pod's sandbox.
    async fn run_sandbox(&self, spec: &SandboxSpec) -> Result<SandboxId, RuntimeError>;

    /// Kills what runs in a sandbox and takes its namespaces away; it stays listed.
    async fn stop_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError>;

    /// Stops a sandbox and forgets it and its containers.
    async fn remove_sandbox(&self, id: &SandboxId) -> Result<(), RuntimeError>;

    /// All sandboxes.
    async fn sandboxes(&self) -> Result<Vec<Sandbox>, RuntimeError>;

    /// Those of one pod. Others are neither sent nor, as a rule, asked about.
    async fn sandboxes_of_pod(&self, uid: &str) -> Result<Vec<Sandbox>, RuntimeError>;

    /// Makes a container, with its root filesystem, in a sandbox.
    async fn create(&self, spec: &ContainerSpec) -> Result<ContainerId, RuntimeError>;

    /// Starts a container; one that runs or ran is left as it is.
    ///
    /// # Errors
    /// [`RuntimeError::Start`] where its program cannot be started; it has then exited with code 128.
    async fn start(&self, id: &ContainerId) -> Result<(), RuntimeError>;

    /// Asks a container to end, kills it after `grace`, and returns when it has ended.
    async fn stop(&self, id: &ContainerId, grace: Duration) -> Result<(), RuntimeError>;

    /// Gives a container that runs other bounds, and labels of its caller's other values. One that has ended needs none.
    ///
    /// # Errors
    /// Where it uses more memory than it may have then, among others.
    async fn update(
        &self,
        id: &ContainerId,
        resources: &Resources,
        labels: &BTreeMap<String, String>,
    ) -> Result<(), RuntimeError>;

    /// Bounds all that runs in a control group and below it; the group is made where it is not there.
    async fn bound(&self, _group: &Path, _resources: &Resources) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// What these control groups have used, but for those of which that is not known.
    async fn usage(&self, _groups: Vec<PathBuf>) -> Result<BTreeMap<PathBuf, GroupUsage>, RuntimeError> {
        Ok(BTreeMap::new())
    }

    /// The folder that images are in; `None` where there is none.
    async fn images_folder(&self) -> Result<Option<PathBuf>, RuntimeError> {
        Ok(None)
    }

    /// Makes what is in an image seen in a folder of the host, which is made; nobody can write to it. The key is the caller's own.
    /// Its files have the owners that users of the pod's own are to see.
    async fn mount_image(
        &self,
        _reference: &str,
        _key: &str,
        _folder: &Path,
        _users: Option<&Users>,
    ) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// What was mounted under this key is not needed any more; unmounting the folder is the caller's.
    async fn release_image(&self, _key: &str) -> Result<(), RuntimeError> {
        Ok(())
    }

    /// Kills and forgets a container; its log stays.
    async fn remove(&self, id: &ContainerId) -> Result<(), RuntimeError>;

    /// All containers.
    async fn containers(&self) -> Result<Vec<Container>, RuntimeError>;

    /// Those of one pod. Others are neither sent nor, as a rule, asked about.
    async fn containers_of_pod(&self, uid: &str) -> Result<Vec<Container>, RuntimeError>;

    /// The folder of the host that holds what a container wrote to its root filesystem; `None` where there is none, or no such
    /// container. Containers change it at any time.
    async fn written(&self, _id: &ContainerId) -> Result<Option<PathBuf>, RuntimeError> {
        Ok(None)
    }

    /// Runs a command in a container that runs.
    async fn exec(&self, id: &ContainerId, spec: &ExecSpec) -> Result<Exec, RuntimeError>;

    /// The streams of a container that runs, from now on: its output, and with `stdin` its input, if it has one. They end with
    /// the container, or with the caller's input where that is not the end of the container's (`stdin_once`, no terminal).
    /// Either is told as code 0; dropping the streams leaves the container alone.
    async fn attach(&self, id: &ContainerId, stdin: bool) -> Result<Exec, RuntimeError>;

    /// Tells which containers have changed, from now on.
    async fn events(&self) -> Result<Events, RuntimeError>;
}
