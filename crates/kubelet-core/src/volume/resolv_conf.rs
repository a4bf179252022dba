//! Generates a pod's `/etc/resolv.conf`.
//!
//! See <https://kubernetes.io/docs/concepts/services-networking/dns-pod-service/>.

use std::collections::BTreeSet;
use std::fmt;

use api_views::Pod;

use crate::observed::NodeInfo;
use crate::pod_spec::strings;

/// Maximum number of name servers that the C library reads.
const NAMESERVERS_MAX: usize = 3;

/// Upstream's limits on the number of search domains, on the length of each, and on the length of their line.
const SEARCHES_MAX: usize = 32;
const DOMAIN_BYTES_MAX: usize = 253;
const SEARCH_LINE_BYTES_MAX: usize = 2_048;

/// A resolver configuration. It displays as the file's contents.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ResolvConf {
    nameservers: Vec<String>,
    searches: Vec<String>,
    /// Each is `name` or `name:value`.
    options: Vec<String>,
}

impl ResolvConf {
    /// Reads the host's file. Unknown lines are ignored, and so is the obsolete `domain`, as upstream.
    #[must_use]
    pub fn parse(text: &str) -> Self {
        let mut config = Self::default();

        for line in text.lines() {
            let mut words = line.split_whitespace();
            match words.next() {
                Some("nameserver") => config.nameservers.extend(words.next().map(str::to_owned)),
                Some("options") => words.for_each(|option| config.set_option(option.to_owned())),
                // The last line wins. musl resolves nothing if it has to search `.`, which systemd writes.
                Some("search") => {
                    let domains = words.map(|domain| domain.trim_end_matches('.'));
                    config.searches = domains.filter(|domain| !domain.is_empty()).map(str::to_owned).collect();
                }
                _ => {}
            }
        }

        config
    }

    /// Merges a pod's `dnsPolicy` with its `dnsConfig`.
    pub(super) fn of(pod: &Pod, node: &NodeInfo) -> Self {
        let spec = pod.spec();
        let host = Self::parse(&node.resolv_conf);
        let mut config = match spec.dns_policy() {
            "None" => Self::default(),
            "Default" => host,
            _ if node.cluster_dns.is_empty() => host,
            policy if spec.host_network() && policy != "ClusterFirstWithHostNet" => host,
            _ => Self::cluster_first(pod.metadata().namespace(), node, host),
        };

        if let Some(custom) = spec.dns_config_opt() {
            config.nameservers.extend(strings(custom.nameservers()));
            config.searches.extend(strings(custom.searches()));
            for option in custom.options() {
                config.set_option(match option.value() {
                    "" => option.name().to_owned(),
                    value => format!("{}:{value}", option.name()),
                });
            }
        }

        remove_duplicates(&mut config.nameservers);
        remove_duplicates(&mut config.searches);
        config
    }

    fn cluster_first(namespace: &str, node: &NodeInfo, host: Self) -> Self {
        let domain = &node.cluster_domain;
        let searches = [format!("{namespace}.svc.{domain}"), format!("svc.{domain}"), domain.clone()];

        Self {
            nameservers: node.cluster_dns.iter().map(ToString::to_string).collect(),
            searches: searches.into_iter().chain(host.searches).collect(),
            options: vec!["ndots:5".to_owned()],
        }
    }

    fn set_option(&mut self, option: String) {
        let name = option.split(':').next();
        match self.options.iter().position(|existing| existing.split(':').next() == name) {
            Some(index) => self.options[index] = option,
            None => self.options.push(option),
        }
    }

    /// Drops the entries that exceed a limit. Returns a warning for each list that was shortened.
    pub(super) fn apply_limits(&mut self) -> Vec<String> {
        let mut warnings = Vec::new();

        if self.nameservers.len() > NAMESERVERS_MAX {
            self.nameservers.truncate(NAMESERVERS_MAX);
            warnings.push(format!("Too many name servers; the pod uses only {}", self.nameservers.join(" ")));
        }

        let requested = self.searches.len();
        self.searches.truncate(SEARCHES_MAX);
        self.searches.retain(|domain| domain.len() <= DOMAIN_BYTES_MAX);
        while self.searches.join(" ").len() > SEARCH_LINE_BYTES_MAX {
            self.searches.pop();
        }
        if self.searches.len() < requested {
            warnings.push(format!("The DNS search list is too long; the pod uses only {}", self.searches.join(" ")));
        }

        warnings
    }
}

impl fmt::Display for ResolvConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.searches.is_empty() {
            writeln!(f, "search {}", self.searches.join(" "))?;
        }
        for server in &self.nameservers {
            writeln!(f, "nameserver {server}")?;
        }
        if !self.options.is_empty() {
            writeln!(f, "options {}", self.options.join(" "))?;
        }

        Ok(())
    }
}

fn remove_duplicates(list: &mut Vec<String>) {
    let mut seen = BTreeSet::new();
    list.retain(|entry| seen.insert(entry.clone()));
}
