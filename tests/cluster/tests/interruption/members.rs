//! Interrupts the commands about members, credentials and upgrades, and the nodes that serve them.
//!
//! Each trial has a new cluster, and injects its fault one step later than the previous one, until the command has no
//! further step. A new step is therefore covered without a change to this file.

mod tracer;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use cluster::{Cluster, Launch, Node, Program, SmallDisk, clients, eventually, mesh, named};
use nix::sys::statvfs::statvfs;
use serde_json::{Value, json};

use self::tracer::Fault::{self, FillDiskOfCommand, FillDiskOfNode, KillCommand, KillNode};

/// The size of a disk that is not full.
const DISK_BYTES: u64 = 256 << 20;

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(60);

/// The faults for a command that a node carries out.
const SERVED: &[Fault] = &[KillCommand, KillNode, FillDiskOfNode];

/// The faults for a command that is the node.
const STANDALONE: &[Fault] = &[KillCommand, FillDiskOfCommand];

/// A file in a volume, relative to the data directory.
const VOLUME_FILE: &str = "volumes/pvc-1/orders";

/// One command.
struct Case {
    faults: &'static [Fault],
    /// Creates the state from before the command.
    prepare: fn() -> Result<Lab>,
    /// What the second run may fail with, because the first one had done the job.
    already_done: Option<&'static str>,
    /// Checks that the job is done.
    check: fn(&mut Lab) -> Result<()>,
}

/// Declares a test for each case.
macro_rules! cases {
    ($($name:ident: $faults:expr, $prepare:expr, $already_done:expr, $check:expr;)+) => {$(
        #[test]
        fn $name() {
            interrupt_at_every_step(&Case { faults: $faults, prepare: $prepare, already_done: $already_done, check: $check });
        }
    )+};
}

cases! {
    token_revoke_as_root: SERVED, token_revoke, Some("not found"), has_no_token;
    revoke_as_root: SERVED, revoke, None, is_revoked;
    rotate_begin_as_root: SERVED, rotate_begin, Some("already in progress"), can_finish_rotation;
    rotate_finish_as_root: SERVED, rotate_finish, Some("any earlier one has finished"), is_rotated;
    rotate_now_as_root: SERVED, rotate_now, None, is_rotated;
    remove_as_root: SERVED, remove, Some("not found"), is_removed;
    leave_of_a_standby_as_root: SERVED, || leave(1), Some("has left cluster"), has_left;
    leave_of_the_only_voter_as_root: SERVED, || leave(0), Some("has left cluster"), has_left;
    join_as_root: STANDALONE, join, None, has_joined;
    rejoin_as_root: STANDALONE, rejoin, None, has_rejoined;
    upgrade_as_root: &[KillCommand, FillDiskOfCommand, KillNode], upgrade, None, is_upgraded;
}

fn interrupt_at_every_step(case: &Case) {
    for &fault in case.faults {
        let mut position = fault.first_position();
        while cluster::step(&format!("{fault:?} at step {position}"), || trial(case, fault, position)) {
            position += 1;
        }
        assert!(position > 1, "{fault:?} found no step");
    }
}

/// Returns whether the command has a step at `position`.
fn trial(case: &Case, fault: Fault, position: usize) -> Result<bool> {
    let mut lab = (case.prepare)()?;
    let Some(first) = tracer::run(&lab, fault, position)? else {
        lab.repair(KillCommand)?;
        return (case.check)(&mut lab).map(|()| false).context("without a fault");
    };

    let outcome = lab.repair(fault).and_then(|()| {
        // After a reported success, nobody would run the command again.
        if !first.has_succeeded {
            lab.repeat(case.already_done)?;
        }
        (case.check)(&mut lab)
    });

    let context = || {
        let logs: Vec<_> = lab.cluster.nodes.iter().map(|node| format!("--- {}\n{}", node.name, node.log())).collect();
        format!("after {}; the first run printed {:?}\n{}", first.step, first.stderr, logs.join("\n"))
    };
    outcome.with_context(context).map(|()| true)
}

