//! Turns a journal into the facts that are compared, without the values that depend on chance.

use std::sync::LazyLock;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use compare::Facts;
use regex::Regex;
use serde_json::Value;

use super::journal::{Journal, Milestone};
use super::settle::fails_to_start;
use crate::json::{items, remove, text};
use crate::kubelet::case::{Change, Container, HOOKS, Role, containers};

/// Status fields of which only the presence is compared: times, IDs and wording.
const OPAQUE_FIELDS: [&str; 6] =
    ["containerID", "finishedAt", "lastTransitionTime", "message", "startTime", "startedAt"];

/// Random parts of names and values: a volume's data directory, the token volume, and a termination log.
static RANDOM_NAME: LazyLock<Regex> = LazyLock::new(|| {
    Regex::new(r"(\.\.)[0-9][0-9_.]+|(kube-api-access-)[a-z0-9]{5}|(^host /containers/[^/]+/).+").expect("it is valid")
});

pub(super) fn collect(journal: &Journal, host: Facts, loop_device: u64) -> Facts {
    let mut facts = host;
    add_pod_status(&mut facts, journal);
    if journal.is_deleted {
        add_events(&mut facts, journal);
    }

    let containers = containers(&journal.pod);
    let mut created: Vec<_> = containers
        .iter()
        .filter_map(|Container { name, .. }| Some((journal.containers.get(*name)?.created?, *name)))
        .collect();
    created.sort_by_key(|(ticks, _)| *ticks);
    facts.insert("order of creation".into(), created.iter().map(|(_, name)| *name).collect::<Vec<_>>().join(" "));

    for (position, container) in containers.iter().enumerate() {
        let mut own = view(journal, container.name);
        add_container_status(&mut own, container);
        add_history(&mut own, journal, container.name);
        add_start_order(&mut own, journal, container.name, &containers[..position]);
        if container.role == Role::Sidecar {
            add_stop_order(&mut own, journal, container.name, &containers[position + 1..]);
        }
        facts.extend(own.into_iter().map(|(name, value)| (format!("{}: {name}", container.name), value)));
    }

    let replacements = replacements(journal, loop_device);
    facts.into_iter().map(|(name, value)| (normalize(name, &replacements), normalize(value, &replacements))).collect()
}

/// Returns the values that each node assigns by itself, and their placeholders.
fn replacements(journal: &Journal, loop_device: u64) -> Vec<(String, &'static str)> {
    let major = nix::sys::stat::major(loop_device);
    let minor = nix::sys::stat::minor(loop_device);
    let mut replacements =
        vec![(format!("type=6 device={loop_device:#x} "), "LOOP "), (format!("b {major}:{minor} "), "LOOP ")];

    replacements.extend(journal.pod["metadata"]["uid"].as_str().map(|uid| (uid.to_owned(), "UID")));
    if journal.pod["spec"]["hostNetwork"] != true {
        replacements.extend(journal.address.clone().map(|address| (address, "POD_IP")));
    }
    replacements
}

fn normalize(mut value: String, replacements: &[(String, &str)]) -> String {
    if value.starts_with("-----BEGIN CERTIFICATE-----") {
        return "a certificate".to_owned();
    }
    if let Some(token) = describe_token(&value) {
        return token;
    }

    for (assigned, placeholder) in replacements {
        if value.contains(assigned) {
            value = value.replace(assigned, placeholder);
        }
    }
    RANDOM_NAME.replace_all(&value, "${1}${2}${3}RANDOM").into_owned()
}

fn describe_token(token: &str) -> Option<String> {
    let payload = token.strip_prefix("eyJ")?.split('.').nth(1)?;
    let claims: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).ok()?).ok()?;
    let seconds = claims["exp"].as_i64()? - claims["iat"].as_i64()?;
    let pod = &claims["kubernetes.io"]["pod"]["name"];

    Some(format!("a token of {} in {pod} for {}, valid for {seconds}s", claims["sub"], claims["aud"]))
}

