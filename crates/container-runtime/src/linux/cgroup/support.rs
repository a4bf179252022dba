//! Finds the cgroup features that the host lacks, and keeps the optional ones out of OCI specs.
//!
//! A feature is present if its file appears in a cgroup that Mesh has created. The kernel's lists of controllers do not
//! show whether one can be enabled, or whether it was built with CFS bandwidth control.

use std::path::{Path, PathBuf};

use serde_json::Value;

use super::{Cgroups, relative};
use crate::{HostPart, HostProblem, Resources};

/// A controller's file under each cgroup version.
struct Feature {
    controller: &'static str,
    v1_file: &'static str,
    v2_file: &'static str,
}

const MEMORY: Feature = Feature { controller: "memory", v1_file: "memory.limit_in_bytes", v2_file: "memory.max" };
const CPU_WEIGHT: Feature = Feature { controller: "cpu", v1_file: "cpu.shares", v2_file: "cpu.weight" };
const CPU_QUOTA: Feature = Feature { controller: "cpu", v1_file: "cpu.cfs_quota_us", v2_file: "cpu.max" };
const PIDS: Feature = Feature { controller: "pids", v1_file: "pids.max", v2_file: "pids.max" };

const MEMORY_FIX: &str = "add `cgroup_enable=memory cgroup_memory=1` to the kernel command line \
    (/boot/firmware/cmdline.txt on a Raspberry Pi) and reboot; in a container, delegate the controller to it";

const MOUNT_FIX: &str = "mount a writable cgroup filesystem: `mount -t cgroup2 none /sys/fs/cgroup`; a container needs \
    --privileged";

impl Cgroups {
    /// Creates `cgroup` like a pod's, and returns what is missing from it. The caller removes the cgroup.
    pub(crate) fn check(&self, cgroup: &Path) -> Vec<HostProblem> {
        match self.set_limits(cgroup, &Resources::default()) {
            Ok(()) => self.problems(cgroup),
            Err(error) => vec![blocker(&format!("cannot create a cgroup: {error}"), MOUNT_FIX)],
        }
    }

    /// Returns a problem for each cgroup controller that pods need and that is missing for `cgroup`.
    fn problems(&self, cgroup: &Path) -> Vec<HostProblem> {
        let enable = |controller: &str| {
            format!("enable and mount the {controller} controller, and check /proc/cmdline for cgroup_disable")
        };

        // Cgroup v2 has this controller's function built in. OCI runtimes do not start a container without it.
        if self.hierarchy("devices").is_none() {
            return vec![blocker("neither cgroup v2 nor the devices controller of cgroup v1 is mounted", MOUNT_FIX)];
        }

        let mut problems = Vec::new();
        if self.lacks(&MEMORY, cgroup) {
            problems.push(match self {
                Self::Unified(_) => blocker("the memory cgroup controller is missing", MEMORY_FIX),
                // Release 0.2.0 ran pods on such a host, and an upgrade must not evict them.
                Self::PerController(_) => {
                    warning("the memory cgroup controller is missing, so pods with a memory limit fail", MEMORY_FIX)
                }
            });
        }

        if self.lacks(&CPU_WEIGHT, cgroup) {
            let message = "the cpu cgroup controller is missing, so CPU requests and limits are not enforced";
            problems.push(warning(message, &enable("cpu")));
        } else if self.lacks(&CPU_QUOTA, cgroup) {
            let message = "the cpu cgroup controller has no quotas, so CPU limits are not enforced";
            problems.push(warning(message, "install a kernel with CONFIG_CFS_BANDWIDTH"));
        }

        if self.lacks(&PIDS, cgroup) {
            let message = "the pids cgroup controller is missing, so a pod can use up the host's process IDs";
            problems.push(warning(message, &enable("pids")));
        }

        for (controller, effect) in [("cpuacct", "CPU usage is not measured"), ("freezer", "backups cannot pause pods")]
        {
            if self.hierarchy(controller).is_none() {
                let message = format!("the {controller} cgroup controller is missing, so {effect}");
                problems.push(warning(&message, &enable(controller)));
            }
        }

        problems
    }

    /// Removes the CPU and PID settings that this host cannot enforce from a container's OCI `linux.resources`, because
    /// the OCI runtime would reject them. A memory limit is never removed.
    pub(crate) fn omit_unsupported(&self, container_cgroup: &Path, resources: &mut Value) {
        let Some(pod_cgroup) = container_cgroup.parent() else { return };
        let Some(resources) = resources.as_object_mut() else { return };

        if self.lacks(&PIDS, pod_cgroup) {
            resources.remove("pids");
        }
        if self.lacks(&CPU_WEIGHT, pod_cgroup) {
            resources.remove("cpu");
        }
        if self.lacks(&CPU_QUOTA, pod_cgroup)
            && let Some(Value::Object(cpu)) = resources.get_mut("cpu")
        {
            cpu.remove("quota");
            cpu.remove("period");
        }
    }