/// A cluster, and a command for one of its nodes.
struct Lab {
    /// The data directory of that node. It is unmounted before the cluster's directory is deleted.
    disk: SmallDisk,
    cluster: Cluster,
    index: usize,
    arguments: Vec<String>,
    /// Whether the node has done what it does in the background after the command.
    is_idle: fn(&Self) -> bool,
}

impl Lab {
    /// Starts `size` nodes. The node at `index` is the subject, and is only created if it is not among them.
    fn start(size: usize, index: usize) -> Result<Self> {
        let root = tempfile::tempdir()?;
        let name = format!("n{}", index + 1);
        let disk = SmallDisk::mount(&root.path().join(&name), DISK_BYTES)?;

        let mut cluster = Cluster::start_in(root, size)?;
        if index == size {
            cluster.nodes.push(Node::new(cluster.root(), &name)?);
        }

        let first = &cluster.nodes[0];
        eventually("the feature level", LIMIT, || first.command("token create --worker").run()?.prints(&[]))?;
        Ok(Self { disk, cluster, index, arguments: Vec::new(), is_idle: |_| true })
    }

    fn running(mut self, line: &str) -> Self {
        let words = line.split_whitespace().map(str::to_owned);
        self.arguments = words.chain(["--data-dir".into(), self.node().dir.display().to_string()]).collect();
        self
    }

    fn node(&self) -> &Node {
        &self.cluster.nodes[self.index]
    }

    /// Returns the other node of a cluster of two.
    fn peer(&self) -> &Node {
        &self.cluster.nodes[1 - self.index]
    }

    fn prints(&self, command: &str, parts: &[&str]) -> Result<String> {
        self.node().command(command).run()?.prints(parts)
    }

    fn file(&self, name: &str) -> PathBuf {
        self.cluster.root().join(name)
    }

    /// Returns the command's `PATH`, in which a case can replace programs.
    fn path(&self) -> String {
        format!("{}:/usr/bin:/bin", self.node().dir.join("remote").display())
    }

    fn is_join(&self) -> bool {
        self.arguments[0] == "join"
    }

    fn fill_disk(&self) -> Result<()> {
        // The remount fails if the node has written more in the meantime.
        eventually("the disk is full", LIMIT, || {
            let usage = statvfs(&self.node().dir)?;
            let used = (usage.blocks() - usage.blocks_free()) * usage.fragment_size();
            // The size 0 means no limit, so an empty disk gets a file that takes its only block.
            if used == 0 {
                fs::create_dir(self.node().dir.join("lost+found"))?;
                fs::write(self.node().dir.join("lost+found/ballast"), "x")?;
                bail!("the disk was empty");
            }
            Ok(self.disk.resize(used)?)
        })
    }

    /// Does what an operator would: frees space, and starts the node if it is a member that has stopped.
    fn repair(&mut self, fault: Fault) -> Result<()> {
        self.disk.resize(DISK_BYTES)?;

        if self.is_join() {
            // The traced node was killed with its tracer, and may not have released its ports yet.
            let ports = self.node().ports;
            return eventually("the ports are free", LIMIT, || {
                std::net::UdpSocket::bind(ports.control)?;
                Ok(std::net::TcpListener::bind(ports.api).map(drop)?)
            });
        }

        if fault == KillNode {
            self.cluster.nodes[self.index].wait_for_exit()?;
        } else {
            self.settle()?;
        }

        if !self.node().is_running() && self.explanation()?.contains("start it with") {
            self.cluster.nodes[self.index].launch(Launch::Up, "")?;
            self.settle()?;
        }
        Ok(())
    }

