//! Gives a range back to the machine while its LAN uses the same addresses (ADR 139). Calls use the calling thread's
//! network namespace.

use std::io;

use ipnet::IpNet;

use crate::host_networks::{is_pod_link, link_names};
use crate::netlink::{Netlink, Route, Target, ignore_not_found};
use crate::pod::HOST_LINK_PREFIX;
use crate::services::skeleton::TABLE;
use crate::services::{Nft, NftError};

/// The only chain of the Services table while the pod network is suspended.
pub(crate) const CHAIN: &str = "suspended";

/// The number of rules in that chain.
const RULES: usize = 2;

/// Replaces the Services table with one that forwards nothing for pods. Otherwise their packets for other pods would
/// reach the LAN's machines, unencrypted.
///
/// # Errors
/// The kernel is unchanged after an [`NftError`].
pub async fn isolate_pods() -> Result<(), NftError> {
    let nft = Nft::default();
    let listing = nft.list_chain(&format!("{TABLE} {CHAIN}")).await?.unwrap_or_default();
    if listing.matches(" drop # handle ").count() == RULES {
        return Ok(());
    }

    let rules = format!(
        r#"table {TABLE} {{}}
        delete table {TABLE}
        table {TABLE} {{
            chain {CHAIN} {{
                type filter hook forward priority 0; policy accept;
                iifname "{HOST_LINK_PREFIX}*" iifname != "podman*" drop
                oifname "{HOST_LINK_PREFIX}*" oifname != "podman*" drop
            }}
        }}
        "#
    );
    nft.run(&rules).await.map(drop)
}

/// Deletes Mesh's routes within `ranges`, except those that disappear with the overlay device.
///
/// # Errors
/// Fails on a netlink error.
pub fn withdraw_routes(ranges: &[IpNet]) -> io::Result<()> {
    crate::cleanup::remove_rejecting_routes(ranges)?;

    let mut netlink = Netlink::open()?;
    pod_routes(&mut netlink, ranges)?.iter().try_for_each(|route| netlink.delete_route(route))
}

/// Undoes [`withdraw_routes`] for this node's own pod ranges. The overlay restores the routes to other nodes.
///
/// # Errors
/// Fails on a netlink error.
pub fn restore_routes(own_ranges: &[IpNet]) -> io::Result<()> {
    let mut netlink = Netlink::open()?;
    let mut routes = pod_routes(&mut netlink, own_ranges)?;
    routes.extend(own_ranges.iter().copied().map(Route::new));

    // A pod may have been detached since it was listed.
    routes.iter().try_for_each(|route| ignore_not_found(netlink.add_route(route)))
}

/// Derives the routes to local pods from their permanent neighbour entries, which are never withdrawn.
fn pod_routes(netlink: &mut Netlink, ranges: &[IpNet]) -> io::Result<Vec<Route>> {
    let names = link_names()?;

    let mut pods = netlink.neighbours()?;
    pods.retain(|pod| pod.is_permanent && names.get(&pod.link).is_some_and(|name| is_pod_link(name)));
    pods.retain(|pod| ranges.iter().any(|range| range.contains(&pod.address)));

    Ok(pods.iter().map(|pod| Route { target: Target::Link(pod.link), ..Route::new(pod.address.into()) }).collect())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::host_networks;
    use crate::testing::lab::Machine;

    fn ip(arguments: &str) -> String {
        let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    #[test]
    fn isolation_is_rewritten_only_if_it_is_damaged_as_root() {
        let machine = Machine::new();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let isolate = || {
            machine.run(|| runtime.block_on(isolate_pods()).unwrap());
            machine.shell("nft --handle list ruleset")
        };

        // A new table would have another handle.
        assert_eq!(isolate(), isolate());

        machine.shell("nft flush table inet mesh");
        assert_eq!(isolate().matches("drop").count(), RULES);
    }

    #[test]
    fn lan_keeps_its_route_and_pods_regain_theirs() {
        for (lan, pod) in [("10.42.0.57/24", "10.42.0.2"), ("fd00:42::57/64", "fd00:42::2")] {
            Machine::new().run(|| {
                ip("link add eth0 up type veth peer name pod0a");
                ip("link set pod0a up");
                ip(&format!("neighbour add {pod} lladdr 02:00:00:00:00:01 dev pod0a"));
                ip(&format!("address add {lan} dev eth0"));
                let ranges = [lan.parse::<IpNet>().unwrap().trunc()];

                for _ in 0..2 {
                    restore_routes(&ranges).unwrap();
                    assert!(ip(&format!("route get {pod}")).contains("dev pod0a"));

                    let networks = host_networks::all().unwrap();
                    assert_eq!(networks[0].to_string(), format!("subnet {} on eth0", ranges[0]));
                    assert!(networks.iter().all(|network| network.interface == "eth0"), "{networks:?}");

                    withdraw_routes(&ranges).unwrap();
                    // Deleting a route that is already gone must not hit the LAN's.
                    Netlink::open().unwrap().delete_route(&Route::new(ranges[0])).unwrap();
                    assert!(ip(&format!("route get {pod}")).contains("dev eth0"));
                }
            });
        }
    }
}
