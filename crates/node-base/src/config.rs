//! A node's settings, from the configuration file, the environment or flags. [`Config::check`] validates them before
//! any port is bound.

pub mod join;
pub mod machine;
pub mod member;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use cluster_settings::api_address::{Host, TLS_SANS_MAX};
use container_runtime::RegistrySources;
use ipnet::IpNet;
use membership_core::VoterPreference;
use membership_core::voters::Placement;
use serde::{Deserialize, Serialize};

use crate::config::machine::Machine;

/// Allowed prefix lengths of a node's IPv4 pod range: 2 to 32,766 pods.
const NODE_PREFIXES: std::ops::RangeInclusive<u8> = 17..=30;

/// Prefix length of a node's IPv6 pod range.
const NODE_PREFIX_IPV6: u8 = 64;

/// Allowed values of [`Config::voter_dead_seconds`].
const VOTER_DEAD_SECONDS: std::ops::RangeInclusive<u64> = 2..=86_400;

/// A node's settings. Cluster-wide settings (ranges, domain) apply only when the cluster is bootstrapped.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Node name. Defaults to the hostname.
    pub name: String,
    /// Directory for all of the node's persistent data.
    pub data_dir: PathBuf,
    /// Directory for the Raft log and snapshots, usually on a dedicated disk. Defaults to the data directory. If it
    /// changes, the files are moved at startup.
    #[serde(rename = "raftDir")]
    pub log_dir: Option<PathBuf>,
    /// Whether the node's disk mostly holds other data. By default, pods and images then stay until it is nearly full.
    pub shared_disk: bool,
    /// Whether a node that runs pods as the machine's systemd service applies the kubelet's kernel settings.
    pub tune_kernel: bool,
    /// Control endpoint, UDP.
    pub listen: SocketAddr,
    /// API endpoint, TCP.
    pub api_listen: SocketAddr,
    /// DNS names and IP addresses that this node adds to the API certificate of all voters.
    pub tls_sans: Vec<String>,
    /// Addresses at which other nodes reach this node, one per IP family. Defaults to the source address of the default
    /// route.
    pub advertise: Vec<IpAddr>,
    /// A token with which `mesh up` on a new machine waits for the machines at `join_addresses`, instead of creating a
    /// cluster by itself.
    pub join_token: join::SecretText,
    /// The `HOST[:PORT]` of some machines of the cluster, in the same order on every machine.
    pub join_addresses: Vec<String>,
    /// Whether this node may become a voter. If unset, the value in the member record stays, which is initially `auto`.
    pub voter: Option<VoterPreference>,
    /// Failure zone of this node (`topology.kubernetes.io/zone`). If empty, the value in the member record stays.
    pub zone: String,
    /// Set to `external` if an external cloud-controller-manager manages this node and Services of type LoadBalancer.
    pub cloud_provider: String,
    /// The cloud's ID of this machine, for `spec.providerID` of its Node.
    pub provider_id: String,
    /// Labels for this node's Node object.
    pub labels: BTreeMap<String, String>,
    /// Taints that this node's Node object is created with, as `KEY[=VALUE]:EFFECT`.
    pub taints: Vec<String>,
    /// Bootstrap only: CIDRs from which nodes' pod ranges are allocated, one per IP family. Defaults to a free one.
    pub pod_ranges: Vec<IpNet>,
    /// Bootstrap only: Service CIDRs, one per IP family. Defaults to a free one.
    pub service_ranges: Vec<IpNet>,
    /// Bootstrap only: prefix length of each node's IPv4 pod range.
    pub node_prefix: u8,
    /// Bootstrap only: the cluster's DNS domain.
    pub domain: String,
    /// Maximum number of voters: 1, 3 or 5.
    pub max_voters: usize,
    /// How voters are distributed over sites: `acrossSites` or `oneSite`. The leader's value applies.
    pub voter_placement: Placement,
    /// Relaying for members that others cannot dial.
    pub relay: Relay,
    /// Whether this node's line is billed by volume. It then has less idle traffic, and its failure is detected later.
    pub metered: bool,
    /// A voter that is unreachable for this many seconds is replaced by another member, if there is still a quorum. The
    /// leader's value applies.
    #[serde(rename = "voterFailureTimeout", with = "clock::duration::seconds")]
    pub voter_dead_seconds: u64,
    /// Whether this node runs pods, which requires root and containerd. Otherwise it only serves the API and has no
    /// Node object.
    pub pods: bool,
    /// Directory for state that does not survive a reboot: network namespaces, sandboxes and the data plane's socket.
    pub state_dir: PathBuf,
    /// Directory in which log collectors find container logs, under `pods` and `containers`.
    pub pod_logs: PathBuf,
    /// Overlay endpoint, UDP, for traffic between pods on different nodes.
    pub pods_listen: SocketAddr,
    /// Directory of static pod manifests.
    pub static_pods: PathBuf,
    /// Directory of manifests that this node applies to the cluster while it is a voter.
    pub manifests: PathBuf,
    /// Directory in which device plugins, such as those for GPUs, register with the kubelet.
    pub device_plugins: PathBuf,
    /// Kubelet API endpoint, TCP, which serves logs and resource usage.
    pub kubelet_listen: SocketAddr,
    /// Whether this node routes a Service's `externalIPs`. Anyone who can write a Service can use them to intercept
    /// traffic (CVE-2020-8554).
    pub allow_external_ips: bool,
    /// CNI plugins that run after Mesh has attached a pod.
    pub cni: kubelet_core::cni::CniSettings,
    /// Container runtime settings.
    pub containerd: Containerd,
    /// File through which `mesh chaos` injects faults. Set it only on test nodes.
    pub chaos_hooks: Option<PathBuf>,
    /// The address to advertise by default, if the node uses IPv6 for its own traffic. Not a user setting.
    #[serde(skip)]
    pub default_ipv6: Option<IpAddr>,
    /// A simulated machine, for running many nodes in one process. Not a user setting.
    #[serde(skip)]
    pub machine: Option<Machine>,
    /// The controllers that `mesh test` turns off. Not a user setting.
    #[serde(skip)]
    pub disabled_controllers: Vec<&'static str>,
    /// API server settings.
    pub api: apiserver::Config,
    /// Raft settings.
    pub consensus: consensus::Config,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: String::new(),
            data_dir: PathBuf::from("/var/lib/mesh"),
            log_dir: None,
            shared_disk: false,
            tune_kernel: true,
            listen: (Ipv4Addr::UNSPECIFIED, 7443).into(),
            api_listen: (Ipv4Addr::UNSPECIFIED, 6443).into(),
            tls_sans: Vec::new(),
            advertise: Vec::new(),
            join_token: join::SecretText::default(),
            join_addresses: Vec::new(),
            voter: None,
            zone: String::new(),
            cloud_provider: String::new(),
            provider_id: String::new(),
            labels: BTreeMap::new(),
            taints: Vec::new(),
            pod_ranges: Vec::new(),
            service_ranges: Vec::new(),
            node_prefix: 24,
            domain: "cluster.local".into(),
            max_voters: membership_core::voters::MAX_VOTERS,
            voter_placement: Placement::default(),
            relay: Relay::default(),
            metered: false,
            voter_dead_seconds: 30,
            pods: true,
            state_dir: PathBuf::from("/run/mesh"),
            pod_logs: PathBuf::from("/var/log"),
            pods_listen: (Ipv4Addr::UNSPECIFIED, 7444).into(),
            static_pods: PathBuf::from("/etc/mesh/pods"),
            manifests: PathBuf::from("/etc/mesh/manifests"),
            device_plugins: PathBuf::from("/var/lib/kubelet/device-plugins"),
            kubelet_listen: (Ipv4Addr::UNSPECIFIED, 10250).into(),
            allow_external_ips: false,
            cni: kubelet_core::cni::CniSettings::default(),
            containerd: Containerd::default(),
            chaos_hooks: None,
            default_ipv6: None,
            machine: None,
            disabled_controllers: Vec::new(),
            api: apiserver::Config::default(),
            consensus: consensus::Config::default(),
        }
    }
}