    /// Waits until the node has either exited, or is a ready member that stays.
    fn settle(&mut self) -> Result<()> {
        let has_exited = eventually("the node stays or exits", LIMIT, || {
            if is_zombie(self.node().pid()?)? {
                return Ok(true);
            }

            for node in self.cluster.nodes.iter().filter(|node| node.is_running()) {
                let status = node.status()?;
                let entry = member(&status, &self.node().name).context("it is no member")?;
                ensure!(status["whyNotReady"].is_null() && entry["leaving"] == false, "{} has {entry}", node.name);
            }
            Ok(false)
        })?;

        if has_exited {
            self.cluster.nodes[self.index].wait_for_exit()?;
        }
        Ok(())
    }

    /// Returns what `mesh status` says about a stopped node.
    fn explanation(&self) -> Result<String> {
        self.node().command("status").run()?.fails_with(&["mesh is not running"])
    }

    fn repeat(&mut self, already_done: Option<&str>) -> Result<()> {
        if self.is_join() {
            let replaces = self.arguments.iter().any(|argument| argument == "--replace");
            let line = format!("{} {}", self.cluster.join_command, if replaces { "--replace" } else { "" });
            let node = &mut self.cluster.nodes[self.index];
            node.launch(Launch::Join(&line), "")?;
            return node.wait_for_line("Node ").map(drop);
        }

        let program = self.arguments.iter().fold(Program::new(mesh(), ""), Program::arg);
        let second = program.env("PATH", self.path()).limit(2 * LIMIT).run()?;
        let was_done = already_done.is_some_and(|part| second.stderr.contains(part));
        ensure!(second.code == Some(0) || was_done, "the second run failed: {second}");
        Ok(())
    }

    /// Saves the kubeconfig that a command prints.
    fn save_kubeconfig(&self, name: &str, command: Program) -> Result<()> {
        Ok(fs::write(self.file(name), command.run()?.prints(&["kind: Config"])?)?)
    }

    /// Returns a `mesh` command that uses a saved kubeconfig.
    fn as_user(&self, name: &str, command: &str) -> Program {
        Program::new(mesh(), command).arg("--kubeconfig").arg(self.file(name))
    }
}

fn is_zombie(pid: u32) -> Result<bool> {
    Ok(fs::read_to_string(format!("/proc/{pid}/stat"))?.contains(") Z "))
}

fn member<'a>(status: &'a Value, name: &str) -> Option<&'a Value> {
    status["members"].as_array()?.iter().find(|member| member["name"] == name)
}

/// Waits until a node is a ready cluster of one.
fn is_alone(node: &Node) -> Result<()> {
    eventually("the other member is gone", LIMIT, || {
        let status = node.status()?;
        let is_alone = status["members"].as_array().is_some_and(|members| members.len() == 1);
        ensure!(is_alone && named(&status, "voter") == [node.name.as_str()], "{}", status["members"]);
        node.command("token create").run()?.prints(&["mesh join"]).map(drop)
    })
}

fn token_revoke() -> Result<Lab> {
    let lab = Lab::start(1, 0)?;
    let line = lab.prints("token create --once", &[])?;
    let id = line.rsplit('.').nth(1).context("no token")?;
    Ok(lab.running(&format!("token revoke {id}")))
}

fn has_no_token(lab: &mut Lab) -> Result<()> {
    lab.prints("token list", &["many", "!once"]).map(drop)
}

fn revoke() -> Result<Lab> {
    let lab = Lab::start(1, 0)?;
    lab.save_kubeconfig("ann", lab.node().command("kubeconfig --user ann --group system:masters"))?;
    lab.save_kubeconfig("bob", lab.as_user("ann", "kubeconfig --user bob --group system:masters"))?;
    lab.as_user("bob", "token create --once").run()?.prints(&[])?;
    Ok(lab.running("revoke ann --issued"))
}

fn is_revoked(lab: &mut Lab) -> Result<()> {
    for user in ["ann", "bob"] {
        lab.as_user(user, "token list").run()?.fails_with(&["revoked"])?;
    }
    has_no_token(lab)
}

