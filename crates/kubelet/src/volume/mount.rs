//! What a container mounts: the pod's volumes and the small files. Main function: [`mounts`].

use std::path::{Component, Path, PathBuf};

use api::gotext::quote;
use container_types::{Environment, HostDevice, Mount, Propagation};

use super::{
    hostname, hosts,
    place::{Place, place},
    resolv_conf,
};
use crate::{
    env::Sources,
    model::{Container, Volume, VolumeMount},
    observed::NodeFacts,
    step::Prepare,
    text::expand,
};

/// Mode of the small files.
const FILE_MODE: u32 = 0o644;

/// Mode of the file for last words: any user of the container may write them.
const TERMINATION_LOG_MODE: u32 = 0o666;

/// Folder within a pod's that holds its containers' parts of volumes; upstream's name.
const PINS: &str = "volume-subpaths";

/// What a container mounts, and what has to be there before.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mounts {
    /// In the order of the spec; the small files last.
    pub mounts: Vec<Mount>,
    /// Volumes that are devices.
    pub devices: Vec<HostDevice>,
    /// In order.
    pub prepare: Vec<Prepare>,
}

/// The file for a container's last words, on the host.
#[must_use]
pub(crate) fn termination_log(node: &NodeFacts, uid: &str, container: &str, attempt: u32) -> PathBuf {
    node.pods_dir.join(uid).join("containers").join(container).join(format!("{attempt}.termination"))
}

/// What a container mounts.
///
/// # Errors
/// A message for `CreateContainerConfigError`.
pub fn mounts(
    sources: &Sources<'_>,
    (container, attempt): (&Container, u32),
    env: &Environment,
) -> Result<Mounts, String> {
    let (mut all, &Sources { pod, pod_ips, node, .. }) = (Mounts::default(), sources);
    for (at, wanted) in container.volume_mounts.iter().enumerate() {
        all.volume(sources, container, (at, wanted), env)?;
    }
    for wanted in &container.volume_devices {
        let (volume, place) = place_of(sources, container, &wanted.name)?;
        if volume.claim(&pod.metadata.name).is_none() {
            return Err(format!("volume {} is no device", quote(&wanted.name)));
        }
        let target = wanted.device_path.clone().into();
        let access = if place.read_only { "r" } else { "rwm" }.to_owned();
        all.devices.push(HostDevice { source: place.path, target, access });
    }
    let taken = |path: &str, all: &Mounts| all.mounts.iter().any(|mount| mount.target == Path::new(path));
    let dir = node.pods_dir.join(&pod.metadata.uid);
    let small = [
        ("/etc/hosts", "etc-hosts", hosts(pod, pod_ips, node)),
        ("/etc/resolv.conf", "resolv.conf", resolv_conf(pod, node)),
        ("/etc/hostname", "hostname", format!("{}\n", hostname(pod, node).0)),
    ];
    for (target, file, text) in small {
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

/// A volume that a container uses, and where it is.
fn place_of<'a>(sources: &Sources<'a>, container: &Container, name: &str) -> Result<(&'a Volume, Place), String> {
    let volume = sources.pod.spec.volumes.iter().find(|volume| volume.name == name);
    let volume = volume.ok_or_else(|| {
        format!("cannot find volume {} to mount into container {}", quote(name), quote(&container.name))
    })?;
    Ok((volume, place(sources, volume).map_err(|error| error.to_string())?))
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
        (at, wanted): (usize, &VolumeMount),
        env: &Environment,
    ) -> Result<(), String> {
        let (volume, place) = place_of(sources, container, &wanted.name)?;
        let (root, path) = (place.path, PathBuf::from(sub_path(wanted, env)?));
        let source = if path.as_os_str().is_empty() {
            root
        } else {
            let (which, name) = (quote(&wanted.name), quote(&container.name));
            let refusal = format!("failed to prepare subPath for volumeMount {which} of container {name}");
            if path.components().any(|part| !matches!(part, Component::Normal(_) | Component::CurDir)) {
                return Err(refusal);
            }
            let pins = sources.node.pods_dir.join(&sources.pod.metadata.uid).join(PINS);
            let pin = pins.join(&wanted.name).join(&container.name).join(at.to_string());
            self.prepare.push(Prepare::SubPath { root, path, pin: pin.clone(), refusal });
            pin
        };
        self.mounts.push(Mount {
            source,
            target: wanted.mount_path.clone().into(),
            read_only: wanted.read_only || place.read_only,
            // An image volume is mounted noexec, and the runtime has already mapped its file owners for the pod.
            no_exec: volume.image.is_some(),
            owned: volume.image.is_some(),
            options: Vec::new(),
            propagation: match wanted.mount_propagation.as_deref() {
                Some("HostToContainer") => Propagation::FromHost,
                Some("Bidirectional") => Propagation::Both,
                _ => Propagation::Private,
            },
        });
        Ok(())
    }
}

/// `subPath`, or `subPathExpr` with the container's variables put in.
fn sub_path(wanted: &VolumeMount, env: &Environment) -> Result<String, String> {
    if wanted.sub_path_expr.is_empty() {
        return Ok(wanted.sub_path.clone());
    }
    let unknown = std::cell::RefCell::new(Vec::new());
    let text = expand(&wanted.sub_path_expr, |name| {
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
