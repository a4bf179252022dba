//! Load balancer settings, read from the ConfigMap [`NAME`] in `kube-system`.
//!
//! `pools` lists the assignable addresses as ranges, CIDRs or single addresses. `pools.<namespace>` lists addresses for
//! one namespace only. `enabled: "false"` leaves Services to another controller, such as MetalLB or a cloud provider's.
//! Invalid entries are reported and skipped.

use std::collections::BTreeMap;
use std::net::IpAddr;

use api::address;
use api_json::Value;
use api_views::{ConfigMap, Service};

/// The name of the ConfigMap in `kube-system`.
pub const NAME: &str = "mesh-load-balancer";

/// The key that enables or disables the load balancer.
const ENABLED: &str = "enabled";

/// The key of the shared pool, and the prefix of the `pools.<namespace>` keys.
const POOLS: &str = "pools";

/// The maximum number of ranges. Every assignment searches them.
const RANGES_MAX: usize = 256;

/// An inclusive range of addresses of one IP family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Range {
    /// The first address.
    pub first: IpAddr,
    /// The last address.
    pub last: IpAddr,
}

/// Why an entry of a pool is invalid. The strings are messages of the API's address validation.
#[derive(Debug, PartialEq, thiserror::Error)]
enum RangeError {
    #[error("{0}")]
    Malformed(&'static str),
    #[error("must go from a lower to a higher address of one family")]
    NotAscending,
    #[error("{0}")]
    SpecialAddress(String),
}

/// The parsed load balancer settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether addresses are assigned. `None` means yes, unless a cloud controller or MetalLB assigns them.
    pub enabled: Option<bool>,
    /// The ranges by namespace; the shared pool has the empty name. Without a pool, node addresses are used.
    pools: BTreeMap<String, Vec<Range>>,
    /// One message for each invalid entry.
    pub errors: Vec<String>,
}

impl Settings {
    /// Parses the ConfigMap, if it exists.
    #[must_use]
    pub fn read(config: Option<&Value>) -> Self {
        let mut settings = Self { enabled: None, pools: BTreeMap::new(), errors: Vec::new() };
        let Some(config) = config.map(ConfigMap::of) else { return settings };

        let mut ranges_left = RANGES_MAX;
        for (key, value) in config.data() {
            let value = value.as_str().unwrap_or_default().trim();
            match key.split_once('.').unwrap_or((key, "")) {
                (ENABLED, "") => match value.parse() {
                    Ok(enabled) => settings.enabled = Some(enabled),
                    Err(_) => settings.errors.push(format!("{key}: {value:?} is neither \"true\" nor \"false\"")),
                },
                (POOLS, _) if value.is_empty() => {}
                (POOLS, namespace) => {
                    let ranges = settings.ranges(key, value, &mut ranges_left);
                    settings.pools.insert(namespace.to_owned(), ranges);
                }
                _ => settings.errors.push(format!(
                    "{key}: there is no such setting; valid keys are {ENABLED}, {POOLS} and {POOLS}.<namespace>"
                )),
            }
        }
        settings
    }

    /// Parses one pool, and reports its invalid entries. `ranges_left` counts down the limit that all pools share.
    fn ranges(&mut self, key: &str, pool: &str, ranges_left: &mut usize) -> Vec<Range> {
        let mut ranges = Vec::new();

        // Also accept a YAML list.
        let tokens =
            pool.split(|c: char| c == ',' || c.is_whitespace()).filter(|token| !token.is_empty() && *token != "-");
        for token in tokens {
            if *ranges_left == 0 {
                self.errors.push(format!(
                    "{key}: ignoring {token} and all later entries: at most {RANGES_MAX} ranges are allowed"
                ));
                break;
            }
            *ranges_left -= 1;

            match Range::read(token) {
                Ok(range) => ranges.push(range),
                Err(error) => self.errors.push(format!("{key}: {token} {error}")),
            }
        }
        ranges
    }

    /// Returns the ranges for a namespace, its own first, or `None` if no pool is configured.
    #[must_use]
    pub fn pool(&self, namespace: &str) -> Option<Vec<Range>> {
        let dedicated = if namespace.is_empty() { None } else { self.pools.get(namespace) };
        let shared = self.pools.get("");
        if dedicated.is_none() && shared.is_none() {
            return None;
        }

        Some(dedicated.into_iter().chain(shared).flatten().copied().collect())
    }

    /// Returns the ranges of all pools, or none if the load balancer is disabled.
    pub fn all_ranges(&self) -> impl Iterator<Item = Range> {
        let pools = if self.enabled == Some(false) { Default::default() } else { self.pools.values() };
        pools.flatten().copied()
    }
}

impl Range {
    fn read(token: &str) -> Result<Self, RangeError> {
        let parse_ip = |text| address::ip(text).map_err(RangeError::Malformed);
        let range = if let Some((first, last)) = token.split_once('-') {
            Self { first: parse_ip(first)?, last: parse_ip(last)? }
        } else if token.contains('/') {
            Self::of_prefix(address::range(token).map_err(RangeError::Malformed)?)
        } else {
            let ip = parse_ip(token)?;
            Self { first: ip, last: ip }
        };

        if range.first.is_ipv4() != range.last.is_ipv4() || range.first > range.last {
            return Err(RangeError::NotAscending);
        }
        match [range.first, range.last].into_iter().find_map(address::special) {
            Some(message) => Err(RangeError::SpecialAddress(message)),
            None => Ok(range),
        }
    }

