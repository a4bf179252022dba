//! Remembers which of its addresses this node has seen on its own interfaces.
//!
//! A recorded address that is not on an interface is either an expired DHCP lease or the external address of a NAT,
//! given with `--advertise` at an earlier start. Only the former may be replaced.

use std::net::IpAddr;

use supervisor::Error;

use crate::data_dir::{DataDir, MEMBERSHIP};

/// A JSON list in the data directory, oldest first.
const FILE: &str = "local-addresses.json";

const ADDRESSES_MAX: usize = 16;

/// An unreadable file counts as empty, so the node keeps its recorded address.
pub(super) fn load(data_dir: &DataDir) -> Vec<IpAddr> {
    data_dir.read(FILE).ok().flatten().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Adds addresses that are on an interface now. Blocks while it writes, which it does only for a new address.
pub(super) fn add(data_dir: &DataDir, local: &[IpAddr]) -> Result<(), Error> {
    let mut all = load(data_dir);
    // After `mesh leave` the data directory must stay empty.
    if local.iter().all(|ip| all.contains(ip)) || !data_dir.path(MEMBERSHIP).exists() {
        return Ok(());
    }
    all.retain(|ip| !local.contains(ip));
    all.extend(local);
    Ok(data_dir.write(FILE, &serde_json::to_vec(&all[all.len().saturating_sub(ADDRESSES_MAX)..])?)?)
}