fn add_pod_status(facts: &mut Facts, journal: &Journal) {
    let mut status = journal.pod["status"].clone();
    for condition in items(&status["conditions"]) {
        let value = format!("{} {}", text(&condition["status"]), text(&condition["reason"]));
        facts.insert(format!("condition {}", text(&condition["type"])), value);
    }

    remove(&mut status, &["conditions", "containerStatuses", "initContainerStatuses", "ephemeralContainerStatuses"]);
    if status["phase"] == "Succeeded" || status["phase"] == "Failed" {
        // The kubelet's last update races with the removal of the sandbox.
        remove(&mut status, &["podIP", "podIPs"]);
        facts.remove("condition PodReadyToStartContainers");
    }
    add_fields(facts, status);

    // Whether a short run is reported at all is a matter of timing.
    let mut phases = journal.phases.clone();
    phases.retain(|phase| phase != "Running");
    facts.insert("phases other than Running".into(), phases.join(" "));
}

fn add_container_status(facts: &mut Facts, container: &Container<'_>) {
    let mut status = container.status.clone();
    if fails_to_start(container) {
        remove(&mut status, &["state", "restartCount"]);
    }
    // These two reasons alternate.
    if status["state"]["waiting"]["reason"] == "ImagePullBackOff" {
        status["state"]["waiting"]["reason"] = "ErrImagePull".into();
    }

    for state in ["state", "lastState"] {
        let exit = &status[state]["terminated"];
        if exit["reason"] == "Completed" || exit["reason"] == "Error" {
            facts.insert(format!("status {state} message"), text(&exit["message"]).to_owned());
        }
    }
    add_fields(facts, status);
}

fn add_fields(facts: &mut Facts, mut status: Value) {
    hide_opaque_fields(&mut status);
    for (name, value) in status.as_object().into_iter().flatten() {
        facts.insert(format!("status {name}"), value.to_string());
    }
}

fn hide_opaque_fields(value: &mut Value) {
    let Some(fields) = value.as_object_mut() else { return };
    fields.retain(|_, field| !field.is_null());

    for (name, field) in fields {
        if OPAQUE_FIELDS.contains(&name.as_str()) {
            *field = "*".into();
        }
        hide_opaque_fields(field);
    }
}

fn add_events(facts: &mut Facts, journal: &Journal) {
    let failed_a_probe = journal.case.changes.iter().any(|change| matches!(change, Change::FailProbe(..)));
    let keeps_restarting = containers(&journal.pod).iter().any(fails_to_start);

    for event in journal.events.keys() {
        let is_chance = match event.as_str() {
            // Reported only if a sync happens to fall into the delay.
            "Warning BackOff" | "Normal BackOff" => true,
            // Any probe can run just before its container listens, or just after it has exited.
            "Warning Unhealthy" => !failed_a_probe,
            // Both nodes drop a pod's events after a burst of 25, which the restarts can use up.
            "Normal Killing" => keeps_restarting,
            _ => false,
        };
        if !is_chance {
            facts.insert(format!("event {event}"), "reported".into());
        }
    }
}

