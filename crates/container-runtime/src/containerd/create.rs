//! Creates a container: its root filesystem, its volumes' labels, and the record with its OCI spec.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use containerd_client::services::v1::container::Runtime;
use prost_types::Any;
use serde_json::{Value, json};
use tracing::warn;

use super::container::layer_dirs;
use super::images::LocalImage;
use super::mounts::anonymous_volumes;
use super::sandbox::{SPEC_TYPE, blocking};
use super::sandbox_container::has_container;
use super::{Containerd, Record, handlers, inherited, selinux};
use crate::image::layers;
use crate::labels::{self, Identity};
use crate::linux::selinux::{SeLinuxLabels, relabel};
use crate::oci::{self, ResolvedUser, UserDatabase};
use crate::{ContainerId, ContainerSpec, Namespaces, RuntimeError};

/// Maximum bytes read from an image's `/etc/passwd` and `/etc/group`.
const USERS_BYTES_MAX: u64 = 1 << 20;

/// A container whose record does not exist yet.
struct NewContainer {
    containerd: Containerd,
    id: ContainerId,
    spec: ContainerSpec,
    image: LocalImage,
    sandbox: Record,
    namespaces: Namespaces,
    /// The PID namespace to join.
    pid_namespace: Option<PathBuf>,
    cgroup: PathBuf,
}

impl Containerd {
    /// Creates a container unless it exists. The caller holds the sandbox's lock.
    pub(super) async fn create_container(&self, spec: ContainerSpec) -> Result<ContainerId, RuntimeError> {
        let id = ContainerId::of(&spec.sandbox, &spec.name, spec.attempt);
        if self.record(id.as_str()).await?.is_some() {
            return Ok(id);
        }

        let container = self.new_container(id.clone(), spec).await?;
        let volumes_dir = container.anonymous_volumes_dir();

        match self.prepare_record(container).await {
            Ok(record) => self.create_record(record).await.map(|()| id),
            Err(error) => {
                // Without a record, no later removal would find these files.
                if let Err(error) = self.remove_files(&id, volumes_dir).await {
                    warn!(%error, container = %id, "failed to clean up after a failed container creation");
                }
                Err(error)
            }
        }
    }

    /// Looks up what a new container depends on: its sandbox, which must be running, its image and its PID namespace.
    async fn new_container(&self, id: ContainerId, spec: ContainerSpec) -> Result<NewContainer, RuntimeError> {
        let sandbox = self.record(spec.sandbox.as_str()).await?.ok_or_else(|| no_sandbox(&spec))?;
        if !self.shared.pins.is_intact(&spec.sandbox) {
            return Err(RuntimeError::Conflict { what: "sandbox", id: sandbox.id, state: "is stopped" });
        }

        let namespaces = sandbox.labels.get(labels::NAMESPACES).and_then(|text| serde_json::from_str(text).ok());
        let namespaces: Namespaces = namespaces.ok_or_else(|| no_sandbox(&spec))?;
        let pod_cgroup = sandbox.labels.get(labels::CGROUP).ok_or_else(|| no_sandbox(&spec))?;
        let cgroup = Path::new(pod_cgroup).join(id.as_str());

        let image = self.find_image(&spec.image).await?;
        let image = image.ok_or_else(|| RuntimeError::ImageMissing(spec.image.clone()))?;

        let pid_namespace = match &spec.pid_target {
            Some(target) => Some(self.pid_namespace_of(target.as_str()).await?),
            // The container joins no other PID namespace.
            None if !namespaces.shared_pid => None,
            // The shared namespace belongs to the sandbox container if there is one, and is otherwise pinned to a file.
            None if has_container(&sandbox) => Some(self.pid_namespace_of(&sandbox.id).await?),
            None => Some(self.shared.pins.pid(&spec.sandbox)),
        };

        Ok(NewContainer { containerd: self.clone(), id, spec, image, sandbox, namespaces, pid_namespace, cgroup })
    }

    async fn pid_namespace_of(&self, id: &str) -> Result<PathBuf, RuntimeError> {
        // The PID of an exited task may belong to any process by now.
        match self.task(id).await?.filter(super::tasks::is_alive) {
            Some(task) => Ok(format!("/proc/{}/ns/pid", task.pid).into()),
            None => Err(RuntimeError::Conflict { what: "container", id: id.to_owned(), state: "is not running" }),
        }
    }

