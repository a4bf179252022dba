//! Assigns the x86-64 scenarios to machines, and runs one machine on each core.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;
use std::{fs, panic, thread};

use anyhow::{Context, Result, anyhow};

use super::guest::Guest;
use super::node::Node;
use super::{clusters, containers, desktop, host_services, hosts, installer, iscsi, lifecycle, selinux, volumes};

/// A test that starts without pods, and restores the settings of the machine that it changes.
type Scenario = (&'static str, fn(&mut Node) -> Result<()>);

/// The scenarios in the order in which they run.
const SCENARIOS: &[Scenario] = &[
    ("upgrade", lifecycle::upgrade),
    ("apparmor", containers::apparmor),
    ("oci-spec", containers::oci_spec),
    ("umask", containers::umask),
    ("default-runtime", containers::default_runtime),
    ("systemd-in-pod", containers::systemd_in_pod),
    ("sidecar", containers::sidecar),
    ("crun", containers::crun),
    ("resolv-conf", host_services::resolv_conf),
    ("networkd", host_services::networkd),
    ("reboot", lifecycle::reboot),
    ("power-cut", lifecycle::power_cut),
    ("volume-xfs", volumes::on_xfs),
    ("volume-ext4", volumes::on_ext4),
    ("volume-power-cut", volumes::power_cut),
    ("nfs", host_services::nfs),
    ("network-manager", host_services::network_manager),
    ("firewalld", host_services::firewalld),
    // This one is last, because it can leave the node tainted with memory pressure.
    ("memory", lifecycle::memory),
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
type ClusterScenario = (&'static str, fn(&mut Guest) -> Result<()>);

const CLUSTER_SCENARIOS: &[ClusterScenario] =
    &[("compose", clusters::compose), ("mesh-dev", clusters::mesh_dev), ("desktop", desktop::run)];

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

    // A machine that counts instructions can use only one core.
    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|cause| panic::resume_unwind(cause)))
            .collect()
    })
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
    let mut machines = vec![Machine::Shared(SCENARIOS.iter().filter(|(name, _)| is_selected(name)).collect())];
    machines.extend(CLUSTER_SCENARIOS.iter().map(Machine::Cluster));
    machines.push(Machine::Installer);
    machines.extend(HOST_SCENARIOS.iter().map(Machine::Host));

    machines.retain(|machine| machine.scenario_names().into_iter().any(&is_selected));
    machines
}

impl Machine {
    fn name(&self) -> &'static str {
        match self {
            Self::Shared(_) => "shared",
            Self::Host(scenario) => scenario.name,
            Self::Cluster((name, _)) => name,
            Self::Installer => installer::NAME,
        }
    }

    fn scenario_names(&self) -> Vec<&'static str> {
        match self {
            Self::Shared(scenarios) => scenarios.iter().map(|(name, _)| *name).collect(),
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
                for (name, scenario) in scenarios {
                    finish(name, Instant::now(), with_diagnostics(&mut node, *scenario));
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
            Self::Cluster((name, scenario)) => {
                clusters::prepare(&guest, inputs.root, inputs.package)?;
                finish(name, Instant::now(), scenario(&mut guest));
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
        assert_eq!(assigned(&["installer", "compose"]), [["compose"], ["installer"]]);
    }
}
