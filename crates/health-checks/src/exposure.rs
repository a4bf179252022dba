//! Lists what the cluster serves on public addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Finding, ok};

/// A public address and what responds there.
#[derive(Debug, Serialize, Deserialize)]
pub struct PublicAddress {
    /// The public IP address.
    pub address: IpAddr,
    /// The node that has the address, or `None` for a load balancer's own address.
    pub node: Option<String>,
    /// The ports, by what serves them.
    pub ports: BTreeMap<String, BTreeSet<String>>,
}

impl PublicAddress {
    /// Records that `owner` serves a port on the address.
    pub fn add(&mut self, owner: &str, port: String) {
        self.ports.entry(owner.to_owned()).or_default().insert(port);
    }
}

/// Returns the `exposure` line of one address.
pub fn finding(public: &PublicAddress) -> Option<Finding> {
    let describe = |(owner, ports): (&String, &BTreeSet<String>)| {
        format!("{owner} on {}", ports.iter().map(String::as_str).collect::<Vec<_>>().join(", "))
    };
    let served: Vec<String> = public.ports.iter().map(describe).collect();

    let holder = public.node.as_deref().unwrap_or("load balancer");
    let result = ok(format!("{} ({holder}): {}", public.address, served.join("; ")))?;
    Some(Finding { name: "exposure", result })
}
