//! Starts, inspects and kills one node of a sandbox.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::net::Ipv4Addr;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use host_fs::cleanup::{cgroups, mounts};
use nix::sys::signal::Signal;
use node_base::data_dir::state::MachineState;
use serde::{Deserialize, Serialize};

use super::disk::Disk;
use super::netns::namespace_path;
use super::processes::{self, NamespaceId, Process};
use super::sites::{Site, SiteKind};
use super::{Sandbox, containerd, network, private, routers, subnet, visibility};

/// How long a component may take to start on a busy machine. containerd listens after 35 ms on an idle one.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// How often to poll a component that is starting.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// One of a node's processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Component {
    /// The control process (`mesh up` or `mesh join`)
    Mesh,
    /// The data plane process (`mesh dataplane`)
    Dataplane,
    /// containerd. Its containers keep running
    Containerd,
}

impl Component {
    /// All components.
    pub(crate) const ALL: [Self; 3] = [Self::Mesh, Self::Dataplane, Self::Containerd];

    /// Returns the name used on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Mesh => "mesh",
            Self::Dataplane => "dataplane",
            Self::Containerd => "containerd",
        }
    }

    /// Returns whether `process` is this component.
    pub(crate) fn is(self, process: &Process) -> bool {
        let args: Vec<&str> = process.args.iter().map(String::as_str).collect();
        let program = args.first().and_then(|word| word.rsplit('/').next()).unwrap_or_default();

        match (self, args.get(1).copied()) {
            (Self::Mesh, Some("up" | "join")) => program == "mesh" || args.contains(&"--data-dir"),
            (Self::Dataplane, Some("dataplane")) => true,
            (Self::Containerd, _) => program == "containerd",
            _ => false,
        }
    }
}

/// A node of a sandbox, whether or not it is running.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Node<'a> {
    pub(super) sandbox: &'a Sandbox,
    pub(super) number: u16,
}

