//! IP address management for pods, persisted so that a restarted process continues where the last one stopped.
//!
//! The kernel is authoritative: after a start, only the pods that exist in the kernel are tracked. The file adds the
//! next candidate address. It does not survive a reboot, so it is replaced atomically but not synced.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::{fs, io};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tracing::warn;

use super::PodNetworkError;
use super::addresses::Pool;

/// Name of the file within the state directory.
pub const FILE: &str = "pod-network.json";

/// Maximum file size in bytes. 1,000 pods take 100 KiB.
const FILE_LIMIT: u64 = 16 << 20;

/// The file format version.
const VERSION: u32 = 1;

/// The contents of the file.
#[derive(Debug, Serialize, Deserialize, PartialEq, Eq)]
struct IpamFile {
    version: u32,
    /// The next candidate address in each CIDR.
    next: Vec<IpAddr>,
    /// Addresses by pod.
    pods: BTreeMap<String, Vec<IpAddr>>,
}

/// The address allocations of this node's pods.
#[derive(Debug)]
pub(super) struct Ipam {
    path: PathBuf,
    pools: Vec<Pool>,
    pods: BTreeMap<String, Vec<IpAddr>>,
}

impl Ipam {
    /// Loads the file. If it is missing or unreadable, allocation starts at the beginning of each CIDR.
    pub(super) fn load(directory: &Path, ranges: &[IpNet]) -> Self {
        let path = directory.join(FILE);
        let mut pools: Vec<Pool> = ranges.iter().copied().map(Pool::new).collect();
        match read(&path) {
            Ok(Some(contents)) => {
                contents.next.iter().for_each(|next| pools.iter_mut().for_each(|pool| pool.skip_to(*next)));
            }
            Ok(None) => {}
            Err(error) => {
                warn!(%error, path = %path.display(), "cannot read the pod address file; using only the kernel's state")
            }
        }
        Self { path, pools, pods: BTreeMap::new() }
    }

    /// Adds the CIDRs that are not yet known.
    pub(super) fn add_ranges(&mut self, ranges: &[IpNet]) {
        for range in ranges {
            if self.pools.iter().all(|pool| pool.range() != range.trunc()) {
                self.pools.push(Pool::new(*range));
            }
        }
    }

    pub(super) fn ranges(&self) -> Vec<IpNet> {
        self.pools.iter().map(Pool::range).collect()
    }

    /// Returns the addresses by pod UID.
    pub(super) fn pods(&self) -> &BTreeMap<String, Vec<IpAddr>> {
        &self.pods
    }

    /// Replaces the allocations.
    pub(super) fn set_pods(&mut self, pods: BTreeMap<String, Vec<IpAddr>>) {
        self.pods = pods;
    }

    /// Returns a pod's existing addresses, or allocates one from each CIDR.
    pub(super) fn allocate(&mut self, uid: &str) -> Result<Vec<IpAddr>, PodNetworkError> {
        if let Some(addresses) = self.pods.get(uid) {
            return Ok(addresses.clone());
        }
        let used: BTreeSet<IpAddr> = self.pods.values().flatten().copied().collect();
        let take = |pool: &mut Pool| pool.take(&used).ok_or(PodNetworkError::Exhausted { range: pool.range() });
        let addresses: Vec<IpAddr> = self.pools.iter_mut().map(take).collect::<Result<_, _>>()?;
        self.pods.insert(uid.into(), addresses.clone());
        Ok(addresses)
    }

    /// Frees a pod's addresses. Returns whether it had any.
    pub(super) fn free(&mut self, uid: &str) -> bool {
        self.pods.remove(uid).is_some()
    }

    /// Replaces the file.
    pub(super) fn save(&self) -> io::Result<()> {
        let next = self.pools.iter().map(Pool::next).collect();
        let contents = IpamFile { version: VERSION, next, pods: self.pods.clone() };
        let temp_path = self.path.with_extension("json.new");
        fs::write(&temp_path, serde_json::to_vec(&contents)?)?;
        fs::rename(&temp_path, &self.path)
    }

