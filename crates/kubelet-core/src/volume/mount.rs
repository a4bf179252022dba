//! Computes a container's mounts: its volumes, the `/etc` files and the termination log.

use std::path::{Component, Path, PathBuf};

use api::gotext::quote;
use container_types::{Environment, HostDevice, Mount, Propagation};

use super::location::{Location, locate};
use super::{hostname, hosts, resolv_conf};
use crate::env::Sources;
use crate::model::{Container, Volume, VolumeMount};
use crate::observed::NodeInfo;
use crate::step::Prepare;
use crate::text::expand;

/// Mode of the `/etc` files.
const FILE_MODE: u32 = 0o644;

/// Mode of the termination log, which any user in the container can write.
const TERMINATION_LOG_MODE: u32 = 0o666;

/// The directory for `subPath` mounts inside a pod's directory, as upstream.
const SUBPATHS_DIR: &str = "volume-subpaths";

/// A container's mounts and their prerequisites.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounts {
    /// The mounts in spec order, followed by the `/etc` files and the termination log.
    pub mounts: Vec<Mount>,
    /// Raw block volumes.
    pub devices: Vec<HostDevice>,
    /// The prerequisites, in order.
    pub prepare: Vec<Prepare>,
}

/// Returns the host path of a container's termination log.
#[must_use]
pub(crate) fn termination_log(node: &NodeInfo, uid: &str, container: &str, attempt: u32) -> PathBuf {
    node.pods_dir.join(uid).join("containers").join(container).join(format!("{attempt}.termination"))
}

/// Computes a container's mounts.
///
/// # Errors
/// Returns a message for `CreateContainerConfigError`.
pub fn mounts(
    sources: &Sources<'_>,
    (container, attempt): (&Container, u32),
    env: &Environment,
) -> Result<Mounts, String> {
    let (mut all, &Sources { pod, pod_ips, node, .. }) = (Mounts::default(), sources);
    for (at, mount_spec) in container.volume_mounts.iter().enumerate() {
        all.volume(sources, container, (at, mount_spec), env)?;
    }
    for mount_spec in &container.volume_devices {
        let (volume, location) = locate_volume(sources, container, &mount_spec.name)?;
        if volume.claim(&pod.metadata.name).is_none() {
            return Err(format!("volume {} is not a block device", quote(&mount_spec.name)));
        }
        let target = mount_spec.device_path.clone().into();
        let access = if location.read_only { "r" } else { "rwm" }.to_owned();
        all.devices.push(HostDevice { source: location.path, target, access });
    }
    let taken = |path: &str, all: &Mounts| all.mounts.iter().any(|mount| mount.target == Path::new(path));
    let dir = node.pods_dir.join(&pod.metadata.uid);
    let etc_files = [
        ("/etc/hosts", "etc-hosts", hosts(pod, pod_ips, node)),
        ("/etc/resolv.conf", "resolv.conf", resolv_conf(pod, node)),
        ("/etc/hostname", "hostname", format!("{}\n", hostname(pod, node).0)),
    ];
    for (target, file, text) in etc_files {
        if !taken(target, &all) {
            all.file(dir.join(file), target, text, FILE_MODE);
        }
    }
    let path = container.termination_message_path.as_str();
    let path = if path.is_empty() { "/dev/termination-log" } else { path };
    if !taken(path, &all) {
        let source = termination_log(node, &pod.metadata.uid, &container.name, attempt);
        all.file(source, path, String::new(), TERMINATION_LOG_MODE);
    }
    Ok(all)
}

/// Looks up a volume by name and returns it with its location.
fn locate_volume<'a>(
    sources: &Sources<'a>,
    container: &Container,
    name: &str,
) -> Result<(&'a Volume, Location), String> {
    let volume = sources.pod.spec.volumes.iter().find(|volume| volume.name == name);
    let volume = volume.ok_or_else(|| {
        format!("cannot find volume {} to mount into container {}", quote(name), quote(&container.name))
    })?;
    Ok((volume, locate(sources, volume).map_err(|error| error.to_string())?))
}

impl Mounts {
    fn file(&mut self, source: PathBuf, target: &str, text: String, mode: u32) {
        self.prepare.push(Prepare::File { path: source.clone(), text, mode });
        self.mounts.push(Mount { source, target: target.into(), ..Mount::default() });
    }

    fn volume(
        &mut self,
        sources: &Sources<'_>,
        container: &Container,
        (at, mount_spec): (usize, &VolumeMount),
        env: &Environment,
    ) -> Result<(), String> {
        let (volume, location) = locate_volume(sources, container, &mount_spec.name)?;
        let (root, path) = (location.path, PathBuf::from(sub_path(mount_spec, env)?));
        let source = if path.as_os_str().is_empty() {
            root
        } else {
            let (which, name) = (quote(&mount_spec.name), quote(&container.name));
            let error_message = format!("failed to prepare subPath for volumeMount {which} of container {name}");
            if path.components().any(|part| !matches!(part, Component::Normal(_) | Component::CurDir)) {
                return Err(error_message);
            }
            let pins = sources.node.pods_dir.join(&sources.pod.metadata.uid).join(SUBPATHS_DIR);
            let pin = pins.join(&mount_spec.name).join(&container.name).join(at.to_string());
            self.prepare.push(Prepare::SubPath { root, path, pin: pin.clone(), error_message });
            pin
        };
        self.mounts.push(Mount {
            source,
            target: mount_spec.mount_path.clone().into(),
            read_only: mount_spec.read_only || location.read_only,
            // An image volume is mounted noexec, and the runtime has already mapped its file owners for the pod.
            no_exec: volume.image.is_some(),
            idmapped: volume.image.is_some(),
            options: Vec::new(),
            propagation: match mount_spec.mount_propagation.as_deref() {
                Some("HostToContainer") => Propagation::FromHost,
                Some("Bidirectional") => Propagation::Both,
                _ => Propagation::Private,
            },
        });
        Ok(())
    }
}

/// Returns `subPath`, or `subPathExpr` with the container's variables expanded.
fn sub_path(mount_spec: &VolumeMount, env: &Environment) -> Result<String, String> {
    if mount_spec.sub_path_expr.is_empty() {
        return Ok(mount_spec.sub_path.clone());
    }
    let unknown = std::cell::RefCell::new(Vec::new());
    let text = expand(&mount_spec.sub_path_expr, |name| {
        let value = env.0.iter().find(|(one, _)| one == name).map(|(_, value)| value.as_str());
        if value.is_none() {
            unknown.borrow_mut().push(name.to_owned());
        }
        value
    });
    match unknown.into_inner().first() {
        Some(name) => Err(format!("missing value for {}", quote(name))),
        None => Ok(text),
    }
}
