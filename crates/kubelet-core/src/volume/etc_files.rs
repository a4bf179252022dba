//! Generates a pod's `/etc/hosts` and `/etc/hostname`.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/dns-pod-service/>.

use std::net::IpAddr;

use crate::model::Pod;
use crate::observed::NodeInfo;

/// Maximum length of a hostname.
const HOSTNAME_MAX: usize = 63;

/// Returns a pod's hostname and its domain, which may be empty.
#[must_use]
pub fn hostname(pod: &Pod, node: &NodeInfo) -> (String, String) {
    let (meta, spec) = (&pod.metadata, &pod.spec);
    if let Some(name) = &spec.hostname_override {
        return (name.clone(), String::new());
    }
    if spec.host_network {
        return (node.hostname.clone(), String::new());
    }
    let full = if spec.hostname.is_empty() { &meta.name } else { &spec.hostname };
    let cut: String = full.chars().take(HOSTNAME_MAX).collect();
    let name = cut.trim_end_matches(['-', '.']).to_owned();
    let domain = match spec.subdomain.as_str() {
        "" => String::new(),
        subdomain => format!("{subdomain}.{}.svc.{}", meta.namespace, node.cluster_domain),
    };
    (if spec.set_hostname_as_fqdn && !domain.is_empty() { format!("{name}.{domain}") } else { name }, domain)
}

/// Returns the contents of `/etc/hosts`.
#[must_use]
pub fn hosts(pod: &Pod, pod_ips: &[IpAddr], node: &NodeInfo) -> String {
    let mut text = if pod.spec.host_network {
        format!("# Kubernetes-managed hosts file (host network).\n{}", node.hosts)
    } else {
        own_hosts(pod, pod_ips, node)
    };
    if !pod.spec.host_aliases.is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
        for alias in &pod.spec.host_aliases {
            text.push_str(&format!("{}\t{}\n", alias.ip, alias.hostnames.join("\t")));
        }
    }
    text
}

fn own_hosts(pod: &Pod, pod_ips: &[IpAddr], node: &NodeInfo) -> String {
    const HEAD: &str = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
        fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n";
    let (name, domain) = hostname(pod, node);
    let name = name.strip_suffix(&format!(".{domain}")).map_or(name.clone(), str::to_owned);
    let names = if domain.is_empty() { name } else { format!("{name}.{domain}\t{name}") };
    let lines = pod_ips.iter().map(|ip| format!("{ip}\t{names}\n"));
    std::iter::once(HEAD.to_owned()).chain(lines).collect()
}
