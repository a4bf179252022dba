//! Runs the emulated machine and shell scripts in it. It can reach nothing outside itself.

use std::cell::Cell;
use std::fs;
use std::io::Write;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use testkit::system;

/// The machine's address.
pub(super) const ADDRESS: &str = "10.0.2.15";

/// How long anything may take. Emulation on a busy host is very slow.
const TIMEOUT: Duration = Duration::from_secs(480);

/// The interval for polling files on the host, and for polling that costs the machine CPU time.
const FILE_POLL: Duration = Duration::from_millis(100);
const GUEST_POLL: Duration = Duration::from_secs(2);

/// QEMU's fixed arguments. With `-icount`, the machine's clock counts instructions, so a busy host causes no timeouts
/// in it.
const QEMU: &str = "-accel tcg -icount shift=0 -cpu Nehalem -smp 1 -m 2048 -display none -monitor none -no-reboot \
    -kernel ../../vmlinuz -initrd ../../initrd -serial file:console.log -drive file=disk.qcow2,if=virtio,cache=unsafe \
    -device virtio-rng-pci -virtfs local,path=share,mount_tag=share,security_model=none \
    -device virtio-serial-pci -chardev stdio,id=jobs -device virtserialport,chardev=jobs,name=jobs";

const KERNEL_ARGUMENTS: &str = "root=/dev/vda rw console=ttyS0 quiet mitigations=off net.ifnames=0";

/// A running machine. Dropping it cuts the power and deletes its disk.
pub(super) struct Guest {
    dir: PathBuf,
    qemu: Child,
    /// Additions to the kernel's command line.
    kernel_arguments: &'static str,
    jobs: Cell<u32>,
    /// The ports on the host's loopback address that lead to the machine's ports 6443 and 80.
    pub(super) api_port: u16,
    pub(super) http_port: u16,
}

impl Guest {
    /// Boots a fresh copy of the image. The machine's own files are in `machines/NAME`, below the image's directory.
    pub(super) fn create(image_dir: &Path, name: &str, kernel_arguments: &'static str) -> Result<Self> {
        let dir = image_dir.join("machines").join(name);
        fs::create_dir_all(&dir)?;

        let arguments = ["create", "-q", "-f", "qcow2", "-F", "raw", "-b", "../../base.raw", "disk.qcow2"];
        system::run(Command::new("qemu-img").args(arguments).current_dir(&dir))?;

        let [api_port, http_port] = free_ports()?;

        let qemu = spawn(&dir, kernel_arguments, api_port, http_port)?;
        let mut guest = Self { dir, qemu, kernel_arguments, jobs: Cell::new(0), api_port, http_port };

        guest.await_agent()?;
        Ok(guest)
    }

    /// Returns the host's path of a file in the machine's `/share`.
    pub(super) fn shared(&self, name: &str) -> PathBuf {
        self.dir.join("share").join(name)
    }

    /// Runs a Bash script as root, with `-eu`, and returns its trimmed output.
    pub(super) fn run(&self, script: &str) -> Result<String> {
        let job = self.submit(script)?;

        let read = |extension: &str| fs::read_to_string(job.with_extension(extension)).unwrap_or_default();
        let status = poll(FILE_POLL, script, || {
            Some(read("status")).filter(|status| status.ends_with('\n')).context("no exit")
        })?;

        let output = read("out").trim().to_owned();
        ensure!(status == "0\n", "`{script}` exited with {}: {output}", status.trim());
        Ok(output)
    }

    /// Shuts the machine down through systemd and boots it again.
    pub(super) fn reboot(&mut self) -> Result<()> {
        self.submit("systemctl reboot")?;
        poll(FILE_POLL, "the shutdown", || self.qemu.try_wait()?.context("the machine is still on"))?;
        self.boot()
    }

    /// Reboots with other additions to the kernel's command line.
    pub(super) fn reboot_with(&mut self, kernel_arguments: &'static str) -> Result<()> {
        self.kernel_arguments = kernel_arguments;
        self.reboot()
    }

    /// Cuts the power, which loses the machine's page cache, and boots it again.
    pub(super) fn power_cycle(&mut self) -> Result<()> {
        self.qemu.kill()?;
        self.qemu.wait()?;
        self.boot()
    }

    fn boot(&mut self) -> Result<()> {
        self.qemu = spawn(&self.dir, self.kernel_arguments, self.api_port, self.http_port)?;
        self.await_agent()
    }

    fn await_agent(&mut self) -> Result<()> {
        let up = self.shared("jobs/up");
        let exit = poll(FILE_POLL, "the boot", || {
            let exit = self.qemu.try_wait()?;
            ensure!(exit.is_some() || up.exists(), "see {}", self.dir.join("console.log").display());
            Ok(exit)
        })?;

        if let Some(status) = exit {
            bail!("QEMU ended during the boot ({status})");
        }

        Ok(())
    }

    /// Starts a script and returns the path of its files, without an extension.
    fn submit(&self, script: &str) -> Result<PathBuf> {
        let number = self.jobs.replace(self.jobs.get() + 1);
        let job = self.shared(&format!("jobs/{number}"));
        fs::write(job.with_extension("sh"), script)?;
        writeln!(self.qemu.stdin.as_ref().context("QEMU has ended")?, "{number}")?;
        Ok(job)
    }
}

impl Drop for Guest {
    fn drop(&mut self) {
        // An error means that QEMU has already ended.
        let _ = self.qemu.kill().and_then(|()| self.qemu.wait());
        // The disks of all machines would take gigabytes. One that remains is replaced by the next run.
        let _ = fs::remove_file(self.dir.join("disk.qcow2"));
    }
}

/// Returns two different ports. Both are bound at once, so that the kernel cannot choose the same one twice.
fn free_ports() -> Result<[u16; 2]> {
    let first = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let second = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;

    Ok([first.local_addr()?.port(), second.local_addr()?.port()])
}

fn spawn(dir: &Path, kernel_arguments: &str, api_port: u16, http_port: u16) -> Result<Child> {
    // Job numbers start again with each machine, so an old status file would pass for a new job's.
    let jobs = dir.join("share/jobs");
    if jobs.exists() {
        fs::remove_dir_all(&jobs)?;
    }
    fs::create_dir_all(jobs)?;

    let forward = |from: u16, to: u16| format!("hostfwd=tcp:127.0.0.1:{from}-{ADDRESS}:{to}");
    let nic = format!("user,model=virtio-net-pci,restrict=on,{},{}", forward(api_port, 6443), forward(http_port, 80));

    let mut qemu = Command::new("qemu-system-x86_64");
    qemu.args(QEMU.split_whitespace()).args(["-nic", &nic]);
    qemu.args(["-append", &format!("{KERNEL_ARGUMENTS} {kernel_arguments}")]);
    qemu.current_dir(dir).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().context("cannot start QEMU")
}

/// Repeats a check of the machine until it succeeds. After the timeout, returns its last error.
pub(super) fn eventually<T>(what: &str, check: impl FnMut() -> Result<T>) -> Result<T> {
    poll(GUEST_POLL, what, check)
}

fn poll<T>(interval: Duration, what: &str, mut check: impl FnMut() -> Result<T>) -> Result<T> {
    let started = Instant::now();
    loop {
        match check() {
            Err(_) if started.elapsed() < TIMEOUT => sleep(interval),
            result => return result.with_context(|| format!("timed out waiting for {what}")),
        }
    }
}
