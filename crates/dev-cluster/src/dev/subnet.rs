//! Allocates each sandbox a /24 of 10.89.0.0/16 and, for dual-stack, a /64 of fd00:10:89::/48. Each allocation is a
//! file, so sandboxes that start concurrently get different subnets.

use std::fs::{self, OpenOptions};
use std::io::{ErrorKind, Write};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

fn files(run: &Path) -> PathBuf {
    run.join(".subnets")
}

/// Allocates a free subnet to a sandbox.
pub(super) fn take(run: &Path, name: &str) -> Result<u8> {
    let dir = files(run);
    for subnet in 1..=u8::MAX {
        // This is repeated in each round, because removing the last other sandbox deletes the directory.
        fs::create_dir_all(&dir).with_context(|| dir.display().to_string())?;
        let path = dir.join(subnet.to_string());
        match OpenOptions::new().write(true).create_new(true).open(&path) {
            Ok(mut file) => {
                file.write_all(name.as_bytes())?;
                return Ok(subnet);
            }
            // Left by an earlier sandbox with this name whose `dev.json` is gone.
            Err(_) if fs::read_to_string(&path).is_ok_and(|holder| holder == name) => return Ok(subnet),
            // Either another sandbox holds it, or the last sandbox was just removed together with the directory.
            Err(error) if matches!(error.kind(), ErrorKind::AlreadyExists | ErrorKind::NotFound) => {}
            Err(error) => return Err(error).with_context(|| path.display().to_string()),
        }
    }
    bail!("all subnets are in use: run `mesh dev down --all` to free them")
}

/// Returns the name of the sandbox that holds a subnet.
pub(super) fn holder(run: &Path, subnet: u8) -> Option<String> {
    fs::read_to_string(files(run).join(subnet.to_string())).ok()
}

/// Releases a subnet.
pub(super) fn free(run: &Path, subnet: u8) -> Result<()> {
    match fs::remove_file(files(run).join(subnet.to_string())) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error.into()),
        _ => {}
    }

    // This succeeds only after the last subnet is released.
    let _ = fs::remove_dir(files(run));
    Ok(())
}

/// Returns the host's address in the subnet, which is the nodes' gateway.
pub(super) fn gateway(subnet: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 89, subnet, 1)
}

/// Returns the internet router's address in the subnet, in a sandbox with sites.
pub(super) fn router(subnet: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 89, subnet, 2)
}

/// Returns a node's address. Addresses start at .11.
pub(super) fn address(subnet: u8, node: u16) -> Ipv4Addr {
    let last = u8::try_from(10 + node).unwrap_or(u8::MAX);
    Ipv4Addr::new(10, 89, subnet, last)
}

/// Returns the address that `mesh chaos readdress` assigns. Spare addresses lie above those of the 200 nodes, so only
/// 44 nodes have one.
pub(super) fn spare_address(subnet: u8, node: u16) -> Option<Ipv4Addr> {
    let last = u8::try_from(210 + node).ok().filter(|last| *last < u8::MAX)?;
    Some(Ipv4Addr::new(10, 89, subnet, last))
}

/// Returns the IPv6 address that corresponds to a sandbox's IPv4 address.
pub(super) fn ipv6_of(address: Ipv4Addr) -> Ipv6Addr {
    let [.., subnet, last] = address.octets();
    Ipv6Addr::new(0xfd00, 0x10, 0x89, subnet.into(), 0, 0, 0, last.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn allocates_distinct_subnets_and_reuses_freed_ones() {
        let run = tempfile::tempdir().expect("a directory");
        let take = |name| take(run.path(), name).expect("a free subnet");
        assert_eq!([take("a"), take("b"), take("a")], [1, 2, 1]);
        free(run.path(), 1).expect("freed");
        free(run.path(), 1).expect("freeing twice succeeds");
        assert_eq!(take("c"), 1);
        assert_eq!(holder(run.path(), 1).as_deref(), Some("c"));
        assert_eq!((gateway(7), address(7, 1)), (Ipv4Addr::new(10, 89, 7, 1), Ipv4Addr::new(10, 89, 7, 11)));
        assert_eq!(ipv6_of(address(7, 1)).to_string(), "fd00:10:89:7::b");
    }
}
