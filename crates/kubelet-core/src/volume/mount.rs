//! Computes a container's mounts: its volumes, the `/etc` files and the termination log.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::path::{Component, Path, PathBuf};

use api::gotext::quote;
use api_views::{Container, Volume, VolumeMount};
use container_types::{Environment, HostDevice, Mount, Propagation, container_path};

use super::etc_files::{hostname, hosts};
use super::location::{Location, locate, pod_dir};
use super::nesting::enclosing;
use super::resolv_conf::ResolvConf;
use super::{Export, HostCheck, Source, VolumeError};
use crate::env::Sources;
use crate::event::PodEvent;
use crate::observed::NodeInfo;
use crate::pod_spec::has_generated_files;
use crate::step::Prepare;
use crate::text::expand;

const ETC_FILE_MODE: u32 = 0o644;

/// Any user in the container can write the termination log.
const TERMINATION_LOG_MODE: u32 = 0o666;

/// The directory for `subPath` mounts inside a pod's directory.
pub const SUB_PATHS: &str = "volume-subpaths";

/// The directory for termination logs inside a pod's directory.
pub const CONTAINERS: &str = "containers";

/// The name of `/etc/hosts` inside a pod's directory.
pub const HOSTS_FILE: &str = "etc-hosts";

/// A container that is about to be created.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NewContainer<'a> {
    pub(crate) spec: &'a Container,
    pub(crate) attempt: u32,
    pub(crate) env: &'a Environment,
    pub(crate) is_first_in_sandbox: bool,
}

/// What a container gets from the pod's volumes and generated files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Mounts {
    /// The mounts in spec order, followed by the `/etc` files and the termination log.
    pub(crate) mounts: Vec<Mount>,
    /// Raw block volumes.
    pub(crate) devices: Vec<HostDevice>,
    /// The prerequisites, in order.
    pub(crate) prepare: Vec<Prepare>,
    pub(crate) events: Vec<PodEvent>,
}

/// The cause of a `CreateContainerConfigError`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum MountError {
    #[error("the pod has no volume {0:?}")]
    UnknownVolume(String),
    #[error("volume {0:?} is not a block device")]
    NotDevice(String),
    #[error("devicePath {0:?} must be absolute")]
    RelativeDevicePath(String),
    #[error("subPath {0:?} must be relative and must not contain '..'")]
    InvalidSubPath(PathBuf),
    #[error("missing value for {}", .0.join(", "))]
    MissingVariables(Vec<String>),
    #[error(transparent)]
    Volume(#[from] VolumeError),
}

/// Returns the host path of a container's termination log.
pub(crate) fn termination_log(node: &NodeInfo, uid: &str, container: &str, attempt: u32) -> PathBuf {
    node.pods_dir.join(uid).join(CONTAINERS).join(container).join(format!("{attempt}.termination"))
}

/// Computes a container's mounts.
pub(crate) fn mounts(sources: &Sources<'_>, container: NewContainer<'_>) -> Result<Mounts, MountError> {
    let mut mounts = Mounts::default();

    for (index, spec) in container.spec.volume_mounts().iter().enumerate() {
        mounts.add_volume(sources, container, index, spec)?;
    }
    mounts.add_devices(sources, container.spec)?;
    mounts.add_etc_files(sources, container);
    mounts.add_termination_log(sources, container);
    mounts.add_mount_points(sources, container.spec)?;

    Ok(mounts)
}

fn find_volume<'a>(sources: &Sources<'a>, name: &str) -> Result<&'a Volume, MountError> {
    let volume = sources.pod.spec().volumes().iter().find(|volume| volume.name() == name);
    volume.ok_or_else(|| MountError::UnknownVolume(name.to_owned()))
}

/// Returns whether a volume's files get the pod's SELinux label. Files that belong to the host or a server keep theirs.
fn needs_label(volume: &Volume, location: &Location) -> bool {
    match location.source {
        None => volume.image_opt().is_none(),
        Some(Source::Persistent { .. } | Source::Csi(_)) => !location.read_only,
        Some(_) => false,
    }
}

/// A file that the kubelet writes for a container.
struct GeneratedFile<'a> {
    source: PathBuf,
    target: &'a str,
    text: String,
    mode: u32,
    overwrite: bool,
    read_only: bool,
}

impl Mounts {
    /// Adds the mount for `spec`, the container's `volumeMounts` entry at `index`, and what must be prepared for it.
    fn add_volume(
        &mut self,
        sources: &Sources<'_>,
        container: NewContainer<'_>,
        index: usize,
        spec: &VolumeMount,
    ) -> Result<(), MountError> {
        let volume = find_volume(sources, spec.name())?;
        let location = locate(sources, volume)?;
        let mut source = location.path.clone();

        // A host path without a type is created only just before the container, because an init container or another
        // volume may create it as a file.
        if location.source == Some(Source::Host { check: HostCheck::Unset }) {
            self.prepare.push(Prepare::HostPath(source.clone()));
        }

        if let Some(path) = sub_path(spec, container.env)? {
            let name = container.spec.name();
            let pin = pod_dir(sources).join(SUB_PATHS).join(spec.name()).join(name).join(index.to_string());
            let error_message = format!(
                "failed to prepare subPath for volumeMount {} of container {}",
                quote(spec.name()),
                quote(name)
            );

            self.prepare.push(Prepare::SubPath { root: source, path, pin: pin.clone(), error_message });
            source = pin;
        }

        self.mounts.push(Mount {
            source,
            target: container_path(spec.mount_path()),
            read_only: spec.read_only() || location.read_only,
            recursive_read_only: spec.read_only() && matches!(spec.recursive_read_only(), "Enabled" | "IfPossible"),
            relabel: needs_label(volume, &location),
            persistent: location.source.is_some(),
            // The runtime has already mapped an image's file owners for the pod.
            idmapped: volume.image_opt().is_some(),
            propagation: match spec.mount_propagation() {
                "HostToContainer" => Propagation::FromHost,
                "Bidirectional" => Propagation::Both,
                _ => Propagation::Private,
            },
            ..Mount::default()
        });
        Ok(())
    }

