//! Assigns SELinux labels to sandboxes and containers. A pod's labels are stored in its sandbox's record (ADR 122).

use std::collections::HashSet;
use std::io;
use std::path::Path;
use std::sync::Once;

use containerd_client::types::Mount;
use tracing::warn;

use super::sandbox::blocking;
use super::{Containerd, Record, handlers};
use crate::linux::selinux::{Policy, SeLinuxLabels, free_level, relabel};
use crate::{RuntimeError, SandboxSpec, SeLinuxOptions, labels};

const NO_CONTAINER_TYPES: &str = "the SELinux policy has no types for containers; install container-selinux";

impl Containerd {
    /// Creates a sandbox's record, with SELinux labels if the host uses them.
    pub(super) async fn create_labelled(&self, mut record: Record, spec: &SandboxSpec) -> Result<(), RuntimeError> {
        let config = self.shared.config.config.clone();
        let Some(defaults) = blocking("read the SELinux policy", move || default_labels(&config)).await? else {
            return self.create_record(record).await;
        };

        // The level is reserved only once the record exists.
        let _allocating = self.shared.selinux_levels.lock().await;
        let level = pod_level(spec, &self.records(labels::SANDBOX, None).await?)?;
        let of_pod = defaults.with_options(&SeLinuxOptions { level, ..SeLinuxOptions::default() })?;

        store(&mut record, &of_pod);
        self.create_record(record).await
    }
}

/// Returns the policy's labels, or `None` if new pods run unlabelled. Blocking.
fn default_labels(config: &Path) -> io::Result<Option<SeLinuxLabels>> {
    static WARNING: Once = Once::new();

    let is_enabled = handlers::enable_selinux(config).map_err(io::Error::other)?;
    if is_enabled == Some(false) {
        return Ok(None);
    }

    let Some(policy) = Policy::detect(Path::new("/"))? else { return Ok(None) };
    match policy.container_labels()? {
        Some(labels) => Ok(Some(labels)),
        None if is_enabled == Some(true) => Err(io::Error::other(NO_CONTAINER_TYPES)),
        None => {
            WARNING.call_once(|| warn!(reason = NO_CONTAINER_TYPES, "pods run without SELinux labels"));
            Ok(None)
        }
    }
}

/// Returns the level that the pod requests, or that of its earlier sandbox, or an unused one.
fn pod_level(spec: &SandboxSpec, sandboxes: &[Record]) -> Result<String, RuntimeError> {
    if !spec.selinux_level.is_empty() {
        return Ok(spec.selinux_level.clone());
    }

    let mut used = HashSet::new();
    for sandbox in sandboxes {
        // A sandbox with unreadable labels starts no containers.
        let Ok(Some(of_sandbox)) = load(sandbox) else { continue };

        let level = of_sandbox.level().to_owned();
        if sandbox.labels.get(labels::UID) == Some(&spec.pod.uid) {
            return Ok(level);
        }
        used.insert(level);
    }

    free_level(&spec.pod.uid, &used).ok_or_else(|| RuntimeError::Sandbox { message: "no SELinux level is free".into() })
}

/// Returns a new container's labels. A sandbox without labels keeps running unlabelled containers, because they share
/// files and processes. Blocking.
pub(super) fn container_labels(
    sandbox: &Record,
    options: &SeLinuxOptions,
) -> Result<Option<SeLinuxLabels>, RuntimeError> {
    let Some(of_pod) = load(sandbox)? else { return Ok(None) };
    let labels = of_pod.with_options(options)?;

    // Root may write an invalid label to a file, after which no container can read it.
    let policy_error = || RuntimeError::host("read the SELinux policy");
    if let Some(policy) = Policy::detect(Path::new("/")).map_err(policy_error())?
        && !policy.accepts(&labels).map_err(policy_error())?
    {
        let reason = "is not a valid label in this node's SELinux policy".to_owned();
        return Err(RuntimeError::Invalid { field: "seLinuxOptions", value: labels.process.to_string(), reason });
    }

    Ok(Some(labels))
}

/// Gives a container's root filesystem its file label, which containerd leaves to its clients.
pub(super) async fn label_rootfs(container: &Record, mut rootfs: Vec<Mount>) -> Result<Vec<Mount>, RuntimeError> {
    let Some(labels) = load(container)? else { return Ok(rootfs) };

    blocking("label a root filesystem", move || {
        for mount in &mut rootfs {
            if mount.r#type == "bind" {
                // A bind mount takes no context. Its source is this container's own copy of the image.
                relabel(Path::new(&mount.source), &labels.file)?;
            } else {
                mount.options.push(format!("context=\"{}\"", labels.file));
            }
        }
        Ok(rootfs)
    })
    .await
}

pub(super) fn store(record: &mut Record, selinux: &SeLinuxLabels) {
    record.labels.insert(labels::SELINUX.to_owned(), serde_json::json!(selinux).to_string());
}

/// Returns the SELinux labels stored in a record, or `None` if it runs unlabelled.
fn load(record: &Record) -> Result<Option<SeLinuxLabels>, RuntimeError> {
    let stored = record.labels.get(labels::SELINUX).map(|text| serde_json::from_str(text));
    stored.transpose().map_err(RuntimeError::host("read the stored SELinux labels"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sandbox(uid: &str, level: &str) -> Record {
        let options = SeLinuxOptions { level: level.into(), ..SeLinuxOptions::default() };
        let mut record = Record { labels: [(labels::UID.into(), uid.into())].into(), ..Record::default() };
        store(&mut record, &crate::linux::selinux::tests::labels().with_options(&options).unwrap());
        record
    }

    #[test]
    fn pod_keeps_its_level_and_avoids_those_of_others() {
        let mut spec = SandboxSpec::default();
        spec.pod.uid = "own".into();

        let first = pod_level(&spec, &[]).unwrap();
        let second = pod_level(&spec, &[sandbox("other", &first)]).unwrap();
        assert_ne!(first, second);
        assert_eq!(pod_level(&spec, &[sandbox("own", &second)]).unwrap(), second);

        spec.selinux_level = first.clone();
        assert_eq!(pod_level(&spec, &[sandbox("other", &first)]).unwrap(), first);
    }

    #[test]
    fn unlabelled_sandbox_gets_unlabelled_containers() {
        let options = SeLinuxOptions { level: "s0:c1,c2".into(), ..SeLinuxOptions::default() };
        assert_eq!(container_labels(&Record::default(), &options).unwrap(), None);
    }

    #[tokio::test]
    async fn overlay_is_mounted_with_the_file_label() {
        let overlay = Mount { r#type: "overlay".into(), ..Mount::default() };
        let rootfs = label_rootfs(&sandbox("own", "s0:c3,c4"), vec![overlay]).await.unwrap();
        assert_eq!(rootfs[0].options, ["context=\"u:object_r:container_file_t:s0:c3,c4\""]);
    }
}