    /// Creates a container's root filesystem and host files, and returns its record, which the caller stores.
    async fn prepare_record(&self, container: NewContainer) -> Result<Record, RuntimeError> {
        let id = container.id.clone();
        let layers = layer_dirs(&self.rootfs(id.as_str(), &container.image.chain).await?);
        let is_private_copy = layers.len() == 1;

        // The first `?` is for a failure of the thread, and the second for the error of `prepare`.
        let record = blocking("prepare a container", move || Ok(container.prepare(&layers))).await??;

        // No record protects the snapshot yet. With the native snapshotter, the files that were just read are in it.
        if is_private_copy && self.writable_layer_of(&id).await?.is_none() {
            let message = "it was garbage-collected while it was being read".to_owned();
            return Err(RuntimeError::Refused { call: "create a root filesystem", message });
        }

        Ok(record)
    }
}

impl NewContainer {
    /// Prepares the container's files on the host, and returns its record. Blocking.
    fn prepare(mut self, layers: &[PathBuf]) -> Result<Record, RuntimeError> {
        let read = |path| layers::read(layers, path, USERS_BYTES_MAX).unwrap_or_default();
        let users = UserDatabase { passwd: read("/etc/passwd"), group: read("/etc/group") };
        let user = users.resolve(&self.spec.security, &self.image.image.config.user)?;

        // With a snapshotter whose layers are not directories, an empty volume would hide the image's files.
        if !layers.is_empty()
            && let Some(dir) = self.anonymous_volumes_dir()
        {
            let volumes = anonymous_volumes::create(&dir, &self.image.image.config.volumes, layers, &self.spec.mounts);
            self.spec.mounts.extend(volumes.map_err(RuntimeError::host("create the volumes that the image declares"))?);
        }

        let selinux_labels = selinux::container_labels(&self.sandbox, &self.spec.security.selinux)?;
        if let Some(labels) = &selinux_labels {
            self.relabel_volumes(labels)?;
        }

        // This replaces the mounts' sources, so it must precede the OCI spec.
        if let Some(users) = &self.namespaces.users {
            let idmapped = self.containerd.idmap_volumes(&self.id, &mut self.spec, users);
            idmapped.map_err(RuntimeError::host("prepare the container's volumes"))?;
        }

        let oci_spec = self.oci_spec(user, selinux_labels.as_ref())?;
        let mut record = Record {
            id: self.id.to_string(),
            labels: self.labels(&oci_spec)?,
            image: self.image.image.reference.clone(),
            runtime: Some(self.runtime()?),
            spec: Some(Any { type_url: SPEC_TYPE.to_owned(), value: oci_spec.to_string().into_bytes() }),
            snapshotter: self.containerd.snapshotter(),
            snapshot_key: self.id.to_string(),
            ..Record::default()
        };

        if let Some(labels) = &selinux_labels {
            selinux::store(&mut record, labels);
        }

        Ok(record)
    }

    /// Returns the directory for the volumes that the image declares, or `None` if it declares none or the spec names
    /// no directory.
    fn anonymous_volumes_dir(&self) -> Option<PathBuf> {
        if self.image.image.config.volumes.is_empty() { None } else { self.spec.anonymous_volumes_dir.clone() }
    }

    /// Gives the container's SELinux file label to the volumes that ask for it, and to the pod's shared memory.
    fn relabel_volumes(&self, labels: &SeLinuxLabels) -> Result<(), RuntimeError> {
        let shm = (!self.namespaces.host_ipc).then(|| self.containerd.shared.pins.shm(&self.spec.sandbox));
        let volumes = self.spec.mounts.iter().filter(|mount| mount.relabel).map(|mount| &mount.source);

        for path in volumes.chain(&shm) {
            let action = format!("set the SELinux label of {}", path.display());
            relabel(path, &labels.file).map_err(RuntimeError::host(action))?;
        }

        Ok(())
    }

