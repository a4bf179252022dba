//! A fresh Debian system with systemd, running in namespaces on this host. Packages are installed and removed with
//! Debian's own tools. It shares the host's kernel and cannot reboot.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::{Kubectl, Program, clients, eventually};

/// The script that assembles the machine and becomes its init process.
const BOOT: &str = include_str!("machine/boot.sh");

/// The non-essential packages that every Debian server has.
const PACKAGES: &str = "--include=systemd,systemd-sysv,dbus,ca-certificates,iproute2";

/// The timeout for building the base system, which downloads packages.
const BASE_LIMIT: Duration = Duration::from_secs(400);

/// The boot timeout.
const BOOT_LIMIT: Duration = Duration::from_secs(60);

/// The timeout for an installation, which downloads dependencies.
const INSTALL_LIMIT: Duration = Duration::from_secs(240);

/// The prefix of the machines' /24 networks. In each, the host has the first address and the machine the second.
const NETWORK: &str = "10.91";

/// A running machine. It is removed on drop.
#[derive(Debug)]
pub struct Machine {
    name: String,
    root: TempDir,
    boot: Child,
}

impl Machine {
    /// Boots a machine with a name and a subnet unique to the test. The base system is built once and cached in
    /// `target`.
    ///
    /// # Errors
    /// Fails if a required tool is missing or systemd does not start.
    pub fn boot(name: &str, subnet: u8) -> Result<Self> {
        let base = base()?;
        let root = tempfile::Builder::new().prefix("mesh-").tempdir()?;
        let name = format!("m-{name}");
        clear(&name);
        let log = std::fs::File::create(root.path().join("boot.log"))?;
        let mut boot = Command::new("sh");
        boot.args(["-c", BOOT, "boot", &name]).arg(base).arg(root.path()).arg(format!("{NETWORK}.{subnet}"));
        let boot = boot.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()?;
        let machine = Self { name, root, boot };
        eventually("systemd is up", BOOT_LIMIT, || {
            let output = machine.run("systemctl is-system-running")?.run()?;
            let log = std::fs::read_to_string(machine.root.path().join("boot.log"))?;
            ensure!(["running", "degraded"].contains(&output.stdout.trim()), "{output}\n{log}");
            Ok(())
        })?;
        Ok(machine)
    }

    /// Returns a shell command that runs as root in the machine.
    ///
    /// # Errors
    /// Fails if the machine is not running.
    pub fn run(&self, line: &str) -> Result<Program> {
        self.enter("--net", line)
    }

    /// Copies a file to the machine's `/root` and returns its path there.
    ///
    /// # Errors
    /// Fails if the copy fails.
    pub fn copy(&self, file: &Path) -> Result<String> {
        let destination = format!("/root/{}", file.file_name().context("the path has no file name")?.to_string_lossy());
        let there = PathBuf::from(format!("/proc/{}/root{destination}", self.init_pid()?));
        std::fs::copy(file, &there).with_context(|| there.display().to_string())?;
        Ok(destination)
    }

    /// Runs `apt-get ARGUMENTS`, using the host's network to reach Debian's packages.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub fn apt(&self, arguments: &str) -> Result<String> {
        let line = format!("DEBIAN_FRONTEND=noninteractive apt-get -o Dpkg::Use-Pty=0 -qq {arguments}");
        self.enter("", &line)?.limit(INSTALL_LIMIT).run()?.prints(&[])
    }

    /// Returns the newest kubectl with the kubeconfig of the machine's node.
    ///
    /// # Errors
    /// Fails if the node provides no kubeconfig.
    pub fn kubectl(&self) -> Result<Kubectl> {
        let path = self.root.path().join("kubeconfig");
        std::fs::write(&path, self.run("mesh kubeconfig")?.run()?.prints(&["server"])?)?;
        Ok(Kubectl::new(&clients()[clients().len() - 1], self.root.path(), path))
    }

    /// Returns a directory for the test's files.
    pub fn root(&self) -> &Path {
        self.root.path()
    }

    fn enter(&self, network: &str, line: &str) -> Result<Program> {
        let program = Program::new(Path::new("nsenter"), &format!("--mount --uts --ipc --pid {network} --cgroup"));
        let program = program.arg("--target").arg(self.init_pid()?).arg("/usr/bin/env").arg("-i");
        let path = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
        Ok(program.arg(path).arg("HOME=/root").arg("sh").arg("-c").arg(line))
    }

    /// Returns the host PID of the machine's init process.
    fn init_pid(&self) -> Result<String> {
        let id = self.boot.id();
        let children = std::fs::read_to_string(format!("/proc/{id}/task/{id}/children"))?;
        Ok(children.split_whitespace().next().context("the machine has not booted yet")?.to_owned())
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if std::thread::panicking()
            && let Ok(output) = self.run("journalctl --no-pager -n 80").and_then(Program::run)
        {
            println!("--- journal of {}\n{}", self.name, output.stdout);
        }
        // Killing init kills all other processes, which removes the mounts and the network link.
        if let Err(error) = self.boot.kill().and_then(|()| self.boot.wait()) {
            println!("{} did not exit: {error}", self.name);
        }
        clear(&self.name);
    }
}

/// Removes the network namespace and cgroups, which outlive the processes.
fn clear(name: &str) {
    let _ = Command::new("ip").args(["netns", "delete", name]).stderr(Stdio::null()).status();
    let groups = "find /sys/fs/cgroup -depth -type d -path \"*/$0*\" -exec rmdir {} + 2> /dev/null";
    let emptied = || {
        let _ = Command::new("sh").args(["-c", groups, name]).status();
        let left = Command::new("sh").args(["-c", "ls -d /sys/fs/cgroup/$0 /sys/fs/cgroup/*/$0", name]).output()?;
        ensure!(left.stdout.is_empty(), "{}", String::from_utf8_lossy(&left.stdout));
        Ok(())
    };
    if let Err(error) = eventually("the machine's cgroups are empty", BOOT_LIMIT, emptied) {
        println!("{error:#}");
    }
}

/// Returns a base system built by `debootstrap`.
fn base() -> Result<PathBuf> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/debian");
    let base = dir.join("bookworm");
    let unfinished = dir.join(format!("unfinished-{}", std::process::id()));
    if !base.is_dir() {
        std::fs::create_dir_all(&dir)?;
        let made = Program::new(Path::new("debootstrap"), "--variant=minbase").arg(PACKAGES).arg("bookworm");
        let made = made.arg(&unfinished).env("DPKG_FORCE", "unsafe-io").limit(BASE_LIMIT).run();
        made.context("debootstrap is needed: apt-get install -y debootstrap")?.prints(&[])?;
        std::fs::write(unfinished.join("etc/dpkg/dpkg.cfg.d/unsafe-io"), "force-unsafe-io\n")?;
        // The machine has no console user, and its network is already configured.
        for unit in ["console-getty", "systemd-firstboot", "systemd-networkd-wait-online"] {
            let unit = unfinished.join(format!("etc/systemd/system/{unit}.service"));
            std::os::unix::fs::symlink("/dev/null", unit)?;
        }
        // A concurrent test may have created it first.
        let _ = std::fs::rename(&unfinished, &base);
    }
    Ok(base.canonicalize()?)
}
