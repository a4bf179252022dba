//! Remembers which of its addresses this node has seen on its own interfaces.
//!
//! A recorded address that is not on an interface is either an expired DHCP lease or the external address of a NAT,
//! given with `--advertise` at an earlier start. Only the former may be replaced.

use std::net::IpAddr;

use node_base::data_dir::{DataDir, MEMBERSHIP};
use supervisor::Error;

/// A JSON list in the data directory, oldest first.
const FILE: &str = "local-addresses.json";

const ADDRESSES_MAX: usize = 16;

/// Returns the addresses that this node has had on its interfaces, oldest first. An unreadable file counts as empty, so
/// the node keeps its recorded address.
pub(super) fn load(data_dir: &DataDir) -> Vec<IpAddr> {
    let Ok(Some(bytes)) = data_dir.read(FILE) else { return Vec::new() };
    serde_json::from_slice(&bytes).unwrap_or_default()
}

/// Adds addresses that are on an interface now. Blocks while it writes, which it does only for a new address.
pub(super) fn add(data_dir: &DataDir, local: &[IpAddr]) -> Result<(), Error> {
    let mut history = load(data_dir);

    // After `mesh leave` the data directory must stay empty.
    if local.iter().all(|ip| history.contains(ip)) || !data_dir.path(MEMBERSHIP).exists() {
        return Ok(());
    }

    history.retain(|ip| !local.contains(ip));
    history.extend(local);

    let newest = &history[history.len().saturating_sub(ADDRESSES_MAX)..];
    Ok(data_dir.write(FILE, &serde_json::to_vec(newest)?)?)
}