impl Node<'_> {
    /// Returns the node's name, such as `node-1`.
    pub(crate) fn name(&self) -> String {
        format!("node-{}", self.number)
    }

    /// Returns the name of the node's network namespace.
    pub(super) fn namespace(&self) -> String {
        format!("mesh-{}-{}", self.sandbox.name, self.name())
    }

    /// Returns the path of the node's network namespace.
    pub(crate) fn namespace_file(&self) -> PathBuf {
        namespace_path(&self.namespace())
    }

    /// Returns the path of the node's chaos hooks file, which survives a simulated power failure.
    pub(crate) fn hooks(&self) -> PathBuf {
        self.sandbox.run().join("chaos").join(format!("{}.json", self.name()))
    }

    /// Returns the node's site, if the sandbox has sites.
    pub(crate) fn site(&self) -> Option<Site> {
        self.sandbox.sites().into_iter().find(|site| site.contains(self.number))
    }

    /// Returns the IPv4 address at which the host reaches the node.
    pub(crate) fn address(&self) -> Ipv4Addr {
        match self.site() {
            Some(site) if site.kind != SiteKind::Public => self.sandbox.lan().node(self.number),
            _ => self.local_address(),
        }
    }

    /// Returns the current IPv4 address of the node's interface.
    pub(crate) fn local_address(&self) -> Ipv4Addr {
        let is_readdressed = self.readdressed_marker().exists();
        if let Some(site) = self.site() {
            return site.local_address(self.number, is_readdressed);
        }

        let spare = self.spare_address().ok().filter(|_| is_readdressed);
        spare.unwrap_or_else(|| self.sandbox.lan().node(self.number))
    }

    /// Returns the address that other sites see.
    pub(crate) fn public_address(&self) -> Ipv4Addr {
        let is_readdressed = self.readdressed_marker().exists();
        self.site().map_or_else(|| self.local_address(), |site| site.public_address(self.number, is_readdressed))
    }

    /// Returns the address at which this node dials `peer`.
    pub(crate) fn address_of(&self, peer: &Self) -> Ipv4Addr {
        if self.site() == peer.site() { peer.local_address() } else { peer.public_address() }
    }

    /// Makes the routers of the node's site forget their NAT mappings.
    pub(crate) fn reset_nat(&self) -> Result<()> {
        let Some(site) = self.site().filter(|site| site.kind.masquerades()) else {
            bail!("{} is not behind a NAT that keeps mappings: see `mesh dev up --help` for --sites", self.name())
        };
        routers::reset_nat(self.sandbox, &site)
    }

    /// Returns the address that `mesh chaos readdress` assigns in a sandbox without sites. Fails if the node has none.
    pub(crate) fn spare_address(&self) -> Result<Ipv4Addr> {
        ensure!(!self.sandbox.dual_stack, "nodes of a dual-stack sandbox advertise fixed addresses");
        self.sandbox.lan().spare_address(self.number).context("only node-1 to node-44 have a spare address")
    }

    /// Returns the path of a file that exists while the node uses its spare address.
    fn readdressed_marker(&self) -> PathBuf {
        self.sandbox.run().join(format!("{}.readdressed", self.name()))
    }

    /// Moves the node to its spare address, or back, while its processes keep running.
    pub(crate) fn readdress(&self, to_spare: bool) -> Result<()> {
        let marker = self.readdressed_marker();
        if to_spare == marker.exists() {
            return Ok(());
        }

        self.spare_address()?;
        let result = if to_spare { fs::write(&marker, "") } else { fs::remove_file(&marker) };
        result.with_context(|| marker.display().to_string())?;

        network::update_address(self.sandbox, self)
    }

    fn persistent_dir(&self) -> PathBuf {
        self.sandbox.persistent_dir().join(self.name())
    }

    fn run(&self) -> PathBuf {
        self.sandbox.run().join(self.name())
    }

    /// Returns the node's data directory.
    pub(crate) fn data_dir(&self) -> PathBuf {
        self.persistent_dir().join("data")
    }

    pub(super) fn state_dir(&self) -> PathBuf {
        self.run().join("mesh")
    }

    fn containerd_state(&self) -> PathBuf {
        self.run().join("containerd")
    }

    pub(super) fn socket(&self) -> PathBuf {
        self.run().join("containerd.sock")
    }

    /// Returns the path of a process's log file.
    pub(crate) fn log(&self, component: &str) -> PathBuf {
        self.persistent_dir().join(format!("{component}.log"))
    }

    /// Returns whether the node has already joined the cluster.
    pub(crate) fn is_member(&self) -> bool {
        MachineState::is_member_at(&self.data_dir())
    }

    /// Returns a component's process ID, if it is running.
    pub(crate) fn process(&self, component: Component) -> Result<Option<i32>> {
        Ok(self.processes()?.into_iter().find(|process| component.is(process)).map(|process| process.pid))
    }

    /// Returns the network namespaces of the node and of its pods.
    fn namespaces(&self) -> BTreeSet<NamespaceId> {
        let pods = mounts::below(&self.run()).unwrap_or_default();
        let own = std::iter::once(namespace_path(&self.namespace()));
        // This also picks up mounts that are not namespaces. They are harmless, because no process matches them.
        own.chain(pods).filter_map(|path| processes::namespace(&path)).collect()
    }

    /// Returns all of the node's processes, including those of its pods.
    pub(crate) fn processes(&self) -> Result<Vec<Process>> {
        processes::within(&self.namespaces())
    }

    /// Kills one component. Returns how many processes were killed.
    pub(crate) fn kill(&self, component: Component) -> Result<usize> {
        processes::kill_until_gone(|| {
            Ok(self.processes()?.into_iter().filter(|process| component.is(process)).collect())
        })
    }

    /// Simulates a power failure: kills all processes and removes all runtime state. Returns how many were killed.
    pub(crate) fn kill_all(&self) -> Result<usize> {
        // A process that waits for a frozen disk cannot exit.
        self.thaw_disk()?;

        // Unplug first, so that peers are not told about the closed connections, as in a power failure.
        self.unplug()?;

        let namespaces = self.namespaces();
        let killed = processes::kill_until_gone(|| processes::within(&namespaces))?;

        // The sockets' addresses are stored in the runtime directory, so they are removed before it.
        containerd::remove_shim_sockets(&self.containerd_state());
        mounts::remove_all(&self.run())?;
        match self.disk() {
            Some(disk) => disk.unmount_nested()?,
            None => mounts::unmount_below(&self.persistent_dir())?,
        }
        cgroups::remove(&self.pods());
        Ok(killed)
    }

    /// Disconnects the node, unless its network has ended with the mount namespace in which it was created.
    pub(super) fn unplug(&self) -> Result<()> {
        if visibility::is_namespace(&self.namespace_file()) {
            network::plug(self.sandbox, self, false)?;
        }
        Ok(())
    }

    /// Like [`Self::kill_all`], and also discards the writes that have not reached the node's disk.
    pub(crate) fn cut_power(&self) -> Result<()> {
        let disk = self.disk().context("power-cut needs a cluster that was created with `mesh dev up --disks`")?;
        self.unplug()?;

        // Copy the disk before `kill_all`. That unmounts the containers' overlays, which would flush the writes that
        // must be lost.
        processes::signal(&self.processes()?, Signal::SIGSTOP);
        let captured = disk.capture();
        // The stopped processes are killed even if the copy failed.
        self.kill_all()?;

        captured?;
        disk.revert_to_capture()
    }

    /// Blocks every write to the node's disk.
    pub(crate) fn freeze_disk(&self) -> Result<()> {
        self.disk().context("hang-disk needs a cluster that was created with `mesh dev up --disks`")?.freeze()
    }

    /// Reverts [`Self::freeze_disk`].
    pub(crate) fn thaw_disk(&self) -> Result<()> {
        self.disk().map_or(Ok(()), |disk| disk.thaw())
    }

    fn disk(&self) -> Option<Disk> {
        let image = self.sandbox.disks_dir().join(self.name());
        self.sandbox.has_disks().then(|| Disk { image, mount_point: self.persistent_dir() })
    }

    /// Mounts the node's disk, if it has one.
    pub(super) fn mount_disk(&self) -> Result<()> {
        self.disk().map_or(Ok(()), |disk| disk.mount())
    }

    /// Creates the node's directory, and hides its logs, manifests and sockets from other accounts.
    pub(super) fn make_private(&self) -> Result<()> {
        private::ensure_dir(&self.persistent_dir(), private::PRIVATE_DIR)
    }

    /// Returns the UIDs of the pods that have a directory on this node.
    fn pods(&self) -> Vec<String> {
        let entries = fs::read_dir(self.data_dir().join("pods")).into_iter().flatten().flatten();
        entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }

    /// Starts whatever is not running: containerd, then `mesh up` or the given `mesh join` command line.
    pub(crate) fn start(&self, join: Option<&str>) -> Result<()> {
        self.start_with(&std::env::current_exe()?, join)
    }

    /// Records the binary of the running control process for [`Self::restart`]. It may be another release than ours.
    pub(crate) fn remember_binary(&self) -> Result<()> {
        let binary = self.process(Component::Mesh)?.and_then(|pid| fs::read_link(format!("/proc/{pid}/exe")).ok());
        let Some(binary) = binary else { return Ok(()) };
        Ok(fs::write(self.binary_record(), binary.as_os_str().as_encoded_bytes())?)
    }

    /// Like [`Self::start`], with the remembered binary if that still exists.
    pub(crate) fn restart(&self) -> Result<()> {
        let binary = PathBuf::from(fs::read_to_string(self.binary_record()).unwrap_or_default());
        if binary.is_file() { self.start_with(&binary, None) } else { self.start(None) }
    }

    fn binary_record(&self) -> PathBuf {
        self.sandbox.run().join(format!("{}.binary", self.name()))
    }

    fn start_with(&self, binary: &Path, join: Option<&str>) -> Result<()> {
        self.mount_disk()?;
        network::plug(self.sandbox, self, true)?;

        self.make_private()?;
        fs::create_dir_all(self.run()).with_context(|| self.run().display().to_string())?;

        if self.process(Component::Containerd)?.is_none() {
            self.start_containerd()?;
        }
        if self.process(Component::Mesh)?.is_none() {
            self.start_mesh(binary, join)?;
        }
        Ok(())
    }

    fn start_containerd(&self) -> Result<()> {
        let config = self.persistent_dir().join("containerd.toml");
        let socket = self.socket();
        containerd::configure(&config, &self.persistent_dir().join("containerd"), &self.containerd_state(), &socket)?;

        let mut command = self.inside(Path::new("containerd"));
        self.spawn(command.arg("--config").arg(&config), Component::Containerd)?;

        let deadline = Instant::now() + START_TIMEOUT;
        while UnixStream::connect(&socket).is_err() {
            ensure!(
                Instant::now() < deadline,
                "containerd on {} did not start listening; see {}",
                self.name(),
                self.log("containerd").display()
            );
            sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    fn start_mesh(&self, binary: &Path, join: Option<&str>) -> Result<()> {
        let mut command = self.inside(binary);
        match join {
            None => command.arg("up"),
            Some(line) => {
                // Every account can read a process's arguments, but not its environment.
                let (line, token) = line.split_once(" --token ").context("the join command has no token")?;
                command.args(line.split_whitespace().skip_while(|word| *word == "mesh")).env("MESH_TOKEN", token.trim())
            }
        };

        // A removed node tells the user to delete its membership, and then to replace it.
        if join.is_some() && MachineState::read(&self.data_dir()).is_ok_and(|state| state == MachineState::FormerMember)
        {
            command.arg("--replace");
        }

        command.args(["--name", &self.name()]);
        command.arg("--data-dir").arg(self.data_dir()).arg("--state-dir").arg(self.state_dir());
        command.arg("--containerd-socket").arg(self.socket()).arg("--chaos-hooks").arg(self.hooks());

        // Otherwise the node detects its address, so that it follows `mesh chaos readdress`.
        if self.sandbox.dual_stack {
            command.args(["--advertise", &self.address().to_string()]);
            command.args(["--advertise", &subnet::ipv6_of(self.address()).to_string()]);
            command.env("MESH_POD_RANGES", "[10.42.0.0/16, 'fd00:42::/48']");
            command.env("MESH_SERVICE_RANGES", "[10.43.0.0/16, 'fd00:43::/112']");
        }

        if self.sandbox.config().exists() {
            command.arg("--config").arg(self.sandbox.config());
        } else {
            // The default file belongs to this machine's real node.
            command.args(["--config", "/dev/null"]);
        }

        command.env("MESH_SHARED_DISK", "true");
        command.env("MESH_POD_LOGS", self.persistent_dir().join("var-log"));
        command.env("MESH_MANIFESTS", self.persistent_dir().join("manifests"));
        command.env("MESH_STATIC_PODS", self.persistent_dir().join("static-pods"));
        command.env("MESH_DEVICE_PLUGINS", self.persistent_dir().join("kubelet/device-plugins"));
        // The host's D-Bus would report the host's shutdown. With a bus per node, a test can shut down one node alone.
        command.env(
            "DBUS_SYSTEM_BUS_ADDRESS",
            format!("unix:path={}", self.persistent_dir().join("system-bus").display()),
        );
        self.spawn(&mut command, Component::Mesh)
    }

    /// Builds a command that runs in the node's network namespace and with its hostname. It shares the host's other
    /// namespaces, and so its `/sys/fs/cgroup`.
    fn inside(&self, program: &Path) -> Command {
        let mut command = Command::new("setsid");
        command.arg("nsenter").arg(format!("--net={}", namespace_path(&self.namespace()).display()));
        command.args(["unshare", "--uts", "sh", "-c", r#"echo "$0" > /proc/sys/kernel/hostname && exec "$@""#]);
        command.arg(self.name()).arg(program);

        // Settings come from `--config`, except for these two, which only the environment has.
        let inherited = ["MESH_LOG", "MESH_OVERLAY_MODE"];
        let names = std::env::vars().map(|(name, _)| name);
        for variable in names.filter(|name| name.starts_with("MESH_") && !inherited.contains(&name.as_str())) {
            command.env_remove(variable);
        }
        command
    }

    /// Starts a component, and returns once [`Self::process`] finds it or it has exited.
    fn spawn(&self, command: &mut Command, component: Component) -> Result<()> {
        let name = component.name();
        let path = self.log(name);
        // The first node prints its join token.
        let log = OpenOptions::new().create(true).append(true).mode(0o600).open(&path);
        let log = log.with_context(|| path.display().to_string())?;

        let command = command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut child = command.spawn().with_context(|| format!("cannot run {name}"))?;

        // The child first executes four wrappers: setsid, nsenter, unshare and sh. Wait for the real program, or the
        // next command would find the node stopped.
        let deadline = Instant::now() + START_TIMEOUT;
        while self.process(component)?.is_none() && child.try_wait()?.is_none() {
            ensure!(Instant::now() < deadline, "{name} on {} did not start; see {}", self.name(), path.display());
            sleep(POLL_INTERVAL);
        }

        // Reap the child in a thread, so that it does not become a zombie if it exits before this command.
        std::thread::spawn(move || child.wait());
        Ok(())
    }
}
