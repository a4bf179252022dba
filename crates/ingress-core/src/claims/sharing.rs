//! The hosts that an administrator allows additional namespaces to claim.

use std::collections::{BTreeMap, BTreeSet};

use api_json::Value;
use api_views::ConfigMap;

/// The ConfigMap in `kube-system` that lists the shared hosts.
pub const CONFIG_MAP: &str = "mesh-ingress";

/// The ConfigMap's data key. Each line is `HOST: NAMESPACE, NAMESPACE`.
const KEY: &str = "shared-hosts";

/// Matches every host or every namespace.
const ALL: &str = "*";

/// Namespaces by host or wildcard.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Sharing(BTreeMap<String, BTreeSet<String>>);

impl Sharing {
    /// Parses the ConfigMap. Also returns the invalid lines, which have no effect.
    #[must_use]
    pub fn read(config_map: &Value) -> (Self, Vec<String>) {
        let mut sharing = Self::default();
        let mut invalid = Vec::new();

        let text = ConfigMap::of(config_map).data().get(KEY).and_then(Value::as_str).unwrap_or_default();
        let lines = text.lines().map(str::trim);
        for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let Some((host, namespaces)) = line.split_once(':') else {
                invalid.push(line.to_owned());
                continue;
            };

            let namespaces = namespaces.split(',').map(|namespace| namespace.trim().to_owned());
            sharing.0.entry(host.trim().to_ascii_lowercase()).or_default().extend(namespaces);
        }

        (sharing, invalid)
    }

    /// Whether a namespace may make a claim although another namespace has this pattern.
    pub(super) fn allows(&self, pattern: &str, namespace: &str) -> bool {
        let entries = [crate::host::written(pattern), ALL].into_iter().filter_map(|host| self.0.get(host));
        entries.flatten().any(|allowed| allowed == namespace || allowed == ALL)
    }
}