    fn add_devices(&mut self, sources: &Sources<'_>, container: &Container) -> Result<(), MountError> {
        for spec in container.volume_devices() {
            let Location { path, read_only, export, .. } = locate(sources, find_volume(sources, spec.name())?)?;
            if !matches!(export, Some(Export::Device(_))) {
                return Err(MountError::NotDevice(spec.name().to_owned()));
            }
            if Path::new(spec.device_path()).is_relative() {
                return Err(MountError::RelativeDevicePath(spec.device_path().to_owned()));
            }

            let access = if read_only { "r" } else { "rwm" }.to_owned();
            self.devices.push(HostDevice { source: path, target: container_path(spec.device_path()), access });
        }

        Ok(())
    }

    /// Adds the generated `/etc/hosts`, `/etc/resolv.conf` and `/etc/hostname`.
    fn add_etc_files(&mut self, sources: &Sources<'_>, container: NewContainer<'_>) {
        let Sources { pod, pod_ips, node, .. } = *sources;
        let dir = pod_dir(sources);

        self.add_file(GeneratedFile {
            source: dir.join(HOSTS_FILE),
            target: "/etc/hosts",
            text: hosts(pod, pod_ips, node),
            mode: ETC_FILE_MODE,
            overwrite: true,
            read_only: false,
        });

        let mut resolv_conf = ResolvConf::of(pod, node);
        let warnings = resolv_conf.apply_limits();
        if container.is_first_in_sandbox {
            self.events.extend(warnings.into_iter().map(|warning| PodEvent::warning("DNSConfigForming", warning)));
        }

        // These two files are written once per sandbox, so an init container's changes to them last. Unlike
        // `/etc/hosts`, they are read-only if the root file system is.
        let sandbox_file = |name: &str, target, text| GeneratedFile {
            source: dir.join(name),
            target,
            text,
            mode: ETC_FILE_MODE,
            overwrite: container.is_first_in_sandbox,
            read_only: container.spec.security_context().read_only_root_filesystem(),
        };
        self.add_file(sandbox_file("resolv.conf", "/etc/resolv.conf", resolv_conf.to_string()));
        self.add_file(sandbox_file("hostname", "/etc/hostname", format!("{}\n", hostname(pod, node))));
    }

    fn add_termination_log(&mut self, sources: &Sources<'_>, container: NewContainer<'_>) {
        let target = match container.spec.termination_message_path() {
            "" => "/dev/termination-log",
            path => path,
        };

        self.add_file(GeneratedFile {
            source: termination_log(
                sources.node,
                sources.pod.metadata().uid(),
                container.spec.name(),
                container.attempt,
            ),
            target,
            text: String::new(),
            mode: TERMINATION_LOG_MODE,
            overwrite: true,
            read_only: false,
        });
    }

    /// Writes a file, and mounts it unless the container mounts a volume in its place.
    fn add_file(&mut self, file: GeneratedFile<'_>) {
        let GeneratedFile { source, target, text, mode, overwrite, read_only } = file;
        self.prepare.push(Prepare::File { path: source.clone(), text, mode, overwrite });

        let target = container_path(target);
        if self.mounts.iter().all(|mount| mount.target != target) {
            self.mounts.push(Mount { source, target, read_only, relabel: true, ..Mount::default() });
        }
    }

    /// Plans the mount points inside volumes with generated files. This comes last, because their type depends on the
    /// sources.
    fn add_mount_points(&mut self, sources: &Sources<'_>, container: &Container) -> Result<(), MountError> {
        let targets: Vec<PathBuf> = self.mounts.iter().map(|mount| mount.target.clone()).collect();

        for inner in &self.mounts {
            let Some((index, path)) = enclosing(&targets, &inner.target) else { continue };
            let Some(outer) = container.volume_mounts().get(index) else { continue };

            if has_generated_files(find_volume(sources, outer.name())?) {
                let root = self.mounts[index].source.clone();
                self.prepare.push(Prepare::MountPoint { root, path: path.to_owned(), source: inner.source.clone() });
            }
        }

        Ok(())
    }
}

/// Returns `subPath`, or `subPathExpr` with the container's variables expanded.
fn sub_path(spec: &VolumeMount, env: &Environment) -> Result<Option<PathBuf>, MountError> {
    let path = match (spec.sub_path(), spec.sub_path_expr()) {
        ("", "") => return Ok(None),
        (path, "") => PathBuf::from(path),
        (_, expression) => PathBuf::from(expand_strictly(expression, env)?),
    };

    if path.components().any(|component| !matches!(component, Component::Normal(_) | Component::CurDir)) {
        return Err(MountError::InvalidSubPath(path));
    }
    Ok(Some(path))
}

/// Expands the variables in a `subPathExpr`, and fails if any is missing. An empty variable counts as missing, because
/// the container would otherwise get the parent directory, with other pods' data.
fn expand_strictly(expression: &str, env: &Environment) -> Result<String, MountError> {
    let missing = RefCell::new(BTreeSet::new());
    let expanded = expand(expression, |name| {
        let value = env.0.iter().rfind(|(variable, _)| variable == name).map(|(_, value)| value.as_str());
        if value.is_none_or(str::is_empty) {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    });

    let missing = Vec::from_iter(missing.into_inner());
    if missing.is_empty() { Ok(expanded) } else { Err(MountError::MissingVariables(missing)) }
}
