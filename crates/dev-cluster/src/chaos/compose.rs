//! Fault injection for clusters started with `docker compose up`.
//!
//! Containers are found by the project label and accessed through `docker` and `/proc`, so the engine must run on this
//! machine. Containers without the label `mesh.chaos=allowed` require `--yes-break-it`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, bail, ensure};
use api_json::Value;
use chaos_checker::Machine;

use super::node::{NodeHandle, require_root};
use crate::dev::processes::{self, NamespaceId};

/// Where each project's active faults are stored. A reboot clears both the faults and this directory.
const RUN: &str = "/run/mesh-chaos";

/// The label that opts a container in to fault injection.
const OPT_IN_LABEL: (&str, &str) = ("mesh.chaos", "allowed");

/// The data directory inside a container, which is the default of `mesh`.
pub(super) const DATA_DIR: &str = "var/lib/mesh";

/// The hooks file inside a container (`chaosHooks`).
const HOOKS: &str = "run/mesh/chaos-hooks.json";

/// A Docker Compose project.
pub(crate) struct Compose {
    /// The project name.
    pub(crate) project: String,
    /// The paths of running containers, because a run polls them and `docker` is slow.
    machines: Mutex<BTreeMap<String, (Machine, NamespaceId)>>,
}

struct Container {
    id: String,
    name: String,
    /// 0 if the container is not running.
    pid: i64,
    address: IpAddr,
    opted_in: bool,
}

impl Compose {
    /// Opens the project. Fails if a container has not opted in, unless `yes_break_it` is set.
    pub(super) fn open(project: &str, yes_break_it: bool) -> Result<Self> {
        require_root()?;

        let compose = Self { project: project.to_owned(), machines: Mutex::default() };
        let containers = compose.containers()?;
        ensure!(!containers.is_empty(), "Compose project {project:?} not found: start it with `docker compose up`");

        let unlabeled: Vec<_> = containers
            .iter()
            .filter(|container| !container.opted_in)
            .map(|container| container.name.as_str())
            .collect();
        let (label, value) = OPT_IN_LABEL;
        ensure!(
            yes_break_it || unlabeled.is_empty(),
            "containers {} of {project:?} lack the label {label}={value} and may be production nodes: add the \
             label, or pass --yes-break-it",
            unlabeled.join(", ")
        );

        Ok(compose)
    }

    pub(super) fn dir(&self) -> PathBuf {
        PathBuf::from(RUN).join(&self.project)
    }

    fn containers(&self) -> Result<Vec<Container>> {
        let filter = format!("label=com.docker.compose.project={}", self.project);
        let ids = docker(&["ps", "--all", "--quiet", "--no-trunc", "--filter", &filter])?;
        let ids: Vec<&str> = ids.split_whitespace().collect();
        if ids.is_empty() {
            return Ok(Vec::new());
        }

        let inspected: Vec<Value> = serde_json::from_str(&docker(&[["inspect"].as_slice(), &ids].concat())?)?;
        let mut containers: Vec<_> = inspected.iter().map(container).collect::<Result<_>>()?;
        containers.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(containers)
    }

    fn container(&self, node: &str) -> Result<Container> {
        let matching = self.containers()?.into_iter().find(|container| container.name == node);
        matching.with_context(|| format!("Compose project {:?} has no service {node:?}", self.project))
    }

    pub(super) fn nodes(&self) -> Result<Vec<NodeHandle>> {
        Ok(self.containers()?.iter().map(Container::handle).collect())
    }

    pub(super) fn handle(&self, node: &str) -> Result<NodeHandle> {
        Ok(self.container(node)?.handle())
    }

    pub(super) fn machine(&self, node: &str) -> Result<Machine> {
        let machines = || self.machines.lock().unwrap_or_else(PoisonError::into_inner);

        // The paths contain a process ID, which is valid while it leads to the same namespace.
        if let Some((machine, id)) = machines().get(node)
            && processes::namespace(&machine.namespace) == Some(*id)
        {
            return Ok(machine.clone());
        }

        let container = self.container(node)?;
        let machine = Machine { namespace: container.handle().namespace, data_dir: container.root().join(DATA_DIR) };
        if let Some(id) = processes::namespace(&machine.namespace) {
            machines().insert(node.to_owned(), (machine.clone(), id));
        }
        Ok(machine)
    }

    pub(super) fn kill(&self, node: &str) -> Result<()> {
        let container = self.container(node)?;
        if container.pid == 0 {
            return Ok(());
        }

        docker(&["kill", &container.id]).map(drop)
    }

    pub(super) fn start(&self, node: &str) -> Result<()> {
        docker(&["start", &self.container(node)?.id]).map(drop)
    }
}

impl Container {
    /// Returns the host path of the container's root file system.
    fn root(&self) -> PathBuf {
        PathBuf::from(format!("/proc/{}/root", self.pid))
    }

    fn handle(&self) -> NodeHandle {
        NodeHandle {
            site: None,
            name: self.name.clone(),
            address: self.address,
            namespace: PathBuf::from(format!("/proc/{}/ns/net", self.pid)),
            hooks: self.root().join(HOOKS),
        }
    }
}

/// Parses one element of the output of `docker inspect`.
fn container(inspected: &Value) -> Result<Container> {
    let labels = &inspected["Config"]["Labels"];
    let name = labels["com.docker.compose.service"].as_str().context("container has no Compose service label")?;

    let networks = inspected["NetworkSettings"]["Networks"].as_object();
    // A stopped container only has its configured static address.
    let addresses = networks.into_iter().flat_map(|networks| networks.values()).flat_map(|network| {
        [network["IPAddress"].as_str(), network["IPAMConfig"]["IPv4Address"].as_str()].into_iter().flatten()
    });
    let address = addresses.filter_map(|text| text.parse().ok()).next();

    let (label, value) = OPT_IN_LABEL;
    Ok(Container {
        id: inspected["Id"].as_str().context("container has no ID")?.to_owned(),
        name: name.to_owned(),
        pid: inspected["State"]["Pid"].as_i64().unwrap_or(0),
        address: address.with_context(|| format!("{name} has no IP address: set ipv4_address in the Compose file"))?,
        opted_in: labels[label] == value,
    })
}

fn docker(args: &[&str]) -> Result<String> {
    let output = Command::new("docker").args(args).output().context("cannot run docker")?;
    if !output.status.success() {
        bail!("docker {}: {}", args.join(" "), String::from_utf8_lossy(&output.stderr).trim());
    }
    Ok(String::from_utf8(output.stdout)?)
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    fn check(pid: i64, address: &str, static_address: &str, label: &str) -> Option<(i64, String, bool)> {
        let inspected = json!({
            "Id": "abc",
            "State": { "Pid": pid },
            "Config": { "Labels": { "com.docker.compose.service": "node-1", "mesh.chaos": label } },
            "NetworkSettings": { "Networks": { "mesh": {
                "IPAddress": address, "IPAMConfig": { "IPv4Address": static_address },
            } } },
        });
        container(&inspected).ok().map(|one| (one.pid, one.address.to_string(), one.opted_in))
    }

    #[test]
    fn parses_running_and_stopped_containers_and_opt_in_label() {
        assert_eq!(check(7, "10.0.0.2", "10.0.0.3", "allowed"), Some((7, "10.0.0.2".into(), true)));
        assert_eq!(check(0, "", "10.0.0.3", "yes"), Some((0, "10.0.0.3".into(), false)));
        assert_eq!(check(0, "", "", "allowed"), None);
    }
}