    /// Returns whether a feature is known to be missing. A cgroup that does not exist yet proves nothing.
    fn lacks(&self, feature: &Feature, cgroup: &Path) -> bool {
        let Some(hierarchy) = self.hierarchy(feature.controller) else { return true };
        let dir = hierarchy.join(relative(cgroup));
        let file = if self.is_unified() { feature.v2_file } else { feature.v1_file };

        dir.exists() && !dir.join(file).exists()
    }

    /// Returns the mount point that would have a controller, or `None` if a v1 controller is not mounted.
    pub(super) fn hierarchy(&self, controller: &str) -> Option<PathBuf> {
        match self {
            Self::Unified(root) => Some(root.clone()),
            // systemd leaves an empty directory for a controller that it could not mount.
            Self::PerController(root) => Some(root.join(controller)).filter(|dir| dir.join("tasks").exists()),
        }
    }
}

fn blocker(message: &str, fix: &str) -> HostProblem {
    HostProblem { blocks_pods: true, ..warning(message, fix) }
}

fn warning(message: &str, fix: &str) -> HostProblem {
    HostProblem { part: HostPart::Cgroups, blocks_pods: false, message: message.to_owned(), fix: fix.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use serde_json::json;
    use tempfile::TempDir;

    use super::*;

    const V2: &str = "cgroup.controllers pod/memory.max pod/cpu.weight pod/cpu.max pod/pids.max";
    const V1: &str = "devices/tasks freezer/tasks cpuacct/tasks memory/tasks memory/pod/memory.limit_in_bytes \
        cpu/tasks cpu/pod/cpu.shares cpu/pod/cpu.cfs_quota_us pids/tasks pids/pod/pids.max";

    /// Creates the files whose path does not contain `missing`, and all directories.
    fn host(files: &str, missing: &str) -> TempDir {
        let root = tempfile::tempdir().unwrap();
        for file in files.split_whitespace() {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            if !file.contains(missing) {
                fs::write(path, "").unwrap();
            }
        }
        root
    }

    #[test]
    fn each_missing_controller_is_reported_once() {
        for (files, missing, blocks_pods, text) in [
            (V2, "memory", true, "cgroup_enable=memory"),
            (V2, "cpu", false, "CPU requests and limits"),
            (V2, "cpu.max", false, "CONFIG_CFS_BANDWIDTH"),
            (V2, "pids", false, "process IDs"),
            (V1, "memory", false, "cgroup_enable=memory"),
            (V1, "cpu/", false, "CPU requests and limits"),
            (V1, "quota", false, "CONFIG_CFS_BANDWIDTH"),
            (V1, "pids", false, "process IDs"),
            (V1, "cpuacct", false, "not measured"),
            (V1, "freezer", false, "backups"),
            (V1, "devices", true, "devices controller"),
            (V1, "/", true, "mount -t cgroup2"),
        ] {
            let root = host(files, missing);
            let problems = Cgroups::at(root.path()).problems(Path::new("/pod"));

            assert_eq!(problems.len(), 1, "{missing}: {problems:?}");
            assert_eq!(problems[0].blocks_pods, blocks_pods, "{missing}");
            assert!(problems[0].to_string().contains(text), "{problems:?}");
        }
    }

    #[test]
    fn only_unsupported_cpu_and_pid_settings_are_omitted() {
        let all = json!({ "cpu": { "shares": 2, "quota": 1, "period": 1 }, "memory": {}, "pids": {} });

        for (files, missing, cgroup, expected) in [
            (V1, "memory", "/pod/c", all.clone()),
            (V2, "pod", "/not-created/c", all.clone()),
            (V2, "pod", "/pod/c", json!({ "memory": {} })),
            (V1, "tasks", "/pod/c", json!({ "memory": {} })),
            (V1, "quota", "/pod/c", json!({ "cpu": { "shares": 2 }, "memory": {}, "pids": {} })),
        ] {
            let root = host(files, missing);
            let mut resources = all.clone();
            Cgroups::at(root.path()).omit_unsupported(Path::new(cgroup), &mut resources);

            assert_eq!(resources, expected, "{missing} {cgroup}");
        }
    }
}
