//! Finds the test pods' processes in `/proc`, and enters network namespaces. Neither needs the cluster's API.

use std::fs::{self, File};
use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};

use ipnet::Ipv4Net;
use nix::sched::{CloneFlags, setns};

use crate::agent::SUBCOMMAND;

/// A node's interface, in `mesh dev` and in containers.
const UPLINK: &str = "eth0";

/// The server process of a test pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Pod {
    pub(crate) app: String,
    pub(crate) node: String,
    /// The process's directory in `/proc`.
    process: PathBuf,
}

impl Pod {
    pub(crate) fn namespace(&self) -> PathBuf {
        self.process.join("ns/net")
    }

    /// Reads a file of the container. The path has no leading slash.
    pub(crate) fn read(&self, path: &str) -> io::Result<String> {
        fs::read_to_string(self.process.join("root").join(path))
    }

    /// Returns whether the process exists, and is neither stopped nor a zombie.
    pub(crate) fn is_running(&self) -> bool {
        let stat = fs::read_to_string(self.process.join("stat"));
        stat.is_ok_and(|stat| !stat.contains(") T ") && !stat.contains(") Z "))
    }
}

/// Returns the pods of one run.
pub(crate) fn scan(run: &str) -> Vec<Pod> {
    let pod = |process: PathBuf| {
        let line = fs::read_to_string(process.join("cmdline")).ok()?;
        match line.split_terminator('\0').collect::<Vec<_>>()[..] {
            [_, SUBCOMMAND, id, app, node] if id == run => Some(Pod { app: app.into(), node: node.into(), process }),
            _ => None,
        }
    };
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| pod(entry.path())).collect()
}

/// Runs `work` in a network namespace. A socket that it creates stays there.
pub(crate) fn in_namespace<T>(namespace: &Path, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let original = File::open("/proc/thread-self/ns/net")?;
    setns(File::open(namespace)?, CloneFlags::CLONE_NEWNET)?;

    let result = work();
    setns(original, CloneFlags::CLONE_NEWNET)?;
    result
}

/// Returns the current address and subnet of the node with this network namespace.
pub(crate) fn node_address(namespace: &Path) -> io::Result<Ipv4Net> {
    let interfaces = in_namespace(namespace, || Ok(nix::ifaddrs::getifaddrs()?))?;

    let address = interfaces.filter(|interface| interface.interface_name == UPLINK).find_map(|interface| {
        let address = interface.address?.as_sockaddr_in()?.ip();
        Ipv4Net::with_netmask(address, interface.netmask?.as_sockaddr_in()?.ip()).ok()
    });
    address.ok_or_else(|| io::Error::other(format!("the node has no IPv4 address on {UPLINK}")))
}

/// Returns whether a client's neighbour table has the Ethernet address of a node for `address`.
pub(crate) fn leads_to(client_namespace: &Path, address: Ipv4Addr, node_namespace: &Path) -> io::Result<bool> {
    let interfaces = in_namespace(node_namespace, || Ok(nix::ifaddrs::getifaddrs()?))?;
    let mut uplinks = interfaces.filter(|interface| interface.interface_name == UPLINK);
    let ethernet = uplinks.find_map(|interface| Some(interface.address?.as_link_addr()?.to_string()));
    let Some(ethernet) = ethernet else { return Ok(false) };

    let neighbours = in_namespace(client_namespace, || fs::read_to_string("/proc/thread-self/net/arp"))?;
    Ok(neighbours.lines().any(|line| line.starts_with(&format!("{address} ")) && line.contains(&ethernet)))
}
