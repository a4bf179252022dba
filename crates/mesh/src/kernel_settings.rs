//! Applies the kernel settings that the kubelet sets at its start (ADR 165).
//!
//! No namespace confines them, and one reboots the machine after a kernel oops. They are therefore applied only by the
//! machine's own systemd service, and never by a trial in a terminal, a sandbox, a test or a container.

use std::os::unix::process::parent_id;
use std::path::Path;
use std::{env, fs, io};

use tracing::{info, warn};

/// The kernel gives the machine's PID namespace this fixed number.
const INITIAL_PID_NAMESPACE: &str = "pid:[4026531836]";

const SETTINGS: [(&str, Desired); 6] = [
    // Cgroups limit memory. The kernel's heuristic would fail the fork of a large process, such as Redis.
    ("vm.overcommit_memory", Desired::Exactly(1)),
    ("vm.panic_on_oom", Desired::Exactly(0)),
    // A broken kernel reboots after ten seconds, instead of hanging.
    ("kernel.panic", Desired::Exactly(10)),
    ("kernel.panic_on_oops", Desired::Exactly(1)),
    // Each container has a keyring.
    ("kernel.keys.root_maxkeys", Desired::AtLeast(1_000_000)),
    ("kernel.keys.root_maxbytes", Desired::AtLeast(25_000_000)),
];

#[derive(Clone, Copy)]
enum Desired {
    Exactly(i64),
    AtLeast(i64),
}

/// Applies the settings if this process is the machine's service. Pods can run without them, so a failure is a warning.
pub(crate) fn apply_on_real_node() {
    let is_service = env::var_os("INVOCATION_ID").is_some() && parent_id() == 1;
    apply(Path::new("/"), is_service);
}

fn apply(root: &Path, is_service: bool) {
    if !is_service || !is_on_systemd_host(root) {
        info!("leaving the kernel settings unchanged, because this node is not the machine's systemd service");
        return;
    }

    for (name, desired) in SETTINGS {
        if let Err(error) = set(root, name, desired) {
            warn!(%error, name, "cannot change a kernel setting; set `tuneKernel: false` to leave them all unchanged");
        }
    }
}

/// A container with its own systemd has another PID namespace, and a sandbox has another network namespace.
fn is_on_systemd_host(root: &Path) -> bool {
    let link = |path: &str| fs::read_link(root.join(path)).ok();
    let network = link("proc/self/ns/net");

    root.join("run/systemd/system").is_dir()
        && link("proc/self/ns/pid").as_deref() == Some(Path::new(INITIAL_PID_NAMESPACE))
        && network.is_some()
        && network == link("proc/1/ns/net")
}

fn set(root: &Path, name: &str, desired: Desired) -> io::Result<()> {
    let path = root.join("proc/sys").join(name.replace('.', "/"));
    let old: i64 = fs::read_to_string(&path)?.trim().parse().map_err(io::Error::other)?;

    let new = match desired {
        Desired::Exactly(value) => value,
        Desired::AtLeast(value) => value.max(old),
    };
    if new != old {
        fs::write(path, new.to_string())?;
        info!(name, old, new, "changed a kernel setting");
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    /// Each file's value before and after. The missing `vm/panic_on_oom` must not hold back the others.
    const FILES: [(&str, &str, &str); 5] = [
        ("vm/overcommit_memory", "0\n", "1"),
        ("kernel/panic", "-1\n", "10"),
        ("kernel/panic_on_oops", "0\n", "1"),
        ("kernel/keys/root_maxkeys", "200\n", "1000000"),
        ("kernel/keys/root_maxbytes", "99000000\n", "99000000\n"),
    ];

    #[test]
    fn only_the_service_of_a_machine_changes_the_kernel() {
        let cases = [
            ("machine", true, "run/systemd/system", INITIAL_PID_NAMESPACE, "net:[1]"),
            ("terminal", false, "run/systemd/system", INITIAL_PID_NAMESPACE, "net:[1]"),
            ("sandbox", true, "run/systemd/system", INITIAL_PID_NAMESPACE, "net:[2]"),
            ("container with systemd", true, "run/systemd/system", "pid:[4026532500]", "net:[1]"),
            ("container in the host's namespaces", true, "run", INITIAL_PID_NAMESPACE, "net:[1]"),
        ];

        for (case, is_service, run_dir, pid_namespace, network) in cases {
            let root = tempfile::tempdir().unwrap();
            let path = |relative: &str| root.path().join(relative);
            for dir in [run_dir, "proc/self/ns", "proc/1/ns", "proc/sys/vm", "proc/sys/kernel/keys"] {
                fs::create_dir_all(path(dir)).unwrap();
            }

            symlink(pid_namespace, path("proc/self/ns/pid")).unwrap();
            symlink(network, path("proc/self/ns/net")).unwrap();
            symlink("net:[1]", path("proc/1/ns/net")).unwrap();
            for (file, before, _) in FILES {
                fs::write(path("proc/sys").join(file), before).unwrap();
            }

            apply(root.path(), is_service);

            for (file, before, after) in FILES {
                let expected = if case == "machine" { after } else { before };
                assert_eq!(fs::read_to_string(path("proc/sys").join(file)).unwrap(), expected, "{case}: {file}");
            }
        }
    }
}