/// How this node relays for members that others cannot dial.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Relay {
    /// Whether this node relays, and listens on TCP for members whose network blocks UDP.
    pub enabled: bool,
    /// The most that it relays from one member, in Mbit/s. Control and pod traffic each have this limit.
    pub max_megabits_per_member: u32,
}

impl Default for Relay {
    fn default() -> Self {
        Self { enabled: true, max_megabits_per_member: 1000 }
    }
}

/// How to connect to containerd. Nodes that share one containerd need separate namespaces.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Containerd {
    /// Path of the containerd socket.
    pub socket: PathBuf,
    /// The containerd namespace. Containers in other namespaces are left alone.
    pub namespace: String,
    /// The snapshotter: `overlayfs`, or `native` if overlayfs does not work.
    pub snapshotter: String,
    /// Directories of `HOST/hosts.toml` files in containerd's format, which configure mirrors, CAs and plain HTTP.
    pub registries: Vec<PathBuf>,
    /// Files in the format of k3s's `registries.yaml`. The first that exists is used.
    pub registries_files: Vec<PathBuf>,
    /// containerd's configuration file, which defines the runtimes that RuntimeClasses refer to.
    pub config: PathBuf,
    /// Directory of image credential providers, with a CredentialProviderConfig in `config.yaml` and the executables in
    /// `bin/`.
    pub credential_providers: PathBuf,
}

