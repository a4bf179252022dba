//! Assigns the x86-64 scenarios to machines, and runs as many machines as the host has room for.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{fs, panic, thread};

use anyhow::{Context, Result, anyhow};

use super::guest::Guest;
use super::node::Node;
use super::{clusters, containers, desktop, host_services, hosts, installer, iscsi, lifecycle, selinux, volumes};

/// A test that starts without pods, and restores the settings of the machine that it changes.
struct Scenario {
    name: &'static str,
    run: fn(&mut Node) -> Result<()>,
}

/// The scenarios in the order in which they run.
const SCENARIOS: &[Scenario] = &[
    Scenario { name: "upgrade", run: lifecycle::upgrade },
    Scenario { name: "apparmor", run: containers::apparmor },
    Scenario { name: "oci-spec", run: containers::oci_spec },
    Scenario { name: "umask", run: containers::umask },
    Scenario { name: "default-runtime", run: containers::default_runtime },
    Scenario { name: "systemd-in-pod", run: containers::systemd_in_pod },
    Scenario { name: "sidecar", run: containers::sidecar },
    Scenario { name: "crun", run: containers::crun },
    Scenario { name: "resolv-conf", run: host_services::resolv_conf },
    Scenario { name: "networkd", run: host_services::networkd },
    Scenario { name: "reboot", run: lifecycle::reboot },
    Scenario { name: "power-cut", run: lifecycle::power_cut },
    Scenario { name: "volume-xfs", run: volumes::on_xfs },
    Scenario { name: "volume-ext4", run: volumes::on_ext4 },
    Scenario { name: "volume-power-cut", run: volumes::power_cut },
    Scenario { name: "nfs", run: host_services::nfs },
    Scenario { name: "network-manager", run: host_services::network_manager },
    Scenario { name: "firewalld", run: host_services::firewalld },
    // This one is last, because it can leave the node tainted with memory pressure.
    Scenario { name: "memory", run: lifecycle::memory },
];

/// A test that changes the host permanently. It gets a fresh machine with one node.
struct HostScenario {
    name: &'static str,
    kernel_arguments: &'static str,
    run: fn(&mut Node) -> Result<()>,
}

const HOST_SCENARIOS: &[HostScenario] = &[
    HostScenario { name: "containerd-2", kernel_arguments: "", run: hosts::containerd_2 },
    HostScenario { name: iscsi::NAME, kernel_arguments: "", run: iscsi::volumes },
    HostScenario { name: "missing-features", kernel_arguments: "", run: hosts::missing_features },
    HostScenario { name: "selinux", kernel_arguments: selinux::KERNEL_ARGUMENTS, run: selinux::enforcing },
];

/// A test that creates its own cluster. It gets a fresh machine that has the package.
struct ClusterScenario {
    name: &'static str,
    run: fn(&mut Guest) -> Result<()>,
}

const CLUSTER_SCENARIOS: &[ClusterScenario] = &[
    ClusterScenario { name: "compose", run: clusters::compose },
    ClusterScenario { name: "mesh-dev", run: clusters::mesh_dev },
    ClusterScenario { name: "desktop", run: desktop::run },
];

/// The host memory that one QEMU process can reach, with its cache of translated code.
const MACHINE_MEMORY_KIB: usize = 3200 * 1024;

/// The host's files that the machines need.
pub(super) struct Inputs<'a> {
    pub(super) root: &'a Path,
    pub(super) image_dir: &'a Path,
    pub(super) kubectl: &'a Path,
    pub(super) package: &'a Path,
    /// The package that the shared machine starts with.
    pub(super) older_package: Option<&'a Path>,
    pub(super) csi_driver: Option<&'a Path>,
}

