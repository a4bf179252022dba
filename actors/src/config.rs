//! Settings of one node: what an operator may put into the configuration file, the environment or flags.
//! All is checked by [`Config::check`] before anything binds.

pub mod machine;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use membership::VoterPreference;
use serde::{Deserialize, Serialize};

use crate::config::machine::Machine;

/// Smallest and largest prefix of one node's IPv4 pod range: 2 to 32,766 pods.
const NODE_PREFIXES: std::ops::RangeInclusive<u8> = 17..=30;

/// Usable [`Config::voter_dead_seconds`]: shorter is noise, longer is never.
const VOTER_DEAD_SECONDS: std::ops::RangeInclusive<u64> = 2..=86_400;

/// Settings of one node. The cluster's own (ranges, domain) count only where it is founded.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Config {
    /// Name of the node; empty takes the host's name.
    pub name: String,
    /// Everything the node keeps.
    pub data_dir: PathBuf,
    /// Folder for the log and its snapshots, on a disk of its own; unset, they lie in the data directory. They move with
    /// the setting when the node starts.
    #[serde(rename = "raftDir")]
    pub log_dir: Option<PathBuf>,
    /// Control endpoint, UDP.
    pub listen: SocketAddr,
    /// API endpoint, TCP.
    pub api_listen: SocketAddr,
    /// Addresses others reach this node at, one a family; empty takes that of the default route.
    pub advertise: Vec<IpAddr>,
    /// Whether this node may vote; unset, it stays as the cluster has it, which is `auto` at first.
    pub voter: Option<VoterPreference>,
    /// Failure zone of this node (`topology.kubernetes.io/zone`); empty, it stays as the cluster has it.
    pub zone: String,
    /// `external`: a cloud-controller-manager of the operator's own looks after this node, and after Services of type LoadBalancer.
    pub cloud_provider: String,
    /// What the cloud calls this machine, for `spec.providerID` of its Node object.
    pub provider_id: String,
    /// Labels for its Node object.
    pub labels: BTreeMap<String, String>,
    /// Founding only: ranges that nodes' pod ranges are cut from, one a family.
    pub pod_ranges: Vec<IpNet>,
    /// Founding only: ranges of Services' addresses, one a family.
    pub service_ranges: Vec<IpNet>,
    /// Founding only: prefix length of one node's IPv4 pod range.
    pub node_prefix: u8,
    /// Founding only: suffix of Services' DNS names.
    pub domain: String,
    /// Largest quorum: 1, 3 or 5.
    pub max_voters: usize,
    /// A voter silent for so many seconds is replaced by another member, while quorum holds. The leader's setting counts.
    #[serde(rename = "voterFailureTimeout", with = "clock::duration::seconds")]
    pub voter_dead_seconds: u64,
    /// Whether this node runs pods, which needs root and containerd. Without, it serves the API and has no Node object.
    pub pods: bool,
    /// What a reboot ends: network namespaces, sandboxes, the data plane's socket.
    pub state_dir: PathBuf,
    /// Where others look for containers' logs: they are in its folders `pods` and `containers`.
    pub pod_logs: PathBuf,
    /// Pods' endpoint, UDP: packets between pods on different nodes.
    pub pods_listen: SocketAddr,
    /// Files in it are pods that this node runs by itself.
    pub static_pods: PathBuf,
    /// Where plugins look for a kubelet to offer devices to, such as GPUs.
    pub device_plugins: PathBuf,
    /// The kubelet's own endpoint, TCP: tools ask it for logs and what pods use.
    pub kubelet_listen: SocketAddr,
    /// Whether addresses that Services claim by `externalIPs` lead to them here: whoever may write a Service can take anybody's
    /// traffic by them (CVE-2020-8554).
    pub allow_external_ips: bool,
    /// Who runs the containers.
    pub containerd: Containerd,
    /// A file in which `mesh chaos` asks this node to break itself; only nodes that are there to be broken have one.
    pub chaos_hooks: Option<PathBuf>,
    /// What runs its containers in place of this machine: no setting, but for many nodes in one process.
    #[serde(skip)]
    pub machine: Option<Machine>,
    /// The API server's own settings.
    pub api: apiserver::Config,
    /// The agreement's own settings.
    pub consensus: consensus::Config,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: String::new(),
            data_dir: PathBuf::from("/var/lib/mesh"),
            log_dir: None,
            listen: (Ipv4Addr::UNSPECIFIED, 7443).into(),
            api_listen: (Ipv4Addr::UNSPECIFIED, 6443).into(),
            advertise: Vec::new(),
            voter: None,
            zone: String::new(),
            cloud_provider: String::new(),
            provider_id: String::new(),
            labels: BTreeMap::new(),
            pod_ranges: vec![IpNet::new_assert(Ipv4Addr::new(10, 42, 0, 0).into(), 16)],
            service_ranges: vec![IpNet::new_assert(Ipv4Addr::new(10, 43, 0, 0).into(), 16)],
            node_prefix: 24,
            domain: "cluster.local".into(),
            max_voters: membership::voters::MAX_VOTERS,
            voter_dead_seconds: 30,
            pods: true,
            state_dir: PathBuf::from("/run/mesh"),
            pod_logs: PathBuf::from("/var/log"),
            pods_listen: (Ipv4Addr::UNSPECIFIED, 7444).into(),
            static_pods: PathBuf::from("/etc/mesh/pods"),
            device_plugins: PathBuf::from("/var/lib/kubelet/device-plugins"),
            kubelet_listen: (Ipv4Addr::UNSPECIFIED, 10250).into(),
            allow_external_ips: false,
            containerd: Containerd::default(),
            chaos_hooks: None,
            machine: None,
            api: apiserver::Config::default(),
            consensus: consensus::Config::default(),
        }
    }
}