impl Default for Containerd {
    fn default() -> Self {
        Self {
            socket: PathBuf::from("/run/containerd/containerd.sock"),
            namespace: "mesh".into(),
            snapshotter: "overlayfs".into(),
            registries: ["/etc/containerd/certs.d", "/etc/docker/certs.d"].map(PathBuf::from).to_vec(),
            registries_files: vec!["/etc/mesh/registries.yaml".into(), "/etc/rancher/k3s/registries.yaml".into()],
            config: PathBuf::from("/etc/containerd/config.toml"),
            credential_providers: PathBuf::from("/etc/mesh/credential-providers"),
        }
    }
}

impl Containerd {
    /// Returns the directories and files that configure the registries.
    pub fn registry_sources(&self) -> RegistrySources {
        RegistrySources { dirs: self.registries.clone(), files: self.registries_files.clone() }
    }
}

/// An invalid setting.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {value} is not usable: {remedy}")]
pub struct ConfigError {
    /// Name of the setting in the configuration file.
    pub field: &'static str,
    /// The given value.
    pub value: String,
    /// The suggested fix.
    pub remedy: &'static str,
}

impl Config {
    /// Returns the directory of the audit log.
    #[must_use]
    pub fn audit_dir(&self) -> PathBuf {
        self.api.audit_log.directory.clone().unwrap_or_else(|| self.data_dir.join("audit"))
    }

    /// Validates all settings.
    ///
    /// # Errors
    /// Returns the first invalid setting.
    pub fn check(&self) -> Result<(), ConfigError> {
        self.check_node()?;
        self.check_join()?;
        self.check_voting()?;
        self.check_cloud_provider()?;
        self.check_tls_sans()?;
        self.check_network()
    }

    fn check_node(&self) -> Result<(), ConfigError> {
        if self.relay.max_megabits_per_member == 0 {
            let remedy = "use at least 1, or set relay.enabled to false";
            return Err(ConfigError { field: "relay.maxMegabitsPerMember", value: "0".into(), remedy });
        }

        if !self.name.is_empty() && !api::names::dns1123_subdomain(&self.name).is_empty() {
            let remedy = "use lower case letters, digits, '-' and '.', as in host names";
            return Err(ConfigError { field: "name", value: format!("{:?}", self.name), remedy });
        }
        Ok(())
    }

    fn check_voting(&self) -> Result<(), ConfigError> {
        if ![1, 3, 5].contains(&self.max_voters) {
            let remedy =
                "use 1, 3 or 5: an even number of voters tolerates no more failures than the odd number below it";
            return Err(ConfigError { field: "maxVoters", value: self.max_voters.to_string(), remedy });
        }

        if !VOTER_DEAD_SECONDS.contains(&self.voter_dead_seconds) {
            let value = format!("{}s", self.voter_dead_seconds);
            let remedy = "use 2s to 24h: detecting a failure takes at least two seconds";
            return Err(ConfigError { field: "voterFailureTimeout", value, remedy });
        }

        if self.voter == Some(VoterPreference::Barred) {
            let remedy = "use auto, prefer or never: only a join token can bar a node from voting";
            return Err(ConfigError { field: "voter", value: "barred".into(), remedy });
        }
        Ok(())
    }

    fn check_cloud_provider(&self) -> Result<(), ConfigError> {
        if self.cloud_provider.is_empty() || self.cloud_provider == "external" {
            return Ok(());
        }

        let remedy = "use external, or leave it unset: there are no built-in cloud providers";
        Err(ConfigError { field: "cloudProvider", value: format!("{:?}", self.cloud_provider), remedy })
    }