    /// Removes the file.
    pub(super) fn remove(&self) -> io::Result<()> {
        match fs::remove_file(&self.path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

fn read(path: &Path) -> io::Result<Option<IpamFile>> {
    match fs::metadata(path) {
        Ok(file) if file.len() > FILE_LIMIT => return Err(io::Error::other("too long")),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    }
    let contents: IpamFile = serde_json::from_slice(&fs::read(path)?)?;
    match contents.version {
        VERSION => Ok(Some(contents)),
        version => Err(io::Error::other(format!("unsupported version {version}, expected {VERSION}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges() -> Vec<IpNet> {
        ["10.42.1.0/29", "fd00::/64"].map(|range| range.parse().unwrap()).to_vec()
    }

    fn texts(addresses: Vec<IpAddr>) -> Vec<String> {
        addresses.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn allocation_is_stable_and_resumes_after_restart() {
        let dir = tempfile::tempdir().unwrap();
        let mut ipam = Ipam::load(dir.path(), &ranges());
        assert_eq!(texts(ipam.allocate("a").unwrap()), ["10.42.1.2", "fd00::2"]);
        assert_eq!(texts(ipam.allocate("b").unwrap()), ["10.42.1.3", "fd00::3"]);
        assert_eq!(texts(ipam.allocate("a").unwrap()), ["10.42.1.2", "fd00::2"]);
        assert!(ipam.free("b") && !ipam.free("b"));
        ipam.save().unwrap();
        let mut ipam = Ipam::load(dir.path(), &ranges());
        assert_eq!(texts(ipam.allocate("c").unwrap()), ["10.42.1.4", "fd00::4"]);
    }

    #[test]
    fn new_pods_get_addresses_from_added_cidr() {
        let dir = tempfile::tempdir().unwrap();
        let mut ipam = Ipam::load(dir.path(), &ranges()[..1]);
        assert_eq!(texts(ipam.allocate("a").unwrap()), ["10.42.1.2"]);
        ipam.add_ranges(&ranges());
        assert_eq!(ipam.ranges(), ranges());
        assert_eq!(texts(ipam.allocate("a").unwrap()), ["10.42.1.2"]);
        assert_eq!(texts(ipam.allocate("b").unwrap()), ["10.42.1.3", "fd00::2"]);
    }

    #[test]
    fn error_names_exhausted_cidr() {
        let dir = tempfile::tempdir().unwrap();
        let mut ipam = Ipam::load(dir.path(), &ranges());
        for uid in ["a", "b", "c", "d", "e"] {
            ipam.allocate(uid).unwrap();
        }
        let error = ipam.allocate("f").unwrap_err();
        assert!(error.to_string().contains("10.42.1.0/29"), "{error}");
        ipam.free("c");
        assert_eq!(texts(ipam.allocate("f").unwrap())[0], "10.42.1.4");
    }

    #[test]
    fn file_format_is_stable() {
        let sample = r#"{"version":1,"next":["10.42.1.4","fd00::4"],"pods":{"a":["10.42.1.2","fd00::2"]}}"#;
        let contents: IpamFile = serde_json::from_str(sample).unwrap();
        assert_eq!(contents.pods["a"].len(), 2);
        assert_eq!(serde_json::to_string(&contents).unwrap(), sample);
    }

    #[test]
    fn tolerates_unreadable_file() {
        let dir = tempfile::tempdir().unwrap();
        for text in ["", "{", r#"{"version":9,"next":[],"pods":{}}"#] {
            fs::write(dir.path().join(FILE), text).unwrap();
            assert_eq!(texts(Ipam::load(dir.path(), &ranges()).allocate("a").unwrap())[0], "10.42.1.2", "{text}");
        }
    }
}