fn has_next_key(lab: &Lab) -> bool {
    lab.node().dir.join("cluster.key.next").exists()
}

/// Starts a cluster, and saves a kubeconfig and the cluster key from before the rotation.
fn before_rotation() -> Result<Lab> {
    let lab = Lab::start(1, 0)?;
    lab.save_kubeconfig("old", lab.node().command("kubeconfig"))?;
    fs::copy(lab.node().dir.join("cluster.key"), lab.file("old-key"))?;
    Ok(Lab { is_idle: |lab| !has_next_key(lab), ..lab })
}

fn rotate_begin() -> Result<Lab> {
    Ok(Lab { is_idle: has_next_key, ..before_rotation()? }.running("rotate begin"))
}

fn can_finish_rotation(lab: &mut Lab) -> Result<()> {
    lab.as_user("old", "token list").run()?.prints(&[])?;
    lab.prints("rotate finish --force", &["removed"])?;
    is_rotated(lab)
}

fn rotate_finish() -> Result<Lab> {
    let lab = before_rotation()?;
    lab.prints("rotate begin", &[])?;
    eventually("the next key", LIMIT, || has_next_key(&lab).then_some(()).context("it is missing"))?;
    Ok(lab.running("rotate finish --force"))
}

fn rotate_now() -> Result<Lab> {
    Ok(before_rotation()?.running("rotate now --force"))
}

fn is_rotated(lab: &mut Lab) -> Result<()> {
    // Only a restart shows that the keys on the disk decrypt the secrets.
    lab.cluster.nodes[0].kill9()?;
    lab.cluster.restart(0)?;

    lab.prints("rotate status", &["no rotation is in progress"])?;
    lab.save_kubeconfig("new", lab.node().command("kubeconfig"))?;
    lab.as_user("new", "token list").run()?.prints(&[])?;
    lab.as_user("old", "token list").run()?.fails_with(&["the CAs were rotated"])?;

    let is_replaced = fs::read(lab.node().dir.join("cluster.key"))? != fs::read(lab.file("old-key"))?;
    ensure!(is_replaced && !has_next_key(lab), "the old cluster key is still on the disk");
    Ok(())
}

fn remove() -> Result<Lab> {
    let mut lab = Lab::start(2, 0)?;
    lab.cluster.nodes[1].kill9()?;
    Ok(lab.running("remove n2 --force"))
}

fn is_removed(lab: &mut Lab) -> Result<()> {
    is_alone(lab.node())
}

fn leave(index: usize) -> Result<Lab> {
    let lab = Lab::start(2, index)?;
    eventually("the standby has the log", LIMIT, || {
        ensure!(named(&lab.cluster.nodes[1].status()?, "standby") == ["n2"], "it is not a standby yet");
        Ok(())
    })?;
    Ok(lab.running("leave"))
}

fn has_left(lab: &mut Lab) -> Result<()> {
    is_alone(lab.peer())?;
    lab.prints("machine-state", &["left"])?;

    for secret in ["identity", "cluster.key", "disk.key", "raft"] {
        ensure!(!lab.node().dir.join(secret).exists(), "{secret} is still on the disk");
    }
    Ok(())
}

/// Returns the lab with a join command for its node.
fn joining(lab: Lab, flag: &str) -> Lab {
    let Node { name, ports, .. } = lab.node();
    let join = lab.cluster.join_command.trim_start_matches("mesh ");
    let addresses = format!("--listen {} --api-listen {}", ports.control, ports.api);

    let line = format!("{join} --name {name} {addresses} --config=/dev/null --no-pods {flag}");
    lab.running(&line)
}

fn join() -> Result<Lab> {
    Ok(joining(Lab::start(1, 1)?, ""))
}