    fn check_tls_sans(&self) -> Result<(), ConfigError> {
        if let Some(name) = self.tls_sans.iter().find(|name| name.parse::<Host>().is_err()) {
            let remedy = "give --tls-san a DNS name or an IP address, without a scheme, port or wildcard";
            return Err(ConfigError { field: "tlsSans", value: format!("{name:?}"), remedy });
        }

        if self.tls_sans.len() > TLS_SANS_MAX {
            let value = format!("a list of more than {TLS_SANS_MAX} names");
            let remedy = "omit the names and addresses of members, which the certificate always has";
            return Err(ConfigError { field: "tlsSans", value, remedy });
        }
        Ok(())
    }

    fn check_network(&self) -> Result<(), ConfigError> {
        if !NODE_PREFIXES.contains(&self.node_prefix) {
            let remedy = "give 17 to 30";
            return Err(ConfigError { field: "nodePrefix", value: self.node_prefix.to_string(), remedy });
        }

        if !self.pod_ranges.iter().all(|range| self.can_hold_node_range(range)) {
            let remedy =
                "specify one range per IP family, larger than a node's share of it (nodePrefix, or /64 for IPv6)";
            return Err(ConfigError { field: "podRanges", value: format!("{:?}", self.pod_ranges), remedy });
        }

        if self.listen.port() == 0 || self.api_listen.port() == 0 {
            let value = format!("{} and {}", self.listen, self.api_listen);
            let remedy = "specify fixed ports: other nodes and kubeconfigs store them";
            return Err(ConfigError { field: "listen", value, remedy });
        }
        Ok(())
    }

    fn can_hold_node_range(&self, range: &IpNet) -> bool {
        let node_prefix = if range.addr().is_ipv4() { self.node_prefix } else { NODE_PREFIX_IPV6 };
        range.prefix_len() <= node_prefix
    }

    /// Returns the advertised addresses of the control endpoint.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.advertised(self.listen)
    }

    /// Returns the advertised addresses of the API endpoint.
    pub fn api_addresses(&self) -> Vec<SocketAddr> {
        self.advertised(self.api_listen)
    }

    /// Returns the advertised addresses of the overlay endpoint.
    pub fn pod_addresses(&self) -> Vec<SocketAddr> {
        self.advertised(self.pods_listen)
    }

    /// Returns the addresses at which others reach an endpoint that listens on `listen`. The IP comes from the
    /// `advertise` setting, or else from `listen`, or else from the default route.
    fn advertised(&self, listen: SocketAddr) -> Vec<SocketAddr> {
        if !self.advertise.is_empty() {
            // An IPv4 socket does not accept IPv6 traffic. A socket on `[::]` accepts both families.
            let is_served = |ip: &IpAddr| listen.is_ipv6() || ip.is_ipv4();
            let mut ips = self.advertise.clone();
            if ips.iter().any(is_served) {
                ips.retain(is_served);
            }
            return ips.into_iter().map(|ip| SocketAddr::new(ip, listen.port())).collect();
        }

        let ip = if listen.ip().is_unspecified() {
            self.default_ipv6.or_else(|| default_route_address(true)).unwrap_or(Ipv4Addr::LOCALHOST.into())
        } else {
            listen.ip()
        };
        vec![SocketAddr::new(ip, listen.port())]
    }

    /// Returns the addresses for the Node object: `ips` plus the `advertise` setting. If `advertise` is empty, adds
    /// the default route's address for each pod IP family that is still missing.
    pub fn node_addresses(&self, mut ips: Vec<IpAddr>, pod_ranges: &[IpNet]) -> Vec<IpAddr> {
        let advertised: Vec<IpAddr> = self.advertise.iter().filter(|ip| !ips.contains(ip)).copied().collect();
        ips.extend(advertised);

        for is_ipv4 in pod_ranges.iter().map(|range| range.addr().is_ipv4()) {
            if self.advertise.is_empty() && ips.iter().all(|ip| ip.is_ipv4() != is_ipv4) {
                ips.extend(default_route_address(is_ipv4));
            }
        }
        ips
    }

    /// Validates the settings that matter at bootstrap: pods reach the API through an address in the family of the
    /// first Service range.
    ///
    /// # Errors
    /// Fails if the API has no address of that family.
    pub fn check_bootstrap(&self) -> Result<(), ConfigError> {
        let first_is_ipv4 = self.service_ranges.first().map(|range| range.addr().is_ipv4());
        if self.api_addresses().iter().any(|address| first_is_ipv4.is_none_or(|is_ipv4| address.is_ipv4() == is_ipv4)) {
            return Ok(());
        }

        let remedy = "list first a range of the IP family that the API listens on, or give the API an address of this \
         family with advertise and apiListen";
        Err(ConfigError { field: "serviceRanges", value: format!("{:?}", self.service_ranges), remedy })
    }
}

