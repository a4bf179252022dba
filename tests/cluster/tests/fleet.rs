//! Tests machines that share one configuration file with `joinToken` and `joinAddresses`. Each has a network namespace.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Program, eventually, mesh, named, step};
use serde_json::Value;
use tempfile::TempDir;

/// The namespace with the bridge. It has no route out.
const HUB: &str = "mesh-fleet";

/// Machine N has the address 10.92.0.N. The first three are the seeds.
const MACHINES: std::ops::RangeInclusive<u8> = 1..=5;

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn machines_with_one_file_form_one_cluster() {
    let mut fleet = Fleet::new().unwrap();
    let token = Program::new(mesh(), "token generate").run().unwrap().prints(&["meshboot1."]).unwrap();
    let other = Program::new(mesh(), "token generate").run().unwrap().prints(&["meshboot1."]).unwrap();

    step("the machines wait for a seed that has another token", || {
        fleet.configure(&token)?;
        [2, 4, 1].into_iter().try_for_each(|machine| fleet.boot(machine))?;
        [1, 2, 4].into_iter().try_for_each(|machine| fleet.waits(machine, "10.92.0.3 does not respond"))?;

        fleet.configure(&other)?;
        fleet.boot(3)?;
        fleet.waits(1, "10.92.0.3 does not have this joinToken")
    });
    step("they wait for a seed that is cut off, also after a crash and a reinstallation", || {
        fleet.set_link(3, "down")?;
        fleet.configure(&token)?;
        fleet.reinstall(1)?;
        [2, 3].into_iter().try_for_each(|machine| fleet.boot(machine))?;

        fleet.waits(1, "10.92.0.3 does not respond")?;
        fleet.waits(3, "10.92.0.1 does not respond, 10.92.0.2 does not respond")
    });

    let cluster = step("they form one cluster when the partition ends", || {
        fleet.set_link(3, "up")?;
        fleet.cluster_of(&[1, 2, 3, 4])
    });
    step("a reinstalled first machine waits while it is cut off, and then joins", || {
        fleet.set_link(1, "down")?;
        fleet.reinstall(1)?;
        fleet.waits(1, "10.92.0.2 does not respond, 10.92.0.3 does not respond")?;

        fleet.set_link(1, "up")?;
        ensure!(fleet.cluster_of(&[1, 2, 3, 4])? == cluster, "there is a new cluster");
        Ok(())
    });
    step("a revoked token admits no machine, and members restart with it", || {
        fleet.run(2, "token list").run()?.prints(&["valid until revoked"])?;
        fleet.run(2, &format!("token revoke {token}")).run()?.prints(&["revoked"])?;

        [5, 4].into_iter().try_for_each(|machine| fleet.boot(machine))?;
        fleet.waits(5, "was revoked")?;
        fleet.cluster_of(&[1, 2, 3, 4]).map(drop)
    });
    step("a regular token in the file admits it", || {
        let line = fleet.run(2, "token create").run()?.prints(&[])?;
        fleet.configure(line.split_whitespace().last().context("no token was printed")?)?;
        fleet.boot(5)?;
        ensure!(fleet.cluster_of(&[1, 2, 3, 4, 5])? == cluster, "there is a new cluster");
        Ok(())
    });
    step("no log has the token", || {
        let key = token.trim().rsplit('.').next().context("the token has no key")?;
        ensure!(MACHINES.into_iter().all(|machine| !fleet.log(machine).contains(key)));
        Ok(())
    });
}

struct Fleet {
    root: TempDir,
    processes: BTreeMap<u8, Child>,
}

impl Fleet {
    fn new() -> Result<Self> {
        let fleet = Self { root: tempfile::Builder::new().prefix("mesh-").tempdir()?, processes: BTreeMap::new() };
        delete_namespaces();

        ip(&format!("netns add {HUB}"))?;
        ip(&format!("-netns {HUB} link add lan up type bridge"))?;
        for machine in MACHINES {
            let namespace = format!("{HUB}-{machine}");
            ip(&format!("netns add {namespace}"))?;
            ip(&format!("-netns {HUB} link add port{machine} up master lan type veth peer eth0 netns {namespace}"))?;

            let address = format!("address add 10.92.0.{machine}/24 dev eth0");
            for command in ["link set lo up", "link set eth0 up", &address, "route add default via 10.92.0.254"] {
                ip(&format!("-netns {namespace} {command}"))?;
            }
        }
        Ok(fleet)
    }