/// A machine and what runs on it.
enum Machine {
    Shared(Vec<&'static Scenario>),
    Host(&'static HostScenario),
    Cluster(&'static ClusterScenario),
    Installer,
}

pub(super) fn scenario_names() -> Vec<&'static str> {
    assign(|_| true).iter().flat_map(Machine::scenario_names).collect()
}

/// Runs the scenarios, and returns those that did not pass.
pub(super) fn run(selected: &[&str], inputs: &Inputs<'_>) -> Vec<&'static str> {
    let machines = assign(|name| selected.contains(&name));
    let next = AtomicUsize::new(0);

    let work = || {
        let mut failed = Vec::new();
        while let Some(machine) = machines.get(next.fetch_add(1, Ordering::Relaxed)) {
            failed.extend(machine.failures(inputs));
        }
        failed
    };

    let cores = thread::available_parallelism().map_or(1, usize::from);
    let meminfo = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    thread::scope(|scope| {
        let workers: Vec<_> = (0..concurrent_machines(cores, &meminfo)).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
            .collect()
    })
}

/// Returns how many machines can run at once. Without a known amount of memory, that is one.
fn concurrent_machines(cores: usize, meminfo: &str) -> usize {
    let available_kib: Option<usize> =
        meminfo.lines().find_map(|line| line.strip_prefix("MemAvailable:")?.split_whitespace().next()?.parse().ok());

    // A machine that counts instructions can use only one core.
    (available_kib.unwrap_or(0) / MACHINE_MEMORY_KIB).clamp(1, cores)
}

/// Prints a scenario's result, and returns its name if it failed.
pub(super) fn report(name: &'static str, started: Instant, result: Result<()>) -> Option<&'static str> {
    match result {
        Ok(()) => {
            println!("ok      {name} ({} s)", started.elapsed().as_secs());
            None
        }
        Err(error) => {
            println!("FAILED  {name}: {error:#}");
            Some(name)
        }
    }
}

/// Returns the machines that the selected scenarios need. The slowest come first, so that none runs alone at the end.
fn assign(is_selected: impl Fn(&str) -> bool) -> Vec<Machine> {
    let shared = SCENARIOS.iter().filter(|scenario| is_selected(scenario.name)).collect();
    let mut machines = vec![Machine::Shared(shared), Machine::Installer];
    machines.extend(CLUSTER_SCENARIOS.iter().map(Machine::Cluster));
    machines.extend(HOST_SCENARIOS.iter().map(Machine::Host));

    machines.retain(|machine| machine.scenario_names().into_iter().any(&is_selected));
    machines
}

impl Machine {
    fn name(&self) -> &'static str {
        match self {
            Self::Shared(_) => "shared",
            Self::Host(scenario) => scenario.name,
            Self::Cluster(scenario) => scenario.name,
            Self::Installer => installer::NAME,
        }
    }

    fn scenario_names(&self) -> Vec<&'static str> {
        match self {
            Self::Shared(scenarios) => scenarios.iter().map(|scenario| scenario.name).collect(),
            _ => vec![self.name()],
        }
    }

    /// Runs the machine, and returns the scenarios that failed or that it did not reach.
    fn failures(&self, inputs: &Inputs<'_>) -> Vec<&'static str> {
        let mut failed = self.scenario_names();

        let result = self.run(inputs, |name, started, result| {
            if report(name, started, result).is_none() {
                failed.retain(|other| *other != name);
            }
        });

        if let Err(error) = result {
            println!("FAILED  machine {}: {error:#}", self.name());
            // The machine can also fail after its last scenario.
            if failed.is_empty() {
                failed.push(self.name());
            }
        }

        failed
    }

    fn run(&self, inputs: &Inputs<'_>, mut finish: impl FnMut(&'static str, Instant, Result<()>)) -> Result<()> {
        let kernel_arguments = match self {
            Self::Host(scenario) => scenario.kernel_arguments,
            _ => "",
        };

        println!("booting machine {}", self.name());
        let mut guest = Guest::create(inputs.image_dir, self.name(), kernel_arguments)?;

        match self {
            Self::Shared(scenarios) => {
                let mut node = Node::install(guest, inputs.kubectl.to_owned(), inputs.package, inputs.older_package)?;
                for scenario in scenarios {
                    finish(scenario.name, Instant::now(), with_diagnostics(&mut node, scenario.run));
                    node.delete_pods()?;
                }
            }
            Self::Host(scenario) => {
                if let Some(driver) = inputs.csi_driver.filter(|_| scenario.name == iscsi::NAME) {
                    fs::copy(driver, guest.shared(iscsi::DRIVER_BINARY))
                        .with_context(|| format!("cannot read {}", driver.display()))?;
                }

                let mut node = Node::install(guest, inputs.kubectl.to_owned(), inputs.package, None)?;
                finish(scenario.name, Instant::now(), with_diagnostics(&mut node, scenario.run));
            }
            Self::Cluster(scenario) => {
                clusters::prepare(&guest, inputs.root, inputs.package)?;
                finish(scenario.name, Instant::now(), (scenario.run)(&mut guest));
            }
            Self::Installer => {
                finish(installer::NAME, Instant::now(), installer::run(&guest, inputs.root, inputs.package));
            }
        }

        Ok(())
    }
}

fn with_diagnostics(node: &mut Node, scenario: fn(&mut Node) -> Result<()>) -> Result<()> {
    scenario(node).map_err(|error| anyhow!("{error:#}\n{}", node.diagnostics()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_selected_scenarios_get_a_machine() {
        let assigned = |selected: &[&str]| -> Vec<Vec<&str>> {
            assign(|name| selected.contains(&name)).iter().map(Machine::scenario_names).collect()
        };

        assert_eq!(assigned(&["selinux", "memory", "nfs"]), [vec!["nfs", "memory"], vec!["selinux"]]);
        assert_eq!(assigned(&["installer", "compose"]), [["installer"], ["compose"]]);
    }

    #[test]
    fn cores_and_available_memory_limit_the_machines() {
        let meminfo = |gib: usize| format!("MemTotal:       67108864 kB\nMemAvailable:   {} kB\n", gib * 1024 * 1024);

        assert_eq!(concurrent_machines(2, &meminfo(32)), 2);
        assert_eq!(concurrent_machines(16, &meminfo(10)), 3);
        assert_eq!(concurrent_machines(16, &meminfo(2)), 1);
        assert_eq!(concurrent_machines(16, ""), 1);
    }
}
