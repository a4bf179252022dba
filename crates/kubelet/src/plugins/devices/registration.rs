//! The registration service for device plugins, on the well-known socket `kubelet.sock`.

use std::fs;
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path};
use std::sync::{Arc, Weak};

use api::names::qualified_name;
use hyper::body::Incoming;
use tokio::net::UnixStream;
use tonic::Status;
use tracing::{debug, info, warn};

use super::DeviceManager;
use super::plugin::Plugin;
use super::wire::{Empty, RegisterRequest, VERSION};
use crate::plugins::grpc;
use crate::volumes::dirs::{if_exists, readable_entries};

/// The name of the kubelet's socket.
const SOCKET: &str = "kubelet.sock";

/// Why a registration is rejected.
#[derive(Debug, thiserror::Error)]
enum InvalidRegistration {
    #[error("requested API version {0:?} is not supported by kubelet. Supported version is {VERSION:?}")]
    Version(String),
    #[error("the ResourceName {0:?} is invalid")]
    ResourceName(String),
    #[error("the endpoint {0:?} must be the name of a socket in the same directory as {SOCKET}")]
    Endpoint(String),
}

/// Serves registrations and watches each plugin's devices, until dropped.
pub async fn serve(devices: Arc<DeviceManager>) {
    remove_plugin_sockets(&devices.dir).await;

    let listener = match grpc::listen(&devices.dir.join(SOCKET)).await {
        Ok(listener) => listener,
        Err(error) => return warn!(dir = %devices.dir.display(), %error, "cannot listen for device plugins"),
    };

    grpc::serve(listener, move |request| call(devices.clone(), request)).await;
}

/// Makes running plugins register again. Some watch for a new `kubelet.sock`, but others only notice that their own
/// socket is gone.
async fn remove_plugin_sockets(dir: &Path) {
    let has_other_kubelet = UnixStream::connect(dir.join(SOCKET)).await.is_ok();
    if has_other_kubelet {
        return;
    }

    // The list is complete before the first removal, because a plugin creates its socket again at once.
    let sockets = readable_entries(dir).filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_socket()));
    for socket in Vec::from_iter(sockets) {
        if let Err(error) = if_exists(fs::remove_file(socket.path())) {
            warn!(socket = %socket.path().display(), %error, "cannot remove a device plugin's socket");
        }
    }
}

async fn call(devices: Arc<DeviceManager>, request: hyper::Request<Incoming>) -> hyper::Response<tonic::body::Body> {
    match request.uri().path() {
        "/v1beta1.Registration/Register" => {
            grpc::unary(request, |registration| async move { register(&devices, registration) }).await
        }
        _ => grpc::unknown(&request),
    }
}

fn register(devices: &Arc<DeviceManager>, registration: RegisterRequest) -> Result<Empty, Status> {
    check(&registration).map_err(|error| Status::invalid_argument(error.to_string()))?;

    let plugin = Plugin::new(devices.dir.join(&registration.endpoint), registration.options.unwrap_or_default());
    info!(resource = registration.resource, "device plugin registered");
    tokio::spawn(watch_plugin(Arc::downgrade(devices), plugin, registration.resource));
    Ok(Empty {})
}

/// Checks a registration's API version, that it names an extended resource, and that its endpoint is a plain file name.
fn check(registration: &RegisterRequest) -> Result<(), InvalidRegistration> {
    let RegisterRequest { version, endpoint, resource, .. } = registration;
    if version != VERSION {
        return Err(InvalidRegistration::Version(version.clone()));
    }

    let is_native = !resource.contains('/') || resource.contains("kubernetes.io/") || resource.starts_with("requests.");
    if is_native || !qualified_name(resource).is_empty() {
        return Err(InvalidRegistration::ResourceName(resource.clone()));
    }

    let mut parts = Path::new(endpoint).components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(_)), None) => Ok(()),
        _ => Err(InvalidRegistration::Endpoint(endpoint.clone())),
    }
}

/// Tracks a plugin's devices until the plugin or the kubelet stops.
async fn watch_plugin(devices: Weak<DeviceManager>, plugin: Plugin, resource: String) {
    if let Err(error) = read_updates(&devices, &plugin, &resource).await {
        debug!(resource, %error, "the device plugin's stream failed");
    }

    info!(resource, "device plugin disconnected");
    if let Some(devices) = devices.upgrade() {
        devices.withdraw(&resource, &plugin);
    }
}

/// Follows a plugin's device list until its stream ends. The node offers the resource once the first list has arrived.
async fn read_updates(devices: &Weak<DeviceManager>, plugin: &Plugin, resource: &str) -> Result<(), Status> {
    plugin.read_options().await;

    let mut updates = plugin.list_and_watch().await?;
    let mut is_offered = false;

    while let Some(listed) = updates.message().await? {
        plugin.set_devices(listed);

        let Some(manager) = devices.upgrade() else { break };
        if is_offered {
            manager.changed.send_replace(());
        } else {
            manager.offer(resource, plugin.clone());
            is_offered = true;
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn start_removes_plugin_sockets_unless_another_kubelet_runs() {
        let dir = tempfile::tempdir().unwrap();
        let _plugin = grpc::listen(&dir.path().join("gpu.sock")).await.unwrap();
        let _other_kubelet = grpc::listen(&dir.path().join(SOCKET)).await.unwrap();
        fs::write(dir.path().join("state"), "").unwrap();

        remove_plugin_sockets(dir.path()).await;
        assert_eq!(readable_entries(dir.path()).count(), 3);

        fs::remove_file(dir.path().join(SOCKET)).unwrap();
        remove_plugin_sockets(dir.path()).await;
        assert_eq!(Vec::from_iter(readable_entries(dir.path()).map(|entry| entry.file_name())), ["state"]);
    }

    #[test]
    fn validates_registration_requests() {
        let check = |version: &str, endpoint: &str, resource: &str, expect: Option<&str>| {
            let [version, endpoint, resource] = [version, endpoint, resource].map(str::to_owned);
            let result = check(&RegisterRequest { version, endpoint, resource, options: None });
            assert!(
                result.err().map_or(expect.is_none(), |why| expect.is_some_and(|part| why.to_string().contains(part)))
            );
        };
        check(VERSION, "a.sock", "example.com/gpu", None);
        check("v1alpha1", "a.sock", "example.com/gpu", Some("API version"));
        check(VERSION, "a.sock", "cpu", Some("ResourceName"));
        check(VERSION, "a.sock", "kubernetes.io/gpu", Some("ResourceName"));
        check(VERSION, "a.sock", "example.com/g p u", Some("ResourceName"));
        for endpoint in ["", "/run/a.sock", "../a.sock", "a/b.sock"] {
            check(VERSION, endpoint, "example.com/gpu", Some("endpoint"));
        }
    }
}
