//! Installs missing system packages with apt, or prints the command for another package manager.

use std::process::Command;

use anyhow::{Result, bail, ensure};

use crate::system;

/// A required program and the package that provides it.
#[derive(Clone, Copy, Debug)]
pub struct RequiredTool {
    /// The binary to find on the `PATH`.
    pub program: &'static str,
    /// The package's name in Debian and Ubuntu.
    pub package: &'static str,
    /// What the program is used for.
    pub reason: &'static str,
}

/// The programs needed to build Mesh and to run nodes.
pub const PACKAGES: &[RequiredTool] = &[
    RequiredTool { program: "protoc", package: "protobuf-compiler", reason: "builds containerd's client" },
    RequiredTool { program: "containerd", package: "containerd", reason: "runs containers" },
    RequiredTool { program: "runc", package: "runc", reason: "runs containers" },
    RequiredTool { program: "nft", package: "nftables", reason: "forwards Service traffic to pods" },
    RequiredTool { program: "ip", package: "iproute2", reason: "connects the nodes on one machine" },
    RequiredTool { program: "busybox", package: "busybox-static", reason: "is the content of a test image" },
];

/// The proxy that the ingress is compared with.
pub const NGINX: RequiredTool =
    RequiredTool { program: "nginx", package: "nginx", reason: "is a reference for the ingress" };

/// Packages that other distributions lack under these names. There, the tests that need them are reported as skipped.
const APT_ONLY: [&str; 4] = ["bindfs", "docker-registry", "patroni", "pebble"];

const APT_INSTALL: &str = "apt-get install --no-install-recommends --no-remove -y";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Manager {
    Apt,
    Dnf,
    Pacman,
}

impl Manager {
    /// Identifies the distribution's package manager from `/etc/os-release`. The `PATH` would mislead, because
    /// distributions package each other's managers.
    fn of(os_release: &str) -> Option<Self> {
        let values = os_release.lines().filter_map(|line| line.strip_prefix("ID=").or(line.strip_prefix("ID_LIKE=")));

        values.flat_map(|value| value.split(['"', '\'', ' '])).find_map(|id| match id {
            "debian" | "ubuntu" => Some(Self::Apt),
            "fedora" | "rhel" => Some(Self::Dnf),
            "arch" => Some(Self::Pacman),
            _ => None,
        })
    }

    fn install_command(self) -> &'static str {
        match self {
            Self::Apt => APT_INSTALL,
            Self::Dnf => "dnf install",
            Self::Pacman => "pacman -S --needed",
        }
    }

    /// Translates a Debian package name.
    fn package(self, debian: &'static str) -> &'static str {
        match (self, debian) {
            (Self::Apt, _) => debian,
            (_, "busybox-static") => "busybox",
            (_, "iputils-ping") => "iputils",
            (_, "sqlite3") => "sqlite",
            (_, "xz-utils") => "xz",
            (Self::Dnf, "docker.io") => "moby-engine",
            (Self::Dnf, "g++") => "gcc-c++",
            (Self::Dnf, "iproute2") => "iproute",
            (Self::Pacman, "docker.io") => "docker",
            (Self::Pacman, "protobuf-compiler") => "protobuf",
            (Self::Pacman, "python3") => "python",
            (Self::Pacman, "python3-pip") => "python-pip",
            _ => debian,
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Plan {
    /// Install these packages with apt.
    Install(Vec<&'static str>),
    /// Stop with these instructions.
    Advise(String),
}

fn is_packaged(package: &str, manager: Option<Manager>) -> bool {
    manager == Some(Manager::Apt) || !APT_ONLY.contains(&package)
}

fn plan(missing: &[&RequiredTool], manager: Option<Manager>, can_become_root: bool) -> Plan {
    let Some(manager) = manager else {
        let programs: Vec<&str> = missing.iter().map(|tool| tool.program).collect();
        return Plan::Advise(format!("install the packages that provide {}", programs.join(", ")));
    };

    let packages: Vec<&str> = missing.iter().map(|tool| manager.package(tool.package)).collect();
    if manager == Manager::Apt && can_become_root {
        return Plan::Install(packages);
    }

    Plan::Advise(format!("run `{} {}` as root", manager.install_command(), packages.join(" ")))
}

/// Lists the missing tools, and then installs them.
///
/// # Errors
/// Fails with instructions if they cannot be installed automatically.
pub fn install(tools: &[RequiredTool]) -> Result<()> {
    let manager = Manager::of(&std::fs::read_to_string("/etc/os-release").unwrap_or_default());
    let available = tools.iter().filter(|tool| is_packaged(tool.package, manager));
    let missing: Vec<&RequiredTool> = available.filter(|tool| system::find(tool.program).is_none()).collect();
    if missing.is_empty() {
        return Ok(());
    }

    println!("These programs are missing:");
    for tool in &missing {
        println!("  {:<20} {}", tool.program, tool.reason);
    }

    let packages = match plan(&missing, manager, system::can_become_root()) {
        Plan::Install(packages) => packages,
        Plan::Advise(advice) => bail!("{advice}, and then repeat this command"),
    };

    println!("Installing these packages on this machine: {}", packages.join(" "));
    println!("apt also installs their dependencies, and starts any services that they contain.");

    // One broken third-party repository fails the update, but does not prevent the installation.
    if let Err(error) = system::run(&mut apt("apt-get update")) {
        println!("warning: {error:#}");
    }
    system::run(apt(APT_INSTALL).args(packages))?;

    for tool in missing {
        ensure!(system::find(tool.program).is_some(), "the package {} has no {}", tool.package, tool.program);
    }

    Ok(())
}

fn apt(line: &str) -> Command {
    // sudo resets the environment.
    let mut command = system::as_root("env");
    command.arg("DEBIAN_FRONTEND=noninteractive").args(line.split(' ')).arg("-qq");
    command
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan_for(os_release: &str, can_become_root: bool) -> Plan {
        let missing: Vec<_> = PACKAGES.iter().filter(|tool| ["protoc", "ip"].contains(&tool.program)).collect();
        plan(&missing, Manager::of(os_release), can_become_root)
    }

    #[test]
    fn debian_and_its_derivatives_install_automatically() {
        for os_release in ["ID=debian\n", "ID=ubuntu\nID_LIKE=debian\n", "ID=linuxmint\nID_LIKE=\"ubuntu debian\"\n"] {
            assert_eq!(plan_for(os_release, true), Plan::Install(vec!["protobuf-compiler", "iproute2"]));
        }
    }

    #[test]
    fn other_hosts_are_not_asked_for_packages_that_they_lack() {
        assert!(is_packaged("pebble", Some(Manager::Apt)));
        assert!(!is_packaged("pebble", Some(Manager::Dnf)));
        assert!(is_packaged("runc", None));
    }

    #[test]
    fn other_hosts_get_their_own_instructions() {
        let cases = [
            ("ID=ubuntu\n", false, "-y protobuf-compiler iproute2` as root"),
            ("VERSION_ID=42\nID=fedora\n", true, "`dnf install protobuf-compiler iproute`"),
            ("ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n", true, "`dnf install protobuf-compiler iproute`"),
            ("ID=manjaro\nID_LIKE='arch'\n", true, "`pacman -S --needed protobuf iproute2`"),
            ("ID=nixos\n", true, "provide protoc, ip"),
            ("", true, "provide protoc, ip"),
        ];

        for (os_release, can_become_root, expected) in cases {
            let plan = plan_for(os_release, can_become_root);
            assert!(matches!(&plan, Plan::Advise(advice) if advice.contains(expected)), "{os_release}: {plan:?}");
        }
    }
}
