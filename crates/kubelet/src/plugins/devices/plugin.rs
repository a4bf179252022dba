//! The gRPC client of one device plugin, and the devices that it advertises.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use container_runtime::{ContainerSpec, HostDevice, Mount};
use hyper_util::rt::TokioIo;
use parking_lot::RwLock;
use prost::Message;
use tokio::net::UnixStream;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;
use tracing::warn;

use super::wire::{
    AllocateRequest, AllocateResponse, ContainerPreference, ContainerResponse, Empty, HEALTHY, Ids,
    ListAndWatchResponse, Options, PreferredAllocationRequest,
};
use super::{AllocationError, DeviceCount, cdi};

/// The prefix of annotations whose values are CDI device names.
const CDI_ANNOTATIONS: &str = "cdi.k8s.io/";

/// A registered device plugin. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Plugin(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    channel: Channel,
    options: RwLock<Options>,
    /// Whether each device is healthy, by ID.
    devices: RwLock<BTreeMap<String, bool>>,
}

impl Plugin {
    /// Creates a client for the plugin at `socket`.
    pub(super) fn new(socket: PathBuf, options: Options) -> Self {
        // The URI is ignored. Every connection goes to the socket.
        let channel =
            Endpoint::from_static("http://plugin").connect_with_connector_lazy(tower::service_fn(move |_| {
                let socket = socket.clone();
                async move { UnixStream::connect(socket).await.map(TokioIo::new) }
            }));
        Self(Arc::new(Shared { channel, options: RwLock::new(options), devices: RwLock::default() }))
    }

    /// Calls `GetDevicePluginOptions`. Upstream ignores the options in a registration, so most plugins omit them.
    pub(super) async fn read_options(&self) {
        match self.call::<_, Options>("GetDevicePluginOptions", Empty {}).await {
            Ok(options) => *self.0.options.write() = options,
            Err(error) => warn!(%error, "the device plugin's GetDevicePluginOptions call failed"),
        }
    }

    pub(super) fn options(&self) -> Options {
        *self.0.options.read()
    }

    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    pub(super) fn count(&self) -> DeviceCount {
        let devices = self.0.devices.read();
        let healthy = devices.values().filter(|is_healthy| **is_healthy).count();
        DeviceCount { capacity: Some(devices.len()), allocatable: healthy }
    }

    /// Returns the IDs of the healthy devices.
    pub(super) fn healthy(&self) -> BTreeSet<String> {
        let devices = self.0.devices.read();
        devices.iter().filter(|(_, is_healthy)| **is_healthy).map(|(id, _)| id.clone()).collect()
    }

