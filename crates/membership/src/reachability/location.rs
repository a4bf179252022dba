//! Notices that this machine is on another network than when it last recorded its site.
//!
//! A false alarm, such as a new router, is harmless: the member finds its old neighbours and keeps their site.

use std::net::{IpAddr, SocketAddr};

use net_pod::host_networks::{self, Gateway};
use node_base::data_dir::{DataDir, DataDirError};
use node_base::handles::LocalNode;
use node_base::handles::feed::Feed;
use serde::{Deserialize, Serialize};

use crate::addresses;

/// File in the data directory with the [`Location`]. A laptop usually moves while it is off.
const FILE: &str = "location.json";

/// What identifies the machine's network. The public address does not, because providers change it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(super) struct Location {
    gateways: Vec<Gateway>,
    addresses: Vec<IpAddr>,
}

impl Location {
    pub(super) fn current(node: &LocalNode, feed: &Feed) -> Self {
        let addresses = addresses::current(node, feed).unwrap_or_default();
        Self {
            gateways: host_networks::gateways().unwrap_or_default(),
            addresses: addresses.control.iter().map(SocketAddr::ip).collect(),
        }
    }

    /// Returns whether this is another network than the saved one.
    pub(super) fn is_new(&self, data_dir: &DataDir) -> bool {
        Self::load(data_dir).is_some_and(|saved| self.differs_from(&saved))
    }

    /// Saves the location, unless the saved one describes the same network as well.
    pub(super) fn save(&self, data_dir: &DataDir) -> Result<(), DataDirError> {
        if let Some(saved) = Self::load(data_dir)
            && saved.addresses == self.addresses
            && self.gateways.iter().all(|gateway| saved.gateways.contains(gateway))
        {
            return Ok(());
        }

        data_dir.write(FILE, &serde_json::to_vec(self).unwrap_or_default())
    }

    pub(super) fn load(data_dir: &DataDir) -> Option<Self> {
        serde_json::from_slice(&data_dir.read(FILE).ok()??).ok()
    }

    fn differs_from(&self, saved: &Self) -> bool {
        // A mobile link has no Ethernet addresses, and the kernel forgets a gateway that is not used.
        if self.gateways.is_empty() || saved.gateways.is_empty() {
            return self.addresses != saved.addresses;
        }

        !self.gateways.iter().any(|gateway| saved.gateways.contains(gateway))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn router_identifies_the_network() {
        let stored = r#"{"gateways":[{"address":"192.168.1.1","mac":[1,1,1,1,1,1]}],"addresses":["192.168.1.2"]}"#;
        let saved: Location = serde_json::from_str(stored).unwrap();
        let cases = [
            ("a new lease", vec![1], 9, false),
            ("a second uplink", vec![2, 1], 2, false),
            ("the same address elsewhere", vec![2], 2, true),
            ("an expired neighbour entry", vec![], 2, false),
            ("a mobile link", vec![], 9, true),
        ];

        for (case, routers, host, expected) in cases {
            let gateway = |router| Gateway { address: [192, 168, 1, 1].into(), mac: [router; 6] };
            let current = Location {
                gateways: routers.into_iter().map(gateway).collect(),
                addresses: vec![[192, 168, 1, host].into()],
            };
            assert_eq!(current.differs_from(&saved), expected, "{case}");
        }
    }
}