/// Returns the source address of the default route of one IP family, if there is such a route. Sends nothing, because
/// connecting a UDP socket only looks up the route. 192.0.2.1 and 2001:db8::1 are documentation addresses (RFC 5737,
/// RFC 3849).
pub fn default_route_address(is_ipv4: bool) -> Option<IpAddr> {
    let (unspecified, outside): (IpAddr, IpAddr) = if is_ipv4 {
        (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into())
    } else {
        (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into())
    };

    let socket = std::net::UdpSocket::bind((unspecified, 0)).ok()?;
    // Any port would do. Port 9 is the discard service.
    socket.connect((outside, 9)).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(change: impl FnOnce(&mut Config), field: Option<&str>) {
        let mut config = Config::default();
        change(&mut config);
        assert_eq!(config.check().err().map(|error| error.field), field);
    }

    #[test]
    fn names_invalid_setting() {
        check(|_| {}, None);
        check(|config| config.name = "Node_1".into(), Some("name"));
        check(|config| config.max_voters = 4, Some("maxVoters"));
        check(|config| config.voter_dead_seconds = 0, Some("voterFailureTimeout"));
        check(|config| config.voter = Some(VoterPreference::Barred), Some("voter"));
        check(|config| config.cloud_provider = "aws".into(), Some("cloudProvider"));
        check(|config| config.tls_sans = vec!["a.test:6443".into()], Some("tlsSans"));
        check(|config| config.tls_sans = vec!["a.test".into(); TLS_SANS_MAX + 1], Some("tlsSans"));
        check(|config| config.node_prefix = 8, Some("nodePrefix"));
        check(|config| config.pod_ranges = vec!["10.0.0.0/25".parse().unwrap()], Some("podRanges"));
        check(|config| config.listen.set_port(0), Some("listen"));
    }

    #[test]
    fn advertised_addresses_carry_the_listening_port() {
        let advertise = vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        let config = Config { advertise, listen: "[::]:7443".parse().unwrap(), ..Config::default() };
        assert_eq!(config.addresses(), ["10.0.0.1:7443".parse().unwrap(), "[fd00::1]:7443".parse().unwrap()]);
        assert_eq!(config.api_addresses(), ["10.0.0.1:6443".parse().unwrap()], "the API listens on IPv4 only");
        let known = vec!["10.0.0.1".parse().unwrap()];
        let pods = ["10.42.0.0/16".parse().unwrap(), "fd00:42::/48".parse().unwrap()];
        assert_eq!(config.node_addresses(known.clone(), &pods[..1]), config.advertise);
        assert_eq!(Config::default().node_addresses(known.clone(), &pods[..1]), known);
        let only = Config { advertise: config.advertise[..1].to_vec(), ..Config::default() };
        assert_eq!(only.node_addresses(known.clone(), &pods), known, "no address is added if advertise is set");
    }

    #[test]
    fn api_must_listen_on_primary_service_family() {
        let of = |ranges: [&str; 2], api_listen: &str| Config {
            service_ranges: ranges.map(|range| range.parse().unwrap()).to_vec(),
            advertise: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
            api_listen: api_listen.parse().unwrap(),
            ..Config::default()
        };
        let ipv4 = "10.43.0.0/16";
        let ipv6 = "fd00:43::/112";
        assert!(of([ipv4, ipv6], "0.0.0.0:6443").check_bootstrap().is_ok());
        assert!(of([ipv6, ipv4], "[::]:6443").check_bootstrap().is_ok());
        assert_eq!(of([ipv6, ipv4], "0.0.0.0:6443").check_bootstrap().unwrap_err().field, "serviceRanges");
    }
}
