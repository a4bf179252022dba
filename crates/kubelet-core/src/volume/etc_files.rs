//! Generates a pod's `/etc/hosts` and `/etc/hostname`.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/dns-pod-service/>.

use std::net::IpAddr;

use api_views::Pod;

use crate::observed::NodeInfo;
use crate::pod_spec::strings;

/// Maximum length of a hostname.
const HOSTNAME_MAX: usize = 63;

/// Returns a pod's hostname.
#[must_use]
pub fn hostname(pod: &Pod, node: &NodeInfo) -> String {
    let spec = pod.spec();
    if let Some(name) = spec.hostname_override_opt() {
        return name.to_owned();
    }
    if spec.host_network() {
        return node.hostname.clone();
    }

    let full = if spec.hostname().is_empty() { pod.metadata().name() } else { spec.hostname() };
    let truncated: String = full.chars().take(HOSTNAME_MAX).collect();
    let name = truncated.trim_end_matches(['-', '.']);

    let domain = domain(pod, node);
    if spec.set_hostname_as_fqdn() && !domain.is_empty() { format!("{name}.{domain}") } else { name.to_owned() }
}

/// Returns the domain of a pod with its own network, which may be empty.
fn domain(pod: &Pod, node: &NodeInfo) -> String {
    if pod.spec().subdomain().is_empty() || pod.spec().hostname_override_opt().is_some() {
        return String::new();
    }

    format!("{}.{}.svc.{}", pod.spec().subdomain(), pod.metadata().namespace(), node.cluster_domain)
}

/// Returns the contents of `/etc/hosts`.
#[must_use]
pub fn hosts(pod: &Pod, pod_ips: &[IpAddr], node: &NodeInfo) -> String {
    let mut text = if pod.spec().host_network() {
        format!("# Kubernetes-managed hosts file (host network).\n{}", node.hosts)
    } else {
        pod_network_hosts(pod, pod_ips, node)
    };

    if !pod.spec().host_aliases().is_empty() {
        text.push_str("\n# Entries added by HostAliases.\n");
        for alias in pod.spec().host_aliases() {
            text.push_str(&format!("{}\t{}\n", alias.ip(), strings(alias.hostnames()).join("\t")));
        }
    }

    text
}

fn pod_network_hosts(pod: &Pod, pod_ips: &[IpAddr], node: &NodeInfo) -> String {
    const HEAD: &str = "# Kubernetes-managed hosts file.\n127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n\
        fe00::0\tip6-localnet\nfe00::0\tip6-mcastprefix\nfe00::1\tip6-allnodes\nfe00::2\tip6-allrouters\n";

    let hostname = hostname(pod, node);
    let domain = domain(pod, node);
    let short = hostname.strip_suffix(&format!(".{domain}")).unwrap_or(&hostname);
    let names = if domain.is_empty() { short.to_owned() } else { format!("{short}.{domain}\t{short}") };

    let mut text = HEAD.to_owned();
    for ip in pod_ips {
        text.push_str(&format!("{ip}\t{names}\n"));
    }
    text
}
