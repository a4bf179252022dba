//! The `vol_data.json` record next to each CSI volume, with upstream's fields and Mesh's extensions.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::{fs, io};

use kubelet_core::root_dir::{CSI, Root};
use kubelet_core::volume::CsiVolume;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::VolumeKey;
use crate::pods::checkpoint;
use crate::volumes::dirs::{if_exists, readable_entries};

const NAME: &str = "vol_data.json";

/// Maximum number of pod directories to scan, far more than a node has.
const PODS_MAX: usize = 10_000;

/// The mount state of a volume.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    /// The driver has not been called, so there is nothing to unmount.
    #[default]
    #[serde(rename = "wanted")]
    Pending,
    /// The driver has been called.
    Mounting,
    /// The volume is mounted.
    Mounted,
}

/// The persisted state of one CSI volume of a pod.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    /// The name of the PersistentVolume, or of the inline volume.
    #[serde(rename = "specVolID")]
    pub(super) name: String,
    #[serde(rename = "volumeHandle")]
    pub(super) handle: String,
    #[serde(rename = "driverName")]
    pub(super) driver: String,
    #[serde(rename = "nodeName")]
    pub(super) node: String,
    /// The name of the VolumeAttachment, if a controller attaches the volume.
    #[serde(rename = "attachmentID")]
    pub(super) attachment: String,
    /// `Persistent` or `Ephemeral`.
    #[serde(rename = "volumeLifecycleMode")]
    pub(super) lifecycle: String,
    /// `Block`, or empty.
    #[serde(rename = "volumeMode", skip_serializing_if = "String::is_empty")]
    pub(super) mode: String,
    /// Absent in records from another kubelet, whose volumes Mesh must not unmount.
    #[serde(rename = "meshState")]
    pub(super) state: State,
    /// The driver's `requiresRepublish`. Omitted if false, because some drivers read this file as a map of strings.
    #[serde(rename = "requiresRepublish", skip_serializing_if = "std::ops::Not::not")]
    pub(super) requires_republish: bool,
    /// The size at the last expansion or mount. Set only for volumes that were expanded or that nodes share.
    #[serde(rename = "meshBytes", skip_serializing_if = "is_zero")]
    pub(super) bytes: i64,
    /// Whether attaching failed because of the node's volume limit.
    #[serde(skip)]
    pub(super) is_over_limit: bool,
    /// Whether the pod no longer has the volume, but unstaging it has failed so far.
    #[serde(skip)]
    pub(super) is_unpublished: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes the field by reference")]
fn is_zero(bytes: &i64) -> bool {
    *bytes == 0
}

impl Record {
    /// Creates the record for a pod's volume.
    pub(super) fn of(volume: &CsiVolume, uid: &str, node: &str) -> Self {
        let handle =
            if volume.is_ephemeral() { format!("csi-{}", hash(&[uid, &volume.name])) } else { volume.handle.clone() };

        Self {
            name: volume.name.clone(),
            attachment: String::new(),
            handle,
            driver: volume.driver.clone(),
            node: node.to_owned(),
            lifecycle: if volume.is_ephemeral() { "Ephemeral" } else { "Persistent" }.to_owned(),
            mode: if volume.is_device { "Block".to_owned() } else { String::new() },
            state: State::Pending,
            requires_republish: false,
            bytes: 0,
            is_over_limit: false,
            is_unpublished: false,
        }
    }

    /// Returns the volume's name in the Node status.
    pub(super) fn unique_name(&self) -> String {
        format!("kubernetes.io/csi/{}^{}", self.driver, self.handle)
    }

    pub(super) fn is_device(&self) -> bool {
        self.mode == "Block"
    }

    /// Writes the record. Blocking.
    pub(super) fn save(&self, root: &Root, uid: &str) -> io::Result<()> {
        let dir = dir(root, uid, &self.name);
        fs::create_dir_all(&dir)?;
        checkpoint::write(&dir.join(NAME), &serde_json::to_vec(self).map_err(io::Error::other)?)
    }

    /// Removes the record and its empty parent directories. Blocking.
    pub(super) fn remove(&self, root: &Root, uid: &str) -> io::Result<()> {
        let dir = dir(root, uid, &self.name);
        if_exists(fs::remove_file(dir.join(NAME)))?;

        let pods_dir = root.join("pods");
        for ancestor in dir.ancestors() {
            if ancestor == pods_dir || fs::remove_dir(ancestor).is_err() {
                break;
            }
        }
        Ok(())
    }
}

fn dir(root: &Root, uid: &str, name: &str) -> PathBuf {
    root.join("pods").join(uid).join(CSI).join(name)
}

/// Returns the name of the volume's VolumeAttachment, as upstream derives it.
pub(super) fn attachment(record: &Record) -> String {
    format!("csi-{}", hash(&[&record.handle, &record.driver, &record.node]))
}

/// Returns the hex SHA-256 of the concatenated strings, as upstream uses for generated names.
pub(super) fn hash(texts: &[&str]) -> String {
    let hash = digest(&SHA256, texts.concat().as_bytes());
    hash.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Loads all records. Blocking.
pub(super) fn load_all(root: &Root) -> BTreeMap<VolumeKey, Record> {
    let mut records = BTreeMap::new();
    for pod in readable_entries(&root.join("pods")).take(PODS_MAX) {
        let Ok(uid) = pod.file_name().into_string() else { continue };

        for volume in readable_entries(&pod.path().join(CSI)) {
            let Ok(json) = fs::read(volume.path().join(NAME)) else { continue };
            let Ok(record) = serde_json::from_slice::<Record>(&json) else { continue };
            if record.state != State::Pending {
                records.insert(VolumeKey { pod: uid.clone(), volume: record.name.clone() }, record);
            }
        }
    }

    records
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_foreign_ones_are_ignored() {
        let temp_dir = tempfile::tempdir().unwrap();
        let root = Root::new(temp_dir.path());
        let volume = CsiVolume { driver: "d".into(), handle: "h".into(), name: "pv".into(), ..CsiVolume::default() };
        let record = Record { state: State::Mounting, ..Record::of(&volume, "u", "n1") };
        record.save(&root, "u").unwrap();
        let theirs = r#"{"specVolID":"x","driverName":"d","volumeHandle":"h","nodeName":"n1"}"#;
        let other = dir(&root, "other", "x");
        fs::create_dir_all(&other).unwrap();
        fs::write(other.join(NAME), theirs).unwrap();
        assert_eq!(
            load_all(&root),
            BTreeMap::from([(VolumeKey { pod: "u".into(), volume: "pv".into() }, record.clone())])
        );
        record.remove(&root, "u").unwrap();
        record.remove(&root, "u").unwrap();
        assert!(load_all(&root).is_empty() && other.exists() && !root.join("pods/u").exists());
        let name = "csi-8e3bb36fda80";
        assert!(attachment(&record).starts_with(name), "{}", attachment(&record));
    }
}