fn has_joined(lab: &mut Lab) -> Result<()> {
    // A join that has reported success was stopped since.
    if !lab.node().is_running() {
        lab.cluster.nodes[1].start(Launch::Up)?;
    }
    let id = lab.node().ready()?["id"].clone();

    let status = lab.peer().status()?;
    ensure!(member(&status, "n2").is_some_and(|member| member["id"] == id), "{}", status["members"]);
    ensure!(status["members"].as_array().is_some_and(|members| members.len() == 2), "{}", status["members"]);
    Ok(())
}

fn rejoin() -> Result<Lab> {
    let mut lab = Lab::start(2, 1)?;
    lab.cluster.nodes[1].stop()?;
    lab.peer().command("remove n2 --force").run()?.prints(&[])?;

    let dir = &lab.node().dir;
    fs::remove_file(dir.join("member.json"))?;
    write_file(&dir.join(VOLUME_FILE), "data")?;
    Ok(joining(lab, "--replace"))
}

fn has_rejoined(lab: &mut Lab) -> Result<()> {
    ensure!(fs::read_to_string(lab.node().dir.join(VOLUME_FILE))? == "data", "the volume has changed");
    has_joined(lab)
}

const NEW_BINARY: &str = "#!/bin/sh\necho mesh 99.0.0\n";
const OLD_BINARY: &str = "#!/bin/sh\necho mesh 98.0.0\n";

/// Upgrades `n2` through a stand-in for ssh. Both nodes run no pods, so the test provides
/// their Node objects, and a restart only copies the release of the installed binary there.
fn upgrade() -> Result<Lab> {
    let lab = Lab::start(2, 0)?;
    let kubectl = lab.cluster.newest(0);
    let kubeconfig = lab.cluster.kubeconfig(lab.node());
    let client = clients()[clients().len() - 1].path.display().to_string();

    for (name, release) in [("n1", "99.0.0"), ("n2", "98.0.0")] {
        // Without a label, no field has a manager, and the API server would not track any.
        let node = json!({
            "apiVersion": "v1", "kind": "Node", "metadata": { "name": name, "labels": { "kubernetes.io/hostname": name } },
            "status": { "conditions": [{ "type": "Ready", "status": "True" }], "nodeInfo": { "kubeletVersion": release } },
        });
        kubectl.prints("create -f -", &node.to_string(), &["created"])?;
    }

    // The remote machine's programs are on the disk that fills up.
    let remote = lab.node().dir.join("remote");
    let patch = r#"{\"status\":{\"nodeInfo\":{\"kubeletVersion\":\"$(mesh | cut -d' ' -f2)\"}}}"#;
    let flags = format!("--kubeconfig {} --cache-dir {}", kubeconfig.display(), lab.file("cache").display());
    let restart = format!("#!/bin/sh\nexec {client} {flags} patch node n2 --subresource=status -p \"{patch}\"\n");

    write_file(&remote.join("mesh"), OLD_BINARY)?;
    write_file(&remote.join("systemctl"), &restart)?;
    write_file(&remote.join("ssh"), "#!/bin/sh\nexec sh -c \"$2\"\n")?;
    write_file(&lab.file("mesh"), NEW_BINARY)?;

    let line = format!("upgrade --drain --node-timeout 30s --binary {}", lab.file("mesh").display());
    Ok(lab.running(&line))
}

fn is_upgraded(lab: &mut Lab) -> Result<()> {
    let remote = lab.node().dir.join("remote");
    ensure!(fs::read_to_string(remote.join("mesh"))? == NEW_BINARY, "the binary is not the new one");
    ensure!(fs::read_dir(remote)?.count() == 3, "a temporary file is left");

    lab.cluster.newest(0).prints("get node n2", "", &["99.0.0", "!SchedulingDisabled"]).map(drop)
}

/// Writes an executable file, and creates its directory.
fn write_file(path: &Path, content: &str) -> Result<()> {
    fs::create_dir_all(path.parent().context("no directory")?)?;
    fs::write(path, content)?;
    Ok(fs::set_permissions(path, fs::Permissions::from_mode(0o755))?)
}
