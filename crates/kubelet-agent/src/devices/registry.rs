//! The registration service for device plugins, on the well-known socket `kubelet.sock`.

use std::path::{Component, Path};
use std::sync::Arc;

use api::names::qualified_name;
use tonic::Status;
use tracing::{debug, info, warn};

use super::Devices;
use super::plugin::Plugin;
use super::wire::{Empty, Register, VERSION};
use crate::grpc;

/// The name of the kubelet's socket.
const SOCKET: &str = "kubelet.sock";

/// Serves registrations and watches each plugin's devices, until dropped.
pub async fn serve(devices: Arc<Devices>) {
    // Plugins notice the new socket and register again.
    let listener = match grpc::listen(&devices.folder.join(SOCKET)).await {
        Ok(listener) => listener,
        Err(error) => return warn!(folder = %devices.folder.display(), %error, "cannot listen for device plugins"),
    };
    let call = move |request: hyper::Request<hyper::body::Incoming>| {
        let devices = devices.clone();
        async move {
            match request.uri().path() {
                "/v1beta1.Registration/Register" => {
                    let registered = |asked: Register| async move {
                        register(&devices, asked).map(|()| Empty {}).map_err(Status::invalid_argument)
                    };
                    grpc::answer(request, registered).await
                }
                _ => grpc::unknown(&request),
            }
        }
    };
    grpc::serve(listener, call).await;
}

fn register(devices: &Arc<Devices>, asked: Register) -> Result<(), String> {
    check(&asked)?;
    let plugin = Plugin::new(devices.folder.join(&asked.endpoint), asked.options.unwrap_or_default());
    info!(resource = asked.resource, "device plugin registered");
    tokio::spawn(follow(Arc::downgrade(devices), plugin, asked.resource));
    Ok(())
}

fn check(asked: &Register) -> Result<(), String> {
    let Register { version, endpoint, resource, .. } = asked;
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
async fn follow(devices: std::sync::Weak<Devices>, plugin: Plugin, resource: String) {
    let ended = async {
        let mut news = plugin.follow().await?;
        let mut is_first = true;
        while let Some(listed) = news.message().await? {
            plugin.note(listed);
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
            let told = check(&Register { version, endpoint, resource, options: None });
            assert!(
                told.err().as_deref().map_or(expect.is_none(), |why| expect.is_some_and(|part| why.contains(part)))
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