    /// Returns a device's health.
    pub(super) fn health(&self, id: &str) -> &'static str {
        match self.0.devices.read().get(id) {
            Some(true) => "Healthy",
            Some(false) => "Unhealthy",
            None => "Unknown",
        }
    }

    pub(super) fn has(&self, ids: &BTreeSet<String>) -> bool {
        let devices = self.0.devices.read();
        ids.iter().all(|id| devices.contains_key(id))
    }

    pub(super) fn set_devices(&self, listed: ListAndWatchResponse) {
        *self.0.devices.write() =
            listed.devices.into_iter().map(|device| (device.id, device.health == HEALTHY)).collect();
    }

    /// Calls `ListAndWatch`, which streams the device list on every change.
    pub(super) async fn list_and_watch(&self) -> Result<Streaming<ListAndWatchResponse>, Status> {
        let mut client = Grpc::new(self.0.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec: ProstCodec<Empty, ListAndWatchResponse> = ProstCodec::default();
        Ok(client.server_streaming(Request::new(Empty {}), path("ListAndWatch"), codec).await?.into_inner())
    }

    async fn call<Q, A>(&self, method: &'static str, request: Q) -> Result<A, Status>
    where
        Q: Message + Send + Sync + 'static,
        A: Message + Default + Send + Sync + 'static,
    {
        let mut client = Grpc::new(self.0.channel.clone());
        client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        let codec: ProstCodec<Q, A> = ProstCodec::default();
        Ok(client.unary(Request::new(request), path(method), codec).await?.into_inner())
    }

    /// Selects `count` free devices, honouring the plugin's preference if it has one.
    pub(super) async fn choose(
        &self,
        resource: &str,
        count: usize,
        taken: &BTreeSet<String>,
    ) -> Result<BTreeSet<String>, AllocationError> {
        let free: BTreeSet<String> = self.healthy().difference(taken).cloned().collect();
        if free.len() < count {
            return Err(AllocationError::Unavailable {
                resource: resource.to_owned(),
                requested: count,
                available: free.len(),
            });
        }

        let preferred = if self.options().has_preferences { self.prefer(&free, count).await } else { BTreeSet::new() };
        let rest = free.difference(&preferred);
        Ok(preferred.iter().chain(rest).take(count).cloned().collect())
    }

    /// Returns the devices among `free` that the plugin prefers. Returns none if the call fails.
    async fn prefer(&self, free: &BTreeSet<String>, count: usize) -> BTreeSet<String> {
        let choice = ContainerPreference {
            available: free.iter().cloned().collect(),
            count: i32::try_from(count).unwrap_or(i32::MAX),
        };
        let request = PreferredAllocationRequest { containers: vec![choice] };

        let response: AllocateRequest = match self.call("GetPreferredAllocation", request).await {
            Ok(response) => response,
            Err(error) => {
                warn!(%error, "the device plugin's GetPreferredAllocation call failed");
                return BTreeSet::new();
            }
        };

        let ids = response.containers.into_iter().flat_map(|container| container.ids);
        ids.filter(|id| free.contains(id)).collect()
    }

    /// Calls `Allocate` and applies the response to the container spec.
    pub(super) async fn allocate(
        &self,
        ids: &BTreeSet<String>,
        spec: &mut ContainerSpec,
    ) -> Result<(), AllocationError> {
        let ids = Ids { ids: ids.iter().cloned().collect() };
        let request = AllocateRequest { containers: vec![ids.clone()] };
        let response: AllocateResponse = self.call("Allocate", request).await?;

        if self.options().pre_start_required {
            let _: Empty = self.call("PreStartContainer", ids).await?;
        }

        response.containers.into_iter().try_for_each(|response| apply_response(response, spec))
    }
}

fn path(method: &str) -> PathAndQuery {
    // The method names are constants that form valid paths.
    PathAndQuery::try_from(format!("/v1beta1.DevicePlugin/{method}")).unwrap_or_else(|_| PathAndQuery::from_static("/"))
}

/// Adds the variables, mounts and devices from a plugin's `Allocate` response to a container's spec.
fn apply_response(response: ContainerResponse, spec: &mut ContainerSpec) -> Result<(), AllocationError> {
    let mut env: Vec<(String, String)> = response.env.into_iter().collect();
    env.sort();
    // Variables from the pod spec take precedence.
    env.retain(|(name, _)| !spec.env.0.iter().any(|(existing, _)| existing == name));
    spec.env.0.extend(env);

    response.mounts.iter().try_for_each(|mount| create_if_missing(Path::new(&mount.source)))?;
    let mounts = response.mounts.into_iter().map(|mount| Mount {
        source: mount.source.into(),
        target: mount.target.into(),
        read_only: mount.read_only,
        ..Mount::default()
    });
    // The last mount or device at a path wins, and that must be the pod's own.
    spec.mounts.splice(..0, mounts);

    let devices = response.devices.into_iter().map(|device| HostDevice {
        source: device.source.into(),
        target: device.target.into(),
        access: device.access,
    });
    spec.devices.splice(..0, devices);

    let mut names: BTreeSet<String> = response.cdi.into_iter().map(|device| device.name).collect();
    for (key, list) in &response.annotations {
        if key.starts_with(CDI_ANNOTATIONS) {
            names.extend(list.split(',').map(|name| name.trim().to_owned()));
        }
    }
    Ok(cdi::inject_devices(&names, cdi::DIRS, spec)?)
}

/// Creates a mount's missing host path as a directory, as containerd's CRI plugin does.
fn create_if_missing(path: &Path) -> Result<(), AllocationError> {
    if path.exists() {
        return Ok(());
    }

    let created = DirBuilder::new().recursive(true).mode(0o755).create(path);
    created.map_err(|cause| AllocationError::HostPath { path: path.to_owned(), cause })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plugins::devices::wire;

    #[test]
    fn the_pods_own_mount_wins_over_the_plugins() {
        let own = Mount { source: "/volume".into(), target: "/data".into(), ..Mount::default() };
        let mut spec = ContainerSpec { mounts: vec![own.clone()], ..ContainerSpec::default() };
        let offered = wire::Mount { source: "/".into(), target: "/data".into(), ..wire::Mount::default() };

        apply_response(ContainerResponse { mounts: vec![offered], ..Default::default() }, &mut spec).unwrap();

        assert_eq!(spec.mounts.len(), 2);
        assert_eq!(spec.mounts[1], own);
    }

    #[test]
    fn missing_host_path_becomes_a_directory() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        let missing = dir.path().join("a/b");
        std::fs::write(&file, "").unwrap();
        let mount = |path: &PathBuf| wire::Mount { source: path.display().to_string(), ..wire::Mount::default() };
        let response = ContainerResponse { mounts: [&file, &missing].map(mount).into(), ..Default::default() };
        let mut spec = ContainerSpec::default();
        apply_response(response, &mut spec).unwrap();
        assert_eq!((spec.mounts.len(), file.is_file(), missing.is_dir()), (2, true, true));
    }
}
