//! The names under which the checks of a host are reported.

use container_types::HostPart;

/// The name of each part's check, in output order. The preflight checks use the same names.
pub const CHECK_NAMES: [(HostPart, &str); 6] = [
    (HostPart::Cgroups, "control groups"),
    (HostPart::Nftables, "packet filter"),
    (HostPart::Veth, "veth"),
    (HostPart::Tun, "tun"),
    (HostPart::Snapshotter, "overlay"),
    (HostPart::OciRuntime, "runc"),
];