    fn of_prefix((address, bits): (IpAddr, u8)) -> Self {
        match address {
            IpAddr::V4(ipv4) => {
                let host_mask = u32::MAX.checked_shr(bits.into()).unwrap_or(0);
                let first = u32::from(ipv4) & !host_mask;
                Self { first: IpAddr::V4(first.into()), last: IpAddr::V4((first | host_mask).into()) }
            }
            IpAddr::V6(ipv6) => {
                let host_mask = u128::MAX.checked_shr(bits.into()).unwrap_or(0);
                let first = u128::from(ipv6) & !host_mask;
                Self { first: IpAddr::V6(first.into()), last: IpAddr::V6((first | host_mask).into()) }
            }
        }
    }

    /// Returns whether the range contains the address.
    #[must_use]
    pub fn contains(&self, ip: IpAddr) -> bool {
        // Both bounds have the same family, and all IPv4 addresses sort before IPv6.
        self.first <= ip && ip <= self.last
    }

    /// Iterates over the assignable addresses. Skips IPv4 addresses ending in 0 or 255, which are usually network and
    /// broadcast addresses.
    pub fn addresses(self) -> impl Iterator<Item = IpAddr> {
        let after = move |ip: &IpAddr| next(*ip).filter(|ip| self.contains(*ip));
        let is_skipped = |ip: &IpAddr| matches!(ip, IpAddr::V4(ipv4) if [0, 255].contains(&ipv4.octets()[3]));
        std::iter::successors(Some(self.first), after).filter(move |ip| !is_skipped(ip))
    }
}

fn next(ip: IpAddr) -> Option<IpAddr> {
    Some(match ip {
        IpAddr::V4(ipv4) => IpAddr::V4(u32::from(ipv4).checked_add(1)?.into()),
        IpAddr::V6(ipv6) => IpAddr::V6(u128::from(ipv6).checked_add(1)?.into()),
    })
}

/// Returns whether the namespace and name identify the settings ConfigMap.
#[must_use]
pub fn is_settings(namespace: &str, name: &str) -> bool {
    (namespace, name) == ("kube-system", NAME)
}

/// Parses a comma-separated list of addresses.
pub fn parse_list(texts: &str) -> impl Iterator<Item = IpAddr> {
    texts.split(',').filter_map(|text| address::ip(text.trim()).ok())
}

/// Returns the address in `spec.loadBalancerIP`.
pub fn requested_ip(service: &Service) -> Option<IpAddr> {
    address::ip(service.spec().load_balancer_ip()).ok()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    /// Parses `data`, then checks the ranges of namespace `a` and the start of each error.
    fn check(data: Value, ranges: Option<&[&str]>, wrong: &[&str]) {
        let settings = Settings::read(Some(&json!({ "data": data })));
        let actual: Option<Vec<String>> =
            settings.pool("a").map(|all| all.iter().map(|range| format!("{}-{}", range.first, range.last)).collect());
        assert_eq!(
            actual.as_deref().map(|all| all.iter().map(String::as_str).collect::<Vec<_>>()),
            ranges.map(<[_]>::to_vec),
            "{data}"
        );
        assert_eq!(settings.errors.len(), wrong.len(), "{:?}", settings.errors);
        for (found, prefix) in settings.errors.iter().zip(wrong) {
            assert!(found.starts_with(prefix), "{found}");
        }
    }

    #[test]
    fn parses_all_range_forms() {
        check(json!({}), None, &[]);
        check(json!({ "pools": " \n" }), None, &[]);
        check(
            json!({ "pools": "10.0.0.240-10.0.0.250,fd00::/120" }),
            Some(&["10.0.0.240-10.0.0.250", "fd00::-fd00::ff"]),
            &[],
        );
        check(
            json!({ "pools": "- 10.0.0.7\n- 10.0.1.9/24\n" }),
            Some(&["10.0.0.7-10.0.0.7", "10.0.1.0-10.0.1.255"]),
            &[],
        );
        check(
            json!({ "pools": "10.0.0.7", "pools.a": "10.0.0.8", "pools.b": "10.0.0.9" }),
            Some(&["10.0.0.8-10.0.0.8", "10.0.0.7-10.0.0.7"]),
            &[],
        );
        check(json!({ "pools.b": "10.0.0.9" }), None, &[]);
        check(json!({ "pools": "::/0" }), Some(&[]), &["pools: ::/0 may not be unspecified"]);
    }

    #[test]
    fn reports_and_skips_invalid_entries() {
        check(
            json!({ "pools": "10.0.0.7-10.0.0.1 10.0.0.9 a/b 10.0.0.1-fd00::1 127.0.0.1" }),
            Some(&["10.0.0.9-10.0.0.9"]),
            &[
                "pools: 10.0.0.7-10.0.0.1 must go from",
                "pools: a/b must be a valid CIDR",
                "pools: 10.0.0.1-fd00::1 must go",
                "pools: 127.0.0.1 may not be in the loopback",
            ],
        );
        check(
            json!({ "enabled": "no", "pool": "10.0.0.1" }),
            None,
            &["enabled: \"no\" is neither", "pool: there is no such setting"],
        );
        check(json!({ "pools": "nonsense" }), Some(&[]), &["pools: nonsense must be a valid IP"]);
        let many = vec!["10.0.0.1"; RANGES_MAX + 9].join(" ");
        assert_eq!(Settings::read(Some(&json!({ "data": { "pools": many } }))).errors.len(), 1);
    }

    #[test]
    fn skips_network_and_broadcast_addresses() {
        let range = Range::read("10.0.0.253-10.0.1.2").expect("a range");
        let all: Vec<String> = range.addresses().map(|ip| ip.to_string()).collect();
        assert_eq!(all, ["10.0.0.253", "10.0.0.254", "10.0.1.1", "10.0.1.2"]);
        let last = Range::read("ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff").map(|range| range.addresses().count());
        assert!(last.is_err() || last == Ok(1));
    }
}
