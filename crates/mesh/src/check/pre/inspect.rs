//! Inspects the machine for the preflight checks. The only side effects are briefly binding the node's ports, and
//! writing and removing a temporary file near the data directory.

use std::fs;
use std::net::{IpAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixStream;
use std::time::{SystemTime, UNIX_EPOCH};

use actors::Config;
use container_runtime::HostReport;

use super::Host;
use crate::check::machine;
use crate::check::program::output_of;
use crate::check::sync;

impl Host {
    /// Inspects this machine.
    pub(super) fn inspect(config: &Config, trial: anyhow::Result<HostReport>) -> Self {
        let number = |path| fs::read_to_string(path).ok().and_then(|text| text.trim().parse().ok());
        let process_status = fs::read_to_string("/proc/self/status").unwrap_or_default();
        let ranges = actors::boot::ranges::for_new_cluster(config);
        let usable = ranges.as_ref().cloned().unwrap_or_default();

        Self {
            runs_pods: config.pods,
            root: nix::unistd::geteuid().is_root(),
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned(),
            trial,
            overlay: fs::read_to_string("/proc/filesystems").is_ok_and(|text| text.contains("\toverlay\n"))
                || output_of("modinfo", &["overlay"]).is_ok(),
            sys_resource: has_sys_resource(&process_status),
            inotify: number("/proc/sys/fs/inotify/max_user_instances").unwrap_or(0),
            forward_drops: output_of("nft", &["list", "chain", "ip", "filter", "FORWARD"])
                .is_ok_and(|text| text.contains("policy drop")),
            firewall: crate::check::firewall::detect(config, &usable.pods, &usable.services),
            ranges,
            device: device(&fs::read_to_string("/proc/net/route").unwrap_or_default())
                .or_else(|| device_with(config.default_ipv6?)),
            programs: ["runc", "containerd"].map(|name| (name, first_line(name))).to_vec(),
            containerd: UnixStream::connect(&config.containerd.socket)
                .map(drop)
                .map_err(|error| format!("{}: {error}", config.containerd.socket.display())),
            ports: ports(config),
            clock_synced: clock_synced(),
            program_age: program_age().unwrap_or(0),
            syncs: sync::measure(machine::nearest(&config.data_dir)),
            machine: crate::check::machine::read(&config.data_dir),
        }
    }

    /// Returns the version line of a binary, if it is installed.
    pub(super) fn program(&self, name: &str) -> Option<&str> {
        self.programs.iter().find(|(program, _)| *program == name)?.1.as_deref()
    }
}

fn first_line(program: &str) -> Option<String> {
    output_of(program, &["--version"]).ok()?.lines().next().map(str::to_owned)
}

/// `CAP_SYS_RESOURCE` is bit 24 of the effective capabilities. See capabilities(7).
fn has_sys_resource(status: &str) -> bool {
    let line = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap_or_default();
    u64::from_str_radix(line.trim(), 16).is_ok_and(|set| set >> 24 & 1 == 1)
}

/// Returns the interface and MTU of the default route, whose destination in `/proc/net/route` is all zeros.
fn device(routes: &str) -> Option<(String, u32)> {
    let route = routes.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace();
        Some((fields.next()?, fields.next()?)).filter(|(_, destination)| *destination == "00000000")
    });
    with_mtu(route?.0)
}

/// Returns the interface that has this address, and its MTU.
fn device_with(address: IpAddr) -> Option<(String, u32)> {
    let lans = net_pod::host_networks::lans().ok()?;
    with_mtu(&lans.iter().find(|lan| lan.network == address.into())?.interface)
}

fn with_mtu(name: &str) -> Option<(String, u32)> {
    let mtu = fs::read_to_string(format!("/sys/class/net/{name}/mtu")).ok()?;
    Some((name.to_owned(), mtu.trim().parse().ok()?))
}

/// Tries to bind each port and returns the error, if any.
fn ports(config: &Config) -> Vec<(String, Option<String>)> {
    let describe = |error: std::io::Error| error.to_string();
    let udp = |address| UdpSocket::bind(address).err().map(describe);
    let mut ports = vec![
        (format!("TCP {}", config.api_listen.port()), TcpListener::bind(config.api_listen).err().map(describe)),
        (format!("UDP {}", config.listen.port()), udp(config.listen)),
    ];
    if config.pods {
        ports.push((format!("UDP {}", config.pods_listen.port()), udp(config.pods_listen)));
    }
    ports
}

/// Returns whether the clock is synchronized. `timedatectl` reports the kernel's flag, which other time services also
/// set.
fn clock_synced() -> Option<bool> {
    let systemd = output_of("timedatectl", &["show", "--property=NTPSynchronized", "--value"]).ok();
    let chrony = || output_of("chronyc", &["-n", "tracking"]).ok();
    match systemd.as_deref().map(str::trim) {
        Some("yes") => Some(true),
        Some("no") => Some(false),
        _ => chrony().map(|text| text.lines().any(|line| line.starts_with("Leap status") && line.ends_with("Normal"))),
    }
}

/// Returns the binary's age from its modification time, which packages set to the release date.
fn program_age() -> Option<i64> {
    let seconds = |time: SystemTime| time.duration_since(UNIX_EPOCH).ok()?.as_secs().try_into().ok();
    let built: i64 = seconds(fs::metadata(std::env::current_exe().ok()?).ok()?.modified().ok()?)?;
    Some(seconds(clock::system())? - built)
}

/// Parses the first major and minor version in a text, such as `1.6` from `containerd github.com/... 1.6.20~ds1`.
pub(super) fn version(text: &str) -> Option<(u64, u64)> {
    text.split([' ', 'v']).find_map(|word| {
        let mut numbers = word.split('.').map_while(|part| {
            let digits: String = part.chars().take_while(char::is_ascii_digit).collect();
            digits.parse().ok()
        });
        Some((numbers.next()?, numbers.next()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_version_output() {
        for (text, expect) in [
            ("containerd github.com/containerd/containerd 1.6.20~ds1 1.6.20~ds1-1+deb12u3", Some((1, 6))),
            ("containerd containerd.io v2.0.1 88aa2f", Some((2, 0))),
            ("6.18.5-generic", Some((6, 18))),
            ("nftables", None),
            ("", None),
        ] {
            assert_eq!(version(text), expect, "{text}");
        }
    }

    #[test]
    fn parses_capabilities_and_routes() {
        assert!(has_sys_resource("CapEff:\t000001ffffffffff\n") && !has_sys_resource("CapEff:\t000001fffeffffff\n"));
        assert!(!has_sys_resource(""));
        let routes = "Iface\tDestination\tGateway\nother\t000011AC\t0\nlo\t00000000\t010200C0\n";
        assert_eq!(device(routes).map(|(name, mtu)| (name, mtu > 0)), Some(("lo".into(), true)));
        assert_eq!(device("Iface\tDestination\nlo\t000011AC\t0\n"), None);
    }
}