    /// Builds the container's OCI runtime spec, without the cgroup settings that this host does not support.
    fn oci_spec(&self, user: ResolvedUser, selinux: Option<&SeLinuxLabels>) -> Result<Value, RuntimeError> {
        let shared = &self.containerd.shared;
        let spec = &self.spec;
        // Only a runtime that brings its own kernel, such as gVisor or Kata, has a sandbox container.
        let uses_host_kernel = !has_container(&self.sandbox);

        let has_host_devices = spec.security.privileged && !self.sandbox.labels.contains_key(labels::HIDES_DEVICES);
        let devices = oci::devices::of_container(spec, &user, has_host_devices.then_some(Path::new("/dev")))?;

        let open_files_max = inherited::open_files_max(&shared.config.socket);
        let cgroup_mount_options = if spec.security.privileged && uses_host_kernel {
            inherited::cgroup_mount_options().map_err(RuntimeError::host("read the mount table"))?
        } else {
            Vec::new()
        };

        let mut oci_spec = oci::container(&oci::Input {
            spec,
            image: &self.image.image.config,
            user,
            namespaces: &self.namespaces,
            ipc: shared.pins.ipc(&spec.sandbox),
            uts: shared.pins.uts(&spec.sandbox),
            shm: shared.pins.shm(&spec.sandbox),
            pid: self.pid_namespace.clone(),
            cgroup: &self.cgroup,
            cgroup_unified: shared.cgroups.is_unified(),
            cgroup_mount_options: &cgroup_mount_options,
            has_huge_pages: shared.cgroups.has_huge_pages(),
            has_swap: self.cgroup.parent().is_some_and(|of_pod| shared.cgroups.has_swap(of_pod)),
            has_recursive_read_only: uses_host_kernel && inherited::has_recursive_read_only(),
            open_files_max: open_files_max.map_err(RuntimeError::host("read containerd's limit on open files"))?,
            host: &shared.host,
            devices,
            selinux,
        })?;
        shared.cgroups.omit_unsupported(&self.cgroup, &mut oci_spec["linux"]["resources"]);

        if has_container(&self.sandbox) {
            let sandbox_spec = super::stored_spec(&self.sandbox);
            let image = &self.image.image.reference;
            oci_spec["annotations"] = oci::sandbox::container_annotations(&sandbox_spec, &spec.name, image);
        }

        Ok(oci_spec)
    }

    /// Returns the labels of the container's record in containerd: its identity, and the settings that later calls
    /// need.
    fn labels(&self, oci_spec: &Value) -> Result<HashMap<String, String>, RuntimeError> {
        let spec = &self.spec;
        let identity = Identity {
            attempt: spec.attempt,
            container: Some(labels::ContainerIdentity { sandbox: spec.sandbox.clone(), name: spec.name.clone() }),
            caller: spec.labels.clone(),
            ..Identity::from_labels(&self.sandbox.labels).ok_or_else(|| no_sandbox(spec))?
        };

        let stdin = if spec.stdin_once { labels::STDIN_ONCE } else { labels::STDIN_OPEN };
        let settings = [
            (labels::CGROUP, Some(self.cgroup.display().to_string())),
            (labels::IMAGE_CHAIN, Some(self.image.chain.clone())),
            (labels::REPO_DIGEST, Some(self.image.repo_digest.clone())),
            (labels::IMAGE_DIGEST, Some(self.image.image.digest.clone())),
            (labels::LOG_PATH, spec.log_path.as_ref().map(|path| path.display().to_string())),
            (labels::LOG_LIMITS, spec.log_limits.map(|(bytes, files)| format!("{bytes}/{files}"))),
            (labels::USERS, self.namespaces.users.as_ref().map(|users| json!(users).to_string())),
            (labels::TTY, spec.tty.then(|| true.to_string())),
            (labels::STDIN, spec.stdin.then(|| stdin.to_owned())),
            (labels::STOP_SIGNAL, self.image.image.config.stop_signal.clone()),
            (labels::ANONYMOUS_VOLUMES, self.anonymous_volumes_dir().map(|dir| dir.display().to_string())),
        ];

        let mut labels = identity.to_labels();
        labels.extend(labels::process_user(oci_spec));
        labels.extend(settings.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?))));
        Ok(labels)
    }

    /// Returns the shim and options that run the container.
    fn runtime(&self) -> Result<Runtime, RuntimeError> {
        let shared = &self.containerd.shared;
        let handler = self.sandbox.labels.get(labels::HANDLER).map(String::as_str).unwrap_or_default();

        let mut runtime = match &self.sandbox.runtime {
            // A change of the default handler, or of a running sandbox kernel's, applies only to new sandboxes.
            Some(runtime) if handler.is_empty() || has_container(&self.sandbox) => runtime.clone(),
            _ => {
                let resolved = handlers::find(&shared.config.config, &shared.installed, handler);
                resolved.map_err(RuntimeError::NoHandler)?.runtime()
            }
        };

        if let Some(users) = &self.namespaces.users {
            runtime.options = Some(handlers::with_io_owner(runtime.options, users.first));
        }

        Ok(runtime)
    }
}

fn no_sandbox(spec: &ContainerSpec) -> RuntimeError {
    RuntimeError::NotFound { what: "sandbox", id: spec.sandbox.to_string() }
}
