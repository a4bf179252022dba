//! The registration service for device plugins, on the well-known socket `kubelet.sock`.

use std::path::{Component, Path};
use std::sync::Arc;

use api::names::qualified_name;
use tonic::Status;
use tracing::{debug, info, warn};

use super::DeviceManager;
use super::plugin::Plugin;
use super::wire::{Empty, RegisterRequest, VERSION};
use crate::plugins::grpc;

/// The name of the kubelet's socket.
const SOCKET: &str = "kubelet.sock";

/// Serves registrations and watches each plugin's devices, until dropped.
pub async fn serve(devices: Arc<DeviceManager>) {
    // Plugins notice the new socket and register again.
    let listener = match grpc::listen(&devices.dir.join(SOCKET)).await {
        Ok(listener) => listener,
        Err(error) => return warn!(dir = %devices.dir.display(), %error, "cannot listen for device plugins"),
    };
    let call = move |request: hyper::Request<hyper::body::Incoming>| {
        let devices = devices.clone();
        async move {
            match request.uri().path() {
                "/v1beta1.Registration/Register" => {
                    let registered = |registration: RegisterRequest| async move {
                        register(&devices, registration).map(|()| Empty {}).map_err(Status::invalid_argument)
                    };
                    grpc::unary(request, registered).await
                }
                _ => grpc::unknown(&request),
            }
        }
    };
    grpc::serve(listener, call).await;
}

fn register(devices: &Arc<DeviceManager>, registration: RegisterRequest) -> Result<(), String> {
    check(&registration)?;
    let plugin = Plugin::new(devices.dir.join(&registration.endpoint), registration.options.unwrap_or_default());
    info!(resource = registration.resource, "device plugin registered");
    tokio::spawn(watch_plugin(Arc::downgrade(devices), plugin, registration.resource));
    Ok(())
}

fn check(registration: &RegisterRequest) -> Result<(), String> {
    let RegisterRequest { version, endpoint, resource, .. } = registration;
    if version != VERSION {
        return Err(format!(
            "requested API version {version:?} is not supported by kubelet. Supported version is {VERSION:?}"
        ));
    }
    let is_native = !resource.contains('/') || resource.contains("kubernetes.io/") || resource.starts_with("requests.");
    if is_native || !qualified_name(resource).is_empty() {
        return Err(format!("the ResourceName {resource:?} is invalid"));
    }
    let mut parts = Path::new(endpoint).components();
    match (parts.next(), parts.next()) {
        (Some(Component::Normal(_)), None) => Ok(()),
        _ => Err(format!("the endpoint {endpoint:?} must be the name of a socket in the same directory as {SOCKET}")),
    }
}

/// Tracks a plugin's devices until the plugin or the kubelet stops.
async fn watch_plugin(devices: std::sync::Weak<DeviceManager>, plugin: Plugin, resource: String) {
    let ended = async {
        let mut updates = plugin.list_and_watch().await?;
        let mut is_first = true;
        while let Some(listed) = updates.message().await? {
            plugin.set_devices(listed);
            let Some(devices) = devices.upgrade() else { return Ok(()) };
            match std::mem::take(&mut is_first) {
                true => devices.offer(&resource, plugin.clone()),
                false => devices.changed.send_replace(()),
            }
        }
        Ok::<_, Status>(())
    };
    if let Err(error) = ended.await {
        debug!(resource, %error, "the device plugin's stream failed");
    }
    info!(resource, "device plugin disconnected");
    if let Some(devices) = devices.upgrade() {
        devices.withdraw(&resource, &plugin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validates_registration_requests() {
        let check = |version: &str, endpoint: &str, resource: &str, expect: Option<&str>| {
            let [version, endpoint, resource] = [version, endpoint, resource].map(str::to_owned);
            let result = check(&RegisterRequest { version, endpoint, resource, options: None });
            assert!(
                result.err().as_deref().map_or(expect.is_none(), |why| expect.is_some_and(|part| why.contains(part)))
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
