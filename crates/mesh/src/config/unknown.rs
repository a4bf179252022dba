//! Suggests what to write instead of an unknown key.

use api_json::Value;

/// The most edits by which a misspelled key differs from a setting.
const TYPOS_MAX: usize = 2;

/// Keys of k3s's `config.yaml`, and the settings that do the same.
pub(super) const K3S_SETTINGS: &[(&str, &str)] = &[
    ("advertise-address", "api.advertiseAddress"),
    ("bind-address", "apiListen"),
    ("cluster-cidr", "podRanges"),
    ("cluster-domain", "domain"),
    ("container-runtime-endpoint", "containerd.socket"),
    ("https-listen-port", "apiListen"),
    ("node-external-ip", "advertise"),
    ("node-ip", "advertise"),
    ("node-label", "labels"),
    ("node-name", "name"),
    ("node-taint", "taints"),
    ("private-registry", "containerd.registriesFiles"),
    ("service-cidr", "serviceRanges"),
    ("service-node-port-range", "api.serviceNodePorts"),
    ("tls-san", "tlsSans"),
];

/// The other common keys of k3s, and what replaces each.
const K3S_FEATURES: &[(&[&str], &str)] = &[
    (&["cluster-init", "datastore-endpoint"], "remove it, because the voters always replicate the state"),
    (&["disable-agent"], "use `pods: false`"),
    (&["disable-cloud-controller"], "remove it, or use `cloudProvider: external`"),
    (&["disable", "disable-network-policy"], "remove it, and see docs/reference/built-in-objects.md"),
    (&["etcd-snapshot-schedule-cron", "etcd-snapshot-retention", "etcd-s3"], "see docs/operate/backup.md"),
    (&["flannel-backend", "flannel-iface"], "remove it, because Mesh has its own encrypted pod network"),
    (&["kube-apiserver-arg"], "use the settings under `api`"),
    (&["kubelet-arg"], "use the kubelet settings in docs/reference/configuration.md"),
    (&["secrets-encryption"], "remove it, because Mesh always encrypts the stored state"),
    (&["server"], "use `joinAddresses`, with entries such as 192.0.2.1:7443"),
    (&["token", "token-file", "agent-token"], "use `joinToken`, with a token from `mesh token generate`"),
    (&["write-kubeconfig", "write-kubeconfig-mode"], "remove it, and run `mesh kubeconfig`"),
];

/// Returns the advice for `key`, which was found in `section` beside the valid keys `siblings`.
pub(super) fn advice(section: &[String], key: &str, siblings: &[&str], defaults: &Value) -> String {
    if section.is_empty()
        && let Some(advice) = k3s_advice(key)
    {
        return advice;
    }

    let settings = all_settings(defaults);
    if key.contains('.') && settings.iter().any(|path| path.ends_with(key)) {
        return format!("write it as {}", nested(key));
    }

    let wanted = fold(key);
    let distance = |name: &str| strsim::osa_distance(&fold(name), &wanted);
    let closest = siblings.iter().min_by_key(|name| distance(name));
    let elsewhere = settings.iter().find(|path| path.rsplit('.').next().is_some_and(|name| distance(name) == 0));

    // Two edits turn any short word into another.
    let typos_max = TYPOS_MAX.min(wanted.len() / 3);
    match (closest, elsewhere) {
        (Some(name), _) if distance(name) <= typos_max => format!("did you mean `{name}`?"),
        (_, Some(path)) if path.contains('.') => format!("did you mean {}?", nested(path)),
        (_, Some(name)) => format!("`{name}` belongs at the top level, without indentation"),
        _ => "docs/reference/configuration.md lists the settings".to_owned(),
    }
}

fn k3s_advice(key: &str) -> Option<String> {
    // In k3s's drop-in files, a `+` appends to a list.
    let key = fold(key.trim_end_matches('+'));

    if let Some((_, setting)) = K3S_SETTINGS.iter().find(|(name, _)| fold(name) == key) {
        return Some(format!("this is a k3s setting; use {}", nested(setting)));
    }
    let (_, advice) = K3S_FEATURES.iter().find(|(names, _)| names.iter().any(|name| fold(name) == key))?;
    Some(format!("this is a k3s setting; {advice}"))
}

/// Returns the dotted paths of all settings and sections.
pub(super) fn all_settings(defaults: &Value) -> Vec<String> {
    let mut paths = Vec::new();
    for (name, default) in defaults.as_object().into_iter().flatten() {
        paths.push(name.to_string());
        paths.extend(all_settings(default).into_iter().map(|path| format!("{name}.{path}")));
    }
    paths
}

/// Formats `a.b` as "`b` under `a`".
fn nested(path: &str) -> String {
    path.rsplit('.').map(|name| format!("`{name}`")).collect::<Vec<_>>().join(" under ")
}

/// Removes the differences between `dataDir`, `data-dir` and `DATA_DIR`.
fn fold(key: &str) -> String {
    key.chars().filter(|letter| !matches!(letter, '-' | '_')).map(|letter| letter.to_ascii_lowercase()).collect()
}