/// How containerd is reached. Nodes that share one need a namespace each.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub struct Containerd {
    /// Its socket.
    pub socket: PathBuf,
    /// Our namespace in it: what others run there is not ours.
    pub namespace: String,
    /// Who keeps root filesystems: `overlayfs`, or `native` where that does not work.
    pub snapshotter: String,
    /// Folders of `HOST/hosts.toml`: mirrors, authorities and plain HTTP, as containerd's users know them.
    pub registries: Vec<PathBuf>,
    /// Its own configuration: RuntimeClasses name the runtimes in it.
    pub config: PathBuf,
    /// A folder of programs that know credentials: `config.yaml`, a CredentialProviderConfig, and `bin/`.
    pub credential_providers: PathBuf,
}

impl Default for Containerd {
    fn default() -> Self {
        Self {
            socket: PathBuf::from("/run/containerd/containerd.sock"),
            namespace: "mesh".into(),
            snapshotter: "overlayfs".into(),
            registries: ["/etc/containerd/certs.d", "/etc/docker/certs.d"].map(PathBuf::from).to_vec(),
            config: PathBuf::from("/etc/containerd/config.toml"),
            credential_providers: PathBuf::from("/etc/mesh/credential-providers"),
        }
    }
}

/// A setting that cannot work.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {value} is not usable: {remedy}")]
pub struct ConfigError {
    /// Name of the setting in the configuration file.
    pub field: &'static str,
    /// What was given.
    pub value: String,
    /// What to give instead.
    pub remedy: &'static str,
}

