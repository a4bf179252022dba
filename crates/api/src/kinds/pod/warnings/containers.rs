//! Warnings about duplicate, ineffective or ambiguous container settings.

use std::collections::{BTreeMap, BTreeSet};

use api_json::Value;

use super::{PodPaths, SECCOMP_WARNING, WARNINGS_MAX, fractions};
use crate::kinds::pod::app_armor;
use crate::kinds::read::{items, text};
use crate::meta;

/// The prefix of the annotation replaced by a container's `seccompProfile`.
const SECCOMP: &str = "container.seccomp.security.alpha.kubernetes.io/";

/// Adds the warnings for all containers of a pod.
pub(super) fn add_warnings(paths: &PodPaths, pod: &Value, spec: &Value, messages: &mut Vec<String>) {
    let lists = ["initContainers", "containers", "ephemeralContainers"];
    let all = lists.iter().flat_map(|list| {
        let with_path = move |(index, container)| (format!("{}.{list}[{index}]", paths.spec), container);
        items(spec, &format!("/{list}")).iter().enumerate().map(with_path)
    });
    let all: Vec<(String, &Value)> = all.collect();

    let mut names = BTreeSet::new();
    for (path, container) in &all {
        if names.insert(text(container, "/name")) {
            annotations(paths, pod, spec, container, messages);
        }
        if let Some(resources) = container.get("resources") {
            fractions(resources, "limits", &format!("{path}.resources"), messages);
            fractions(resources, "requests", &format!("{path}.resources"), messages);
        }
        variables(container, path, messages);
    }

    let ports = all.iter().flat_map(|(path, container)| {
        let with_path = move |(index, port)| Port { at: format!("{path}.ports[{index}]"), port };
        items(container, "/ports").iter().enumerate().map(with_path)
    });
    let ports: Vec<Port<'_>> = ports.collect();
    port_conflicts(&ports, messages);
    duplicate_port_names(&ports, messages);
}

/// Warns about each port that has the name of an earlier one.
fn duplicate_port_names(ports: &[Port<'_>], messages: &mut Vec<String>) {
    let mut named = BTreeMap::new();
    for port in ports.iter().filter(|port| !port.text("name").is_empty()) {
        let name = port.text("name");
        let at = *named.entry(name).or_insert(&port.at);
        if *at != port.at {
            let why = format!("services and probes that select ports by name will use {at}");
            messages.push(format!("{}: duplicate port name {name:?} with {at}, {why}", port.at));
        }
    }
}

/// Compares each port with the earlier ports that it conflicts with, and with no others.
fn port_conflicts(ports: &[Port<'_>], messages: &mut Vec<String>) {
    // By container port and protocol, then by host port and host IP, where `None` stands for any.
    let mut earlier: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (index, port) in ports.iter().enumerate() {
        if messages.len() >= WARNINGS_MAX {
            return;
        }

        let id = (port.number("containerPort"), port.protocol());
        let host = port.number("hostPort");
        let ip = port.text("hostIP");
        // A port without a host port overlaps with all others of its `id`. An empty host IP stands for every address.
        let conflicting = match (host, ip) {
            (0, _) => vec![(id, None, None)],
            (_, "") => vec![(id, Some(0), None), (id, Some(host), None)],
            _ => vec![(id, Some(0), None), (id, Some(host), Some(ip)), (id, Some(host), Some(""))],
        };

        let others: BTreeSet<usize> =
            conflicting.iter().filter_map(|key| earlier.get(key)).flatten().copied().collect();
        port.add_warnings(others.into_iter().take(WARNINGS_MAX).map(|other| &ports[other]), messages);

        for key in [(id, None, None), (id, Some(host), None), (id, Some(host), Some(ip))] {
            earlier.entry(key).or_default().push(index);
        }
    }
}

/// Warns about deprecated per-container annotations.
fn annotations(paths: &PodPaths, pod: &Value, spec: &Value, container: &Value, messages: &mut Vec<String>) {
    let of = |prefix: &str| {
        let name = format!("{prefix}{}", text(container, "/name"));
        meta::annotation(pod, &name).map(|value| (name.clone(), value.to_owned()))
    };

    if container.pointer("/securityContext/seccompProfile").is_none()
        && let Some((name, _)) = of(SECCOMP)
    {
        messages.push(paths.of_annotation(&name, SECCOMP_WARNING));
    }

    // On a pod, as opposed to a template, these annotations are converted to fields.
    if paths.template
        && container.pointer("/securityContext/appArmorProfile").is_none()
        && let Some((name, value)) = of(app_armor::ANNOTATION)
        && app_armor::profile(&value).is_none_or(|profile| profile != spec["securityContext"]["appArmorProfile"])
    {
        let why = r#"deprecated since v1.30; use the "appArmorProfile" field instead"#;
        messages.push(paths.of_annotation(&name, why));
    }
}

/// Warns about duplicate variables, unless the later one extends the earlier one through `$(NAME)`.
fn variables(container: &Value, path: &str, messages: &mut Vec<String>) {
    let all = items(container, "/env");
    let mut seen = BTreeSet::new();
    for (index, variable) in all.iter().enumerate() {
        let name = text(variable, "/name");
        let value = text(variable, "/value");
        let itself = format!("$({name})");
        let extends_earlier = variable.get("valueFrom").is_none() && value != itself && value.contains(&itself);
        if !seen.insert(name) && !extends_earlier {
            let why = "which may be dropped when using apply";
            messages.push(format!("{path}.env[{index}]: hides previous definition of {name:?}, {why}"));
        }
    }
}

/// A container port and its field path.
struct Port<'p> {
    at: String,
    port: &'p Value,
}

impl Port<'_> {
    fn text(&self, field: &str) -> &str {
        self.port.get(field).and_then(Value::as_str).unwrap_or_default()
    }

    fn number(&self, field: &str) -> i64 {
        self.port.get(field).and_then(Value::as_i64).unwrap_or_default()
    }

    fn protocol(&self) -> &str {
        Some(self.text("protocol")).filter(|protocol| !protocol.is_empty()).unwrap_or("TCP")
    }

    /// Warns about a `hostIP` without a `hostPort`, and about each of the earlier `conflicting` ports.
    fn add_warnings<'a>(&'a self, conflicting: impl Iterator<Item = &'a Self>, messages: &mut Vec<String>) {
        let at = &self.at;
        let host = self.number("hostPort");
        let ip = self.text("hostIP");

        if !ip.is_empty() && host == 0 {
            let name = self.text("name");
            let port = self.number("containerPort");
            let protocol = self.protocol();
            messages.push(format!(
                "{at}: hostIP set without hostPort: {{Name:{name} HostPort:{host} ContainerPort:{port} Protocol:{protocol} HostIP:{ip}}}"
            ));
        }

        for other in conflicting {
            let other_host = other.number("hostPort");
            let other_ip = other.text("hostIP");
            let what = match (host == other_host, ip == other_ip) {
                (true, true) => "duplicate",
                _ if host == 0 || other_host == 0 => "overlapping",
                (true, false) if ip.is_empty() || other_ip.is_empty() => "dangerously ambiguous",
                _ => continue,
            };
            messages.push(format!("{at}: {what} port definition with {}", other.at));
        }
    }
}