    fn configure(&self, token: &str) -> Result<()> {
        let text = format!("joinToken: {}\njoinAddresses: [10.92.0.1, 10.92.0.2, 10.92.0.3]\n", token.trim());
        Ok(fs::write(self.root.path().join("config.yaml"), text)?)
    }

    fn set_link(&self, machine: u8, state: &str) -> Result<()> {
        ip(&format!("-netns {HUB} link set port{machine} {state}"))
    }

    /// Returns the directory with everything that a reinstallation erases.
    fn disk(&self, machine: u8) -> PathBuf {
        self.root.path().join(format!("disk-{machine}"))
    }

    fn log(&self, machine: u8) -> String {
        fs::read_to_string(self.root.path().join(format!("{machine}.log"))).unwrap_or_default()
    }

    fn kill(&mut self, machine: u8) -> Result<()> {
        if let Some(mut process) = self.processes.remove(&machine) {
            process.kill()?;
            process.wait()?;
        }
        Ok(())
    }

    /// Starts a machine, after a crash if it is running.
    fn boot(&mut self, machine: u8) -> Result<()> {
        self.kill(machine)?;
        let log =
            fs::File::options().create(true).append(true).open(self.root.path().join(format!("{machine}.log")))?;

        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{HUB}-{machine}")).arg(mesh());
        command.args(["up", "--no-pods", "--name", &format!("node-{machine}")]);
        command.arg("--config").arg(self.root.path().join("config.yaml"));
        command.arg("--data-dir").arg(self.disk(machine).join("mesh"));

        let process = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        self.processes.insert(machine, process);
        Ok(())
    }

    fn reinstall(&mut self, machine: u8) -> Result<()> {
        self.kill(machine)?;
        fs::remove_dir_all(self.disk(machine))?;
        self.boot(machine)
    }

    fn run(&self, machine: u8, arguments: &str) -> Program {
        let program = Program::new(Path::new("nsenter"), &format!("--net=/run/netns/{HUB}-{machine}")).arg(mesh());
        arguments.split_whitespace().fold(program, Program::arg).arg("--data-dir").arg(self.disk(machine).join("mesh"))
    }

    /// Waits until both `mesh status` and the log give this reason.
    fn waits(&self, machine: u8, reason: &str) -> Result<()> {
        let status = || self.run(machine, "status").run()?.fails_with(&["waiting for its cluster", reason]);
        eventually("the machine says why it waits", LIMIT, status)?;

        ensure!(self.log(machine).contains(reason), "the log of machine {machine} lacks {reason:?}");
        Ok(())
    }

    /// Waits until exactly these machines are the members of one cluster with several voters, and returns its ID.
    fn cluster_of(&self, machines: &[u8]) -> Result<Value> {
        eventually("one cluster", LIMIT, || {
            let mut clusters = Vec::new();
            for &machine in machines {
                let status: Value =
                    serde_json::from_str(&self.run(machine, "status --wait 1 -o json").run()?.prints(&[])?)?;
                let members = status["members"].as_array().context("no list of members")?;

                ensure!(members.len() == machines.len() && named(&status, "voter").len() >= 3, "{status}");
                clusters.push(status["cluster"].clone());
            }

            clusters.dedup();
            ensure!(clusters.len() == 1 && clusters[0].is_string(), "the clusters are {clusters:?}");
            Ok(clusters.remove(0))
        })
    }
}

impl Drop for Fleet {
    fn drop(&mut self) {
        for machine in MACHINES {
            // It may have exited already.
            let _ = self.kill(machine);
            if std::thread::panicking() {
                println!("--- machine {machine}\n{}", self.log(machine));
            }
        }
        delete_namespaces();
    }
}

fn ip(arguments: &str) -> Result<()> {
    Program::new(Path::new("ip"), arguments).run()?.prints(&[]).map(drop)
}

/// Deletes the namespaces that exist, including those of an interrupted run.
fn delete_namespaces() {
    for namespace in MACHINES.map(|machine| format!("{HUB}-{machine}")).chain([HUB.to_owned()]) {
        let _ = ip(&format!("netns delete {namespace}"));
    }
}
