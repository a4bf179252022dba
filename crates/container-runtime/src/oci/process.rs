//! The `process` section of an OCI spec: the command line, environment, identity and limits.

use std::collections::{BTreeSet, HashMap};
use std::path::Path;

use serde_json::{Value, json};

use super::{Input, PATH};
use crate::{AppArmor, ContainerSpec, ExecSpec, ImageConfig, RuntimeError};

/// The terminal type of a process with a terminal.
const TERM: &str = "TERM=xterm";

/// The highest soft limit on open files. Some programs allocate or close one entry per possible descriptor, and hang at
/// systemd's "infinity" of a billion.
const OPEN_FILES_SOFT_MAX: u64 = 1 << 20;

/// Builds the process of a container.
pub(super) fn build(input: &Input<'_>, capabilities: &[String]) -> Result<Value, RuntimeError> {
    let spec = input.spec;
    let security = &spec.security;

    let mut process = json!({
        "args": arguments(spec, input.image)?,
        "env": environment(spec, input.image),
        "cwd": working_dir(spec, input.image),
        "terminal": spec.tty,
        "user": { "uid": input.user.uid, "gid": input.user.gid, "additionalGids": groups(input) },
        // A non-root process loses these capabilities at `execve`, except for its binary's file capabilities. With
        // `noNewPrivileges`, the kernel grants file capabilities only if they were permitted before.
        "capabilities": { "bounding": capabilities, "effective": capabilities, "permitted": capabilities },
        "noNewPrivileges": security.no_new_privileges,
        // The container would otherwise inherit containerd's soft limit, which is 1,024 since containerd 2.
        "rlimits": [{
            "type": "RLIMIT_NOFILE",
            "soft": input.open_files_max.min(OPEN_FILES_SOFT_MAX),
            "hard": input.open_files_max,
        }],
    });

    match &security.app_armor {
        AppArmor::Unconfined => {}
        AppArmor::Profile(name) => process["apparmorProfile"] = json!(name),
        AppArmor::HostDefault => {
            let reason = "the default profile was not resolved".to_owned();
            return Err(RuntimeError::Invalid { field: "AppArmor profile", value: String::new(), reason });
        }
    }

    // Without a label, the policy moves the process to its privileged type.
    if !security.privileged
        && let Some(labels) = input.selinux
    {
        process["selinuxLabel"] = json!(labels.process.to_string());
    }

    if let Some(adjustment) = spec.resources.oom_score_adj {
        process["oomScoreAdj"] = json!(input.host.clamp_oom_score_adj(adjustment));
    }

    Ok(process)
}

/// Builds the process for an exec from the container's spec.
pub(crate) fn exec(container: &Value, spec: &ExecSpec) -> Result<Value, RuntimeError> {
    if spec.command.is_empty() {
        return Err(RuntimeError::Invalid { field: "command", value: String::new(), reason: "nothing to run".into() });
    }

    let mut process = container["process"].clone();
    process["args"] = json!(spec.command);
    process["terminal"] = json!(spec.tty);

    if spec.tty {
        let inherited = process["env"].as_array().into_iter().flatten().filter_map(Value::as_str);
        process["env"] = json!(merge_variables(inherited.chain([TERM])));
    }

    Ok(process)
}

/// Returns the command line. The pod's settings override the image's.
pub(crate) fn arguments(spec: &ContainerSpec, image: &ImageConfig) -> Result<Vec<String>, RuntimeError> {
    if !spec.command.is_empty() {
        return Ok([spec.command.as_slice(), &spec.args].concat());
    }

    // `ENTRYPOINT [""]` clears the entry point of a base image.
    let entrypoint: &[String] = if image.entrypoint == [""] { &[] } else { &image.entrypoint };
    let arguments = if spec.args.is_empty() { &image.command } else { &spec.args };
    if entrypoint.is_empty() && arguments.is_empty() {
        let reason = "neither the image nor the pod specifies a command; set command".to_owned();
        return Err(RuntimeError::Invalid { field: "image", value: spec.image.clone(), reason });
    }

    Ok([entrypoint, arguments].concat())
}

fn working_dir<'a>(spec: &'a ContainerSpec, image: &'a ImageConfig) -> &'a Path {
    let dir = spec.working_dir.as_deref().unwrap_or(Path::new(&image.working_dir));
    if dir.as_os_str().is_empty() { Path::new("/") } else { dir }
}

fn groups(input: &Input<'_>) -> BTreeSet<u32> {
    let security = &input.spec.security;

    // The primary group is also a supplemental group, so that a setgid binary cannot shed it (CVE-2023-25173).
    let mut groups = BTreeSet::from([input.user.gid]);
    groups.extend(&security.groups);
    if !security.strict_groups {
        groups.extend(&input.user.groups);
    }

    groups
}

/// Returns the default variables, overridden by the image's and then by the pod's.
fn environment(spec: &ContainerSpec, image: &ImageConfig) -> Vec<String> {
    let mut defaults = vec![PATH.to_owned()];
    if spec.tty {
        defaults.push(TERM.to_owned());
    }
    if !spec.hostname.is_empty() {
        defaults.push(format!("HOSTNAME={}", spec.hostname));
    }

    let of_pod: Vec<String> = spec.env.0.iter().map(|(name, value)| format!("{name}={value}")).collect();
    merge_variables(defaults.iter().chain(&image.env).chain(&of_pod).map(String::as_str))
}

/// Keeps the last value of each variable, in the order of first definition. An entry without `=` unsets the variable.
fn merge_variables<'a>(entries: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut merged = Vec::new();
    let mut positions = HashMap::new();

    for entry in entries {
        let name = entry.split_once('=').map_or(entry, |(name, _)| name);
        let position = *positions.entry(name).or_insert(merged.len());
        match merged.get_mut(position) {
            Some(earlier) => *earlier = entry,
            None => merged.push(entry),
        }
    }

    merged.into_iter().filter(|entry| entry.contains('=')).map(str::to_owned).collect()
}
