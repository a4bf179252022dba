//! Freezes and slows the disks of nodes. Their log files are on the same disks.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cluster::{Sandbox, eventually, named, step};

use super::{KILL_TIME, LIMIT, LISTED_WITHIN, deploy, holds_for, lists_none, mesh_processes, problems, run, status};

const CHECK: &str = "disk latency";

/// A frozen file system, which is thawed on drop.
struct Frozen(PathBuf);

impl Frozen {
    fn new(mount_point: PathBuf) -> Result<Self> {
        // Any other directory would freeze the host's disk.
        run("mountpoint", &mount_point.to_string_lossy())?;
        run("fsfreeze", &format!("--freeze {}", mount_point.display()))?;
        Ok(Self(mount_point))
    }
}

impl Drop for Frozen {
    fn drop(&mut self) {
        let _ = run("fsfreeze", &format!("--unfreeze {}", self.0.display()));
    }
}

fn wait_for_three_voters(sandbox: &Sandbox) -> Result<()> {
    eventually("three nodes vote", LIMIT, || {
        ensure!(named(&status(sandbox, "node-1")?, "voter").len() == 3);
        Ok(())
    })
}

fn wait_until_listed(sandbox: &Sandbox, observer: &str, hung: &str) -> Result<()> {
    eventually("the disk is listed", LISTED_WITHIN, || {
        let problems = problems(sandbox, observer, CHECK)?;
        ensure!(problems.len() == 1 && problems[0]["node"] == hung, "{problems:#?}");
        Ok(())
    })
}

fn avoids_node(sandbox: &Sandbox, observer: &str, hung: &str) -> Result<()> {
    let kubectl = sandbox.newest(observer);
    kubectl.becomes(&format!("get node {hung} -o jsonpath={{.spec.taints}}"), &["NoSchedule"], LISTED_WITHIN)?;

    deploy(sandbox, observer, "new", 4)?;
    kubectl.prints("get pods -l app=new -o wide", "", &[&format!("!{hung}")]).map(drop)
}

fn wait_for_recovery(sandbox: &Sandbox, node: &str) -> Result<()> {
    eventually("the problem ends", LIMIT, || lists_none(sandbox, node, CHECK))?;

    let taints = format!("get node {node} -o jsonpath={{.spec.taints}}");
    sandbox.newest(node).becomes(&taints, &["!NoSchedule"], LIMIT).map(drop)
}

#[test]
fn leader_with_hung_disk_gives_way_until_it_recovers() {
    let sandbox = Sandbox::with_disks("hung-leader", 4).unwrap();
    wait_for_three_voters(&sandbox).unwrap();
    deploy(&sandbox, "node-1", "old", 4).unwrap();

    let hung = sandbox.leader("node-1").unwrap();
    let observer = if hung == "node-2" { "node-3" } else { "node-2" };
    let processes = mesh_processes(&sandbox, &hung).unwrap();
    let frozen = Frozen::new(sandbox.node_dir(&hung)).unwrap();

    step("the disk is listed", || wait_until_listed(&sandbox, observer, &hung));
    step("other nodes lead and vote", || {
        eventually("the node has no vote", LISTED_WITHIN, || {
            let status = status(&sandbox, observer)?;
            let voters = named(&status, "voter");
            ensure!(status["leader"] != hung && voters.len() == 3 && !voters.contains(&hung), "{status:#}");
            Ok(())
        })
    });
    step("new pods avoid the node", || avoids_node(&sandbox, observer, &hung));
    step("the node responds, and none of its processes is killed", || {
        sandbox.newest(&hung).prints("create configmap through-hung-node", "", &["created"])?;
        eventually("the node knows that it neither leads nor votes", LIMIT, || {
            let status = status(&sandbox, &hung)?;
            ensure!(status["leader"] != hung && !named(&status, "voter").contains(&hung), "{status:#}");
            Ok(())
        })?;

        let checked = sandbox.on(&hung, "check").run()?;
        ensure!(checked.stdout.contains("gets no new pods"), "{}{}", checked.stdout, checked.stderr);

        holds_for(KILL_TIME, || {
            ensure!(mesh_processes(&sandbox, &hung)? == processes);
            Ok(())
        })
    });

    drop(frozen);
    step("the node recovers as a standby", || {
        wait_for_recovery(&sandbox, &hung)?;
        eventually("the node receives the log", LIMIT, || {
            ensure!(named(&status(&sandbox, &hung)?, "standby") == [hung.as_str()]);
            Ok(())
        })?;

        ensure!(mesh_processes(&sandbox, &hung)? == processes);
        Ok(())
    });
}

/// A cgroup that gives its processes 5% of a core. They return to the root cgroup on drop.
struct CpuLimit(PathBuf);

impl CpuLimit {
    fn on(sandbox: &Sandbox, node: &str) -> Result<Self> {
        let is_v1 = Path::new("/sys/fs/cgroup/cpu/tasks").exists();
        let root = Path::new(if is_v1 { "/sys/fs/cgroup/cpu" } else { "/sys/fs/cgroup" });
        let limit = Self(root.join(&sandbox.name));

        fs::create_dir_all(&limit.0)?;
        fs::write(limit.0.join(if is_v1 { "cpu.cfs_quota_us" } else { "cpu.max" }), "5000")?;

        // The guard keeps its speed, which is the harder case.
        for (_, pid) in mesh_processes(sandbox, node)?.iter().filter(|(name, _)| *name != "guard") {
            fs::write(limit.0.join("cgroup.procs"), pid.to_string())?;
        }
        Ok(limit)
    }
}

impl Drop for CpuLimit {
    fn drop(&mut self) {
        for pid in fs::read_to_string(self.0.join("cgroup.procs")).unwrap_or_default().lines() {
            let _ = fs::write(self.0.with_file_name("cgroup.procs"), pid);
        }
        let _ = fs::remove_dir(&self.0);
    }
}

#[test]
fn slow_voter_is_left_alone_until_its_log_hangs() {
    let sandbox = Sandbox::start("slow-voter", 3).unwrap();
    wait_for_three_voters(&sandbox).unwrap();

    let leader = sandbox.leader("node-1").unwrap();
    let slow = if leader == "node-3" { "node-2" } else { "node-3" };
    let kubectl = sandbox.newest(&leader);

    step("syncs of 5 s and a starved CPU change nothing", || {
        let processes = mesh_processes(&sandbox, slow)?;
        sandbox.chaos(&format!("slow-disk {slow} --delay 5s"))?;
        let _limit = CpuLimit::on(&sandbox, slow)?;

        let mut writes = 0;
        holds_for(KILL_TIME, || {
            writes += 1;
            kubectl.prints(&format!("create configmap write-{writes}"), "", &["created"])?;
            kubectl.prints("get nodes", "", &["!NotReady"])?;

            ensure!(mesh_processes(&sandbox, slow)? == processes);
            lists_none(&sandbox, slow, CHECK)
        })
    });

    step("a voter without a replacement keeps its vote, but gets no pods", || {
        sandbox.chaos("heal")?;
        sandbox.chaos(&format!("slow-disk {slow} --delay 60s"))?;
        kubectl.prints("create configmap last", "", &["created"])?;

        wait_until_listed(&sandbox, &leader, slow)?;
        avoids_node(&sandbox, &leader, slow)?;
        ensure!(named(&status(&sandbox, &leader)?, "voter").len() == 3);
        Ok(())
    });

    step("it recovers", || {
        sandbox.chaos("heal")?;
        wait_for_recovery(&sandbox, slow)
    });
}