/// Returns what the main process sees, and what the probes and hooks see differently.
fn view(journal: &Journal, container: &str) -> Facts {
    let Some(inside) = journal.containers.get(container) else { return Facts::new() };
    let mut facts = inside.view.clone();

    if let Some(content) = facts.get_mut("content /etc/resolv.conf") {
        *content = sort_options(content);
    }

    for (name, id) in &mut facts {
        let Some(kind) = name.strip_prefix("namespace ") else { continue };
        let running = journal.containers.iter().filter(|(_, other)| other.process.is_some());
        let sharing = running.filter(|(_, other)| other.view.get(name) == Some(id)).map(|(other, _)| other);

        *id = if std::fs::read_link(format!("/proc/self/ns/{kind}")).is_ok_and(|own| own.as_os_str() == id.as_str()) {
            "the node's".to_owned()
        } else if inside.process.is_some() {
            format!("of {:?}", sharing.collect::<Vec<_>>())
        } else {
            // The kernel reuses the IDs of namespaces that are gone.
            "not the node's".to_owned()
        };
    }

    for (field, call) in &inside.call_views {
        // A container that has exited may or may not have been probed.
        if inside.process.is_none() && !HOOKS.contains(&field.as_str()) {
            continue;
        }

        let different = call.iter().filter(|(name, value)| inside.view.get(*name) != Some(value));
        facts.extend(different.map(|(name, value)| (format!("{field} {name}"), value.clone())));
        if call.contains_key("arguments") {
            let lost = inside.view.keys().filter(|name| name.starts_with("env ") && !call.contains_key(*name));
            facts.extend(lost.map(|name| (format!("{field} {name}"), "unset".to_owned())));
        }
    }

    facts
}

/// Sorts the last line of a `resolv.conf`. The kubelet writes the options in random order.
fn sort_options(content: &str) -> String {
    let Some((start, options)) = content.split_once("options ") else { return content.to_owned() };
    let mut options: Vec<&str> = options.trim_end().split(' ').collect();
    options.sort_unstable();

    format!("{start}options {}", options.join(" "))
}

/// Adds a container's milestones, except for those that run concurrently with the others.
fn add_history(facts: &mut Facts, journal: &Journal, container: &str) {
    let mut history = Vec::new();
    for (_, milestone) in journal.milestones.iter().filter(|(name, _)| name == container) {
        match milestone {
            Milestone::Called(field) if field != "preStop" => {}
            Milestone::Returned(field) if field == "startupProbe" => {}
            _ => history.push(format!("{milestone:?}").replace('"', "")),
        }
    }

    facts.insert("history".into(), history.join(" "));
}

/// Adds each step that was still unfinished when a later step, which should wait for it, first happened.
fn add_start_order(facts: &mut Facts, journal: &Journal, container: &str, earlier: &[Container<'_>]) {
    let first = |name: &str, wanted: &Milestone| {
        journal.milestones.iter().position(|(other, milestone)| other == name && milestone == wanted)
    };
    let mut check = |step: &Milestone, other: &str, prerequisite: &Milestone| {
        if first(container, step).is_some_and(|position| Some(position) < first(other, prerequisite)) {
            facts.insert(format!("order {step:?} before {prerequisite:?}"), format!("of {other}"));
        }
    };

    let hook_returned = Milestone::Returned("postStart".into());
    let started_up = Milestone::Returned("startupProbe".into());
    for other in earlier {
        check(&Milestone::Started, other.name, &hook_returned);
        match other.role {
            Role::Init => check(&Milestone::Started, other.name, &Milestone::Exited(0)),
            Role::Sidecar => check(&Milestone::Started, other.name, &started_up),
            Role::App | Role::Ephemeral => {}
        }
    }

    check(&Milestone::Called("startupProbe".into()), container, &hook_returned);
    for probe in ["readinessProbe", "livenessProbe"] {
        check(&Milestone::Called(probe.into()), container, &hook_returned);
        check(&Milestone::Called(probe.into()), container, &started_up);
    }
}

/// Adds the later containers that exited in an orderly way only after a sidecar's last signal.
fn add_stop_order(facts: &mut Facts, journal: &Journal, sidecar: &str, later: &[Container<'_>]) {
    let is_signal =
        |(name, milestone): &(String, Milestone)| name == sidecar && matches!(milestone, Milestone::Signaled(_));
    let Some(signal) = journal.milestones.iter().rposition(is_signal) else { return };

    for (name, milestone) in &journal.milestones[signal..] {
        let is_awaited = later.iter().any(|other| other.name == name && other.role != Role::Ephemeral);
        if is_awaited && matches!(milestone, Milestone::Exited(_)) {
            facts.insert(format!("order Signaled before the exit of {name}"), "true".into());
        }
    }
}