impl Config {
    /// Checks every setting.
    ///
    /// # Errors
    /// The first that cannot work.
    pub fn check(&self) -> Result<(), ConfigError> {
        let errors: [(bool, &'static str, String, &'static str); 9] = [
            (
                !self.name.is_empty() && !api::names::dns1123_subdomain(&self.name).is_empty(),
                "name",
                format!("{:?}", self.name),
                "use lower case letters, digits, '-' and '.', as in host names",
            ),
            (
                ![1, 3, 5].contains(&self.max_voters),
                "maxVoters",
                self.max_voters.to_string(),
                "give 1, 3 or 5: an even quorum survives no more than the odd one below it",
            ),
            (
                !VOTER_DEAD_SECONDS.contains(&self.voter_dead_seconds),
                "voterFailureTimeout",
                format!("{}s", self.voter_dead_seconds),
                "give 2 to 86400: gossip needs about two seconds to notice a death",
            ),
            (
                self.voter == Some(VoterPreference::Barred),
                "voter",
                "barred".into(),
                "give auto, prefer or never: only a join token takes the right to vote away",
            ),
            (
                !["", "external"].contains(&self.cloud_provider.as_str()),
                "cloudProvider",
                format!("{:?}", self.cloud_provider),
                "give external, or nothing: clouds are known to their own controllers",
            ),
            (!NODE_PREFIXES.contains(&self.node_prefix), "nodePrefix", self.node_prefix.to_string(), "give 17 to 30"),
            (
                self.pod_ranges.is_empty() || self.pod_ranges.iter().any(|range| !self.fits(range)),
                "podRanges",
                format!("{:?}", self.pod_ranges),
                "give one range a family, larger than a node's part of it (nodePrefix, /64 for IPv6)",
            ),
            (self.service_ranges.is_empty(), "serviceRanges", "[]".into(), "give one range a family"),
            (
                self.listen.port() == 0 || self.api_listen.port() == 0,
                "listen",
                format!("{} and {}", self.listen, self.api_listen),
                "name the ports: other nodes and kubeconfigs keep them",
            ),
        ];
        match errors.into_iter().find(|(wrong, ..)| *wrong) {
            Some((_, field, value, remedy)) => Err(ConfigError { field, value, remedy }),
            None => Ok(()),
        }
    }

    fn fits(&self, range: &IpNet) -> bool {
        range.prefix_len() <= if range.addr().is_ipv4() { self.node_prefix } else { 64 }
    }

    /// Where others reach this node's control endpoint.
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.reachable(self.listen)
    }

    /// Where others reach this node's API endpoint.
    pub fn api_addresses(&self) -> Vec<SocketAddr> {
        self.reachable(self.api_listen)
    }

    /// Where others reach this node's pods' endpoint.
    pub fn pod_addresses(&self) -> Vec<SocketAddr> {
        self.reachable(self.pods_listen)
    }

    fn reachable(&self, listen: SocketAddr) -> Vec<SocketAddr> {
        if !self.advertise.is_empty() {
            // A socket of IPv4 answers at no address of IPv6; one of `[::]` does at both.
            let answers = |ip: &&IpAddr| listen.is_ipv6() || ip.is_ipv4();
            let any = self.advertise.iter().any(|ip| answers(&ip));
            let all = self.advertise.iter().filter(|ip| !any || answers(ip));
            return all.map(|ip| SocketAddr::new(*ip, listen.port())).collect();
        }
        let route = || default_route_address(true).unwrap_or(Ipv4Addr::LOCALHOST.into());
        let ip = if listen.ip().is_unspecified() { route() } else { listen.ip() };
        vec![SocketAddr::new(ip, listen.port())]
    }

    /// The machine's addresses as its Node object tells them: those that members know, and those that were set; where none were, one more
    /// of a family that pods have besides, if it has one.
    pub fn node_addresses(&self, mut known: Vec<IpAddr>, pod_ranges: &[IpNet]) -> Vec<IpAddr> {
        let set: Vec<IpAddr> = self.advertise.iter().filter(|ip| !known.contains(ip)).copied().collect();
        known.extend(set);
        for four in pod_ranges.iter().map(|range| range.addr().is_ipv4()) {
            if self.advertise.is_empty() && known.iter().all(|ip| ip.is_ipv4() != four) {
                known.extend(default_route_address(four));
            }
        }
        known
    }

    /// What must hold besides where a cluster is founded: pods ask for the API at an address of the first range's family.
    ///
    /// # Errors
    /// A setting that cannot work.
    pub fn check_founding(&self) -> Result<(), ConfigError> {
        let first = self.service_ranges.first().map(|range| range.addr().is_ipv4());
        if self.api_addresses().iter().any(|address| first.is_none_or(|four| address.is_ipv4() == four)) {
            return Ok(());
        }
        let remedy = "begin with a range of the family that the API answers at, or give it an address of this one by advertise and apiListen";
        Err(ConfigError { field: "serviceRanges", value: format!("{:?}", self.service_ranges), remedy })
    }
}

/// The address packets to the outside carry; `None` on a machine without a default route of this family. Sends nothing: connecting
/// a UDP socket only looks up the route. 192.0.2.1 and 2001:db8::1 are documentation's (RFC 5737, RFC 3849).
fn default_route_address(four: bool) -> Option<IpAddr> {
    let (own, outside): (IpAddr, IpAddr) = match four {
        true => (Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::new(192, 0, 2, 1).into()),
        false => (Ipv6Addr::UNSPECIFIED.into(), Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1).into()),
    };
    let socket = std::net::UdpSocket::bind((own, 0)).ok()?;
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
    fn names_the_setting_that_cannot_work() {
        check(|_| {}, None);
        check(|config| config.name = "Node_1".into(), Some("name"));
        check(|config| config.max_voters = 4, Some("maxVoters"));
        check(|config| config.voter_dead_seconds = 0, Some("voterFailureTimeout"));
        check(|config| config.voter = Some(VoterPreference::Barred), Some("voter"));
        check(|config| config.cloud_provider = "aws".into(), Some("cloudProvider"));
        check(|config| config.node_prefix = 8, Some("nodePrefix"));
        check(|config| config.pod_ranges = vec!["10.0.0.0/25".parse().unwrap()], Some("podRanges"));
        check(|config| config.service_ranges.clear(), Some("serviceRanges"));
        check(|config| config.listen.set_port(0), Some("listen"));
    }

    #[test]
    fn advertised_addresses_carry_the_listening_port() {
        let advertise = vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()];
        let config = Config { advertise, listen: "[::]:7443".parse().unwrap(), ..Config::default() };
        assert_eq!(config.addresses(), ["10.0.0.1:7443".parse().unwrap(), "[fd00::1]:7443".parse().unwrap()]);
        assert_eq!(config.api_addresses(), ["10.0.0.1:6443".parse().unwrap()], "it listens at addresses of IPv4");
        let known = vec!["10.0.0.1".parse().unwrap()];
        let pods = ["10.42.0.0/16".parse().unwrap(), "fd00:42::/48".parse().unwrap()];
        assert_eq!(config.node_addresses(known.clone(), &pods[..1]), config.advertise);
        assert_eq!(Config::default().node_addresses(known.clone(), &pods[..1]), known);
        let only = Config { advertise: config.advertise[..1].to_vec(), ..Config::default() };
        assert_eq!(only.node_addresses(known.clone(), &pods), known, "who sets addresses has no others");
    }

    #[test]
    fn the_api_has_to_answer_in_the_first_family_of_services() {
        let of = |ranges: [&str; 2], api_listen: &str| Config {
            service_ranges: ranges.map(|range| range.parse().unwrap()).to_vec(),
            advertise: vec!["10.0.0.1".parse().unwrap(), "fd00::1".parse().unwrap()],
            api_listen: api_listen.parse().unwrap(),
            ..Config::default()
        };
        let (four, six) = ("10.43.0.0/16", "fd00:43::/112");
        assert!(of([four, six], "0.0.0.0:6443").check_founding().is_ok());
        assert!(of([six, four], "[::]:6443").check_founding().is_ok());
        assert_eq!(of([six, four], "0.0.0.0:6443").check_founding().unwrap_err().field, "serviceRanges");
    }
}
