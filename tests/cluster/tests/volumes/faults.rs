//! Kills nodes during moves and backups, and tests automatic restores and `mesh leave`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster::{Program, SmallDisk, eventually, step};
use serde_json::Value;

use super::{LIMIT, Site};

const PEER: &str = "local.mesh.dev/backup: peer";

/// Blocks evictions of the counter `a`, which holds a move in the phase `Stopping`.
const BUDGET: &str = "create pdb a --selector app=a --min-available 1";

fn wait_for(site: &Site, what: &str, is_so: impl Fn(&Value) -> bool) -> Result<()> {
    eventually(what, LIMIT, || {
        site.volume("a").and_then(|volume| is_so(&volume).then_some(()).with_context(|| volume.to_string()))
    })
}

fn set_rate(site: &Site, rate: &str) -> Result<()> {
    site.run("-n kube-system delete secret mesh-backup --ignore-not-found")?;
    site.run(&format!("-n kube-system create secret generic mesh-backup --from-literal rate-limit={rate}")).map(drop)
}

/// Starts a move without waiting for it.
fn start_move(site: &Site, to: &str) -> Result<()> {
    let mut command = site.mesh(&format!("volume move data-a-0 --to {to}")).spawn()?;
    let started = wait_for(site, "the move starts", |volume| volume["operation"]["to"] == to);
    command.kill()?;
    command.wait()?;
    started
}

/// Checks that the counter has lost nothing, and that only its own node has a copy.
pub(super) fn is_intact(site: &Site, at_least: usize) -> Result<()> {
    site.settle()?;
    eventually("the counter continues", LIMIT, || {
        ensure!(site.count("a")? > at_least);
        Ok(())
    })?;
    let dir = site.dir("a")?;
    let home = site.node_of("a")?;
    ensure!(fs::read(dir.join("ballast"))? == fs::read(site.sandbox.root().join("ballast"))?, "the ballast differs");
    let handle = dir.file_name().context("no handle")?;
    for volumes in site.others(&[&home]).iter().map(|node| site.volumes_dir(node)) {
        let work = fs::read_dir(volumes.join(".work").join(handle)).into_iter().flatten().flatten();
        ensure!(
            !volumes.join(handle).exists() && work.into_iter().all(|entry| !entry.path().is_dir()),
            "{volumes:?} has a copy"
        );
    }
    Ok(())
}

pub(super) fn add_ballast(site: &Site) -> Result<()> {
    let mut rng = std::io::Read::take(fs::File::open("/dev/urandom")?, 8 << 20);
    let path = site.sandbox.root().join("ballast");
    std::io::copy(&mut rng, &mut fs::File::create(&path)?)?;
    fs::copy(path, site.dir("a")?.join("ballast"))?;
    Ok(())
}

#[test]
fn moves_lose_nothing_when_nodes_die() {
    let site = Site::start("moves", 3).unwrap();
    site.counter("a", "").unwrap();
    add_ballast(&site).unwrap();
    step("a move carries the pod's last write", || {
        let from = site.node_of("a")?;
        let before = site.count("a")?;
        site.mesh(&format!("volume move data-a-0 --to {from}")).run()?.fails_with(&["already on node"])?;
        site.mesh("volume move data-a-0 --to nowhere").run()?.fails_with(&["nowhere is not a member"])?;
        site.mesh("volume move data-a-0").run()?.prints(&[&format!("Moved the volume from node {from}")])?;
        let stopped: usize = fs::read_to_string(site.dir("a")?.join("stopped"))?.trim().parse()?;
        is_intact(&site, before.max(stopped))
    });
    for (phase, victim) in [("Copying", "source"), ("Copying", "leader"), ("Stopping", "target")] {
        step(&format!("the {victim} dies while {phase}"), || {
            let from = site.node_of("a")?;
            let before = site.count("a")?;
            let [to, third] = <[String; 2]>::try_from(site.others(&[&from])).ok().context("not three nodes")?;
            site.mesh(&format!("leader move {third}")).run()?.prints(&[])?;
            if phase == "Copying" {
                set_rate(&site, "64Ki")?
            } else {
                drop(site.run(BUDGET)?)
            }
            start_move(&site, &to)?;
            let is_held = |one: &Value| {
                one["operation"]["phase"] == phase && (phase == "Copying" || one["operation"]["failure"].is_string())
            };
            wait_for(&site, "the move is under way", is_held)?;
            let node = [("source", &from), ("target", &to), ("leader", &third)]
                .into_iter()
                .find(|one| one.0 == victim)
                .context("no victim")?
                .1;
            // The running transfer keeps its rate, and the one that replaces it has no limit.
            set_rate(&site, "0")?;
            site.kill(node)?;
            site.becomes("delete pdb --all", &[])?;
            if victim != "source" {
                wait_for(&site, "the move ends without the node", |volume| volume["operation"].is_null())?;
                ensure!(site.node_of("a")? == *if victim == "target" { &from } else { &to });
            }
            site.revive(node)?;
            is_intact(&site, before)
        });
    }
    step("mesh leave takes the volume along, or refuses", || {
        let from = site.node_of("a")?;
        let before = site.count("a")?;
        site.via.replace(site.others(&[&from]).remove(0));
        site.sandbox.on(&from, "leave --no-drain").run()?.fails_with(&["only copy", "default/data-a-0"])?;
        let left = site.sandbox.on(&from, "leave").limit(LIMIT).run()?;
        ensure!(left.stderr.contains(&format!("default/data-a-0: moved from node {from} to node")), "{left}");
        left.prints(&["has left"])?;
        site.becomes("get pod a-0 -o jsonpath={.spec.nodeName}", &["node-", &format!("!{from}")])?;
        ensure!(site.count("a")? > before);
        Ok(())
    });
}

/// Restores a counter's newest backup from its peer with restic, and returns its `log` and `last` numbers.
fn restore_with_restic(site: &Site) -> Result<(usize, Option<usize>)> {
    let volume = site.volume("a")?;
    let into = tempfile::tempdir()?;
    let peer = volume["targets"][0]["location"]["peer"].as_str().context("no peer")?;
    let repository = volume["repositories"][0].as_str().context("no repository")?.replace(&*site.via.borrow(), peer);
    let key = site.mesh("backup key").run()?.stdout;
    let restic = Program::new(Path::new("restic"), &format!("--no-cache --repo {repository} restore latest --target"));
    restic.arg(into.path()).env("RESTIC_PASSWORD", key.trim()).run()?.prints(&[])?;
    let read = |name: &str| fs::read_to_string(into.path().join("data").join(name));
    Ok((read("log")?.lines().count(), read("last")?.trim().parse().ok()))
}

/// Keeps a backup in its pause, because opening a file on which another process has a lease blocks. Until the pods are
/// frozen, the lease moves between two changing files, so that every pass of the backup runs into it.
const LEASE_HOLDER: &str = "
import fcntl, os, signal, sys
leased, opened, frozen = sys.argv[1:]
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGIO])
held, other = [os.open(leased + suffix, os.O_RDWR | os.O_CREAT) for suffix in ['', '-too']]
fcntl.fcntl(held, fcntl.F_SETLEASE, fcntl.F_WRLCK)
while True:
    os.write(other, b'x')
    os.write(held, b'x')
    if not signal.sigtimedwait([signal.SIGIO], 0.1):
        continue
    if os.path.exists(frozen):
        open(opened, 'w')
        continue
    fcntl.fcntl(other, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    fcntl.fcntl(held, fcntl.F_SETLEASE, fcntl.F_UNLCK)
    held, other = other, held
";

fn pod_is_thawed_without_mesh(site: &Site) -> Result<()> {
    let node = site.node_of("a")?;
    let dir = site.dir("a")?;
    site.via.replace(site.others(&[&node]).remove(0));
    site.run("annotate pvc data-a-0 local.mesh.dev/max-pause=10m")?;
    let state = Path::new("/run/mesh-dev").join(&site.sandbox.name).join(&node).join("mesh/frozen.json");
    let opened = site.sandbox.root().join("opened");
    let mut holder = Program::new(Path::new("python3"), "-c")
        .arg(LEASE_HOLDER)
        .arg(dir.join("leased"))
        .arg(&opened)
        .arg(&state)
        .spawn()?;
    let result = (|| {
        eventually("the lease is held", LIMIT, || {
            ensure!(fs::metadata(dir.join("leased"))?.len() > 0);
            Ok(())
        })?;
        let mut backup = site.mesh("volume backup data-a-0").spawn()?;
        eventually("the backup is in its pause", LIMIT, || {
            ensure!(opened.exists());
            Ok(())
        })?;
        backup.kill()?;
        backup.wait()?;
        let frozen_at = fs::metadata(dir.join("log"))?.len();
        ensure!(state.exists(), "the pod is not frozen");
        site.sandbox.dev(&format!("kill {node} --only mesh"))?;
        eventually("the pod writes again", LIMIT, || {
            ensure!(fs::metadata(dir.join("log"))?.len() > frozen_at + 10);
            Ok(())
        })
    })();
    holder.kill()?;
    holder.wait()?;
    result.and(site.revive(&node))
}

#[test]
fn backups_survive_faults_and_restore_automatically() {
    let site = Site::start("backups", 3).unwrap();
    site.counter("a", PEER).unwrap();
    add_ballast(&site).unwrap();
    step("restic restores one instant from a peer", || {
        site.mesh("volume backup data-a-0").run()?.prints(&["saved backup", "with a pause of"])?;
        let (logged, last) = restore_with_restic(&site)?;
        ensure!(
            last.is_none_or(|last| last == logged || last + 1 == logged),
            "{logged} and {last:?} are of different instants"
        );
        Ok(())
    });
    step("a failing hook is a visible problem, and a dump replaces the pause", || {
        site.run("annotate pod a-0 'local.mesh.dev/pre-backup-hook=echo no space; exit 3'")?;
        let failure = ["pre-backup-hook of pod a-0 failed", "exited with 3", "pre-backup-hook.log", "!no space"];
        site.mesh("volume backup data-a-0").run()?.fails_with(&failure)?;
        site.mesh("status").run()?.prints(&["default/data-a-0: the last backup to node"])?;
        site.becomes("get --raw /mesh/prometheus/api/v1/query?query=mesh_volume_problem", &["\"1\"]"])?;
        let hook = "local.mesh.dev/pre-backup-hook=mkdir -p /data/dump && echo 1 | tee /data/dump/log /data/dump/last";
        site.run(&format!("annotate --overwrite pod a-0 '{hook}' 'local.mesh.dev/post-backup-hook=rm -r /data/dump'"))?;
        site.run("annotate pvc data-a-0 local.mesh.dev/backup-path=dump")?;
        site.mesh("volume backup data-a-0").run()?.prints(&["saved backup", "!pause"])?;
        ensure!(restore_with_restic(&site)? == (1, Some(1)) && !site.dir("a")?.join("dump").exists());
        site.run("annotate pod a-0 local.mesh.dev/pre-backup-hook- local.mesh.dev/post-backup-hook-")?;
        site.run("annotate pvc data-a-0 local.mesh.dev/backup-path-").map(drop)
    });
    step("the pod resumes if Mesh dies during a pause", || pod_is_thawed_without_mesh(&site));
    step("a dead node's volume is restored automatically", || {
        eventually("a backup", LIMIT, || site.mesh("volume backup data-a-0").run()?.prints(&["saved backup"]))?;
        let from = site.node_of("a")?;
        let saved = restore_with_restic(&site)?.0;
        site.mesh(&format!("volume restore --node {from}")).run()?.fails_with(&["still has the volume"])?;
        site.run("annotate sc local local.mesh.dev/restore-after=30s")?;
        // A node without a lease might still be writing, so it is never replaced.
        wait_for(&site, "the node holds a lease", |volume| volume["fence"]["state"] == "held")?;
        site.kill(&from)?;
        site.becomes("get events --field-selector reason=VolumeRestored", &["Warning", "old) on node"])?;
        site.revive(&from)?;
        is_intact(&site, saved)?;
        ensure!(fs::read_dir(site.volumes_dir(&from).join(".set-aside"))?.count() == 1);
        Ok(())
    });
}

/// Starts a command that the rate limit holds up, and kills a node once `is_under_way` is true. Then lets the work finish.
fn interrupt(site: &Site, command: &str, is_under_way: impl Fn(&Value) -> bool, victim: &str) -> Result<()> {
    set_rate(site, "64Ki")?;
    let mut running = site.mesh(command).spawn()?;
    let started = wait_for(site, command, is_under_way);
    running.kill()?;
    running.wait()?;
    started?;
    // The running transfer keeps its rate, and the one that replaces it has no limit.
    set_rate(site, "0")?;
    site.kill(victim)?;
    site.revive(victim)
}

#[test]
fn backups_and_restores_recover_from_dead_nodes_and_full_disks() {
    let site = Site::start("resume", 3).unwrap();
    let home = site.counter("a", "local.mesh.dev/backup: none").unwrap();
    let [peer, third] = <[String; 2]>::try_from(site.others(&[&home])).unwrap();
    let repositories = site.sandbox.node_dir(&peer).join("data/backups");
    site.run(&format!("label node {peer} local.mesh.dev/backup-target=true")).unwrap();
    add_ballast(&site).unwrap();
    step("a full peer is a clear error", || {
        fs::create_dir(&repositories)?;
        let disk = SmallDisk::mount(&repositories, 4 << 20)?;
        site.run("annotate --overwrite pvc data-a-0 local.mesh.dev/backup=peer")?;
        site.mesh("volume backup data-a-0")
            .run()?
            .fails_with(&[&format!("backup to node {peer} failed"), "the disk is full"])?;
        drop(disk);
        Ok(())
    });
    for (role, victim) in [("peer", &peer), ("source", &home), ("leader", &third)] {
        step(&format!("the {role} dies during a backup"), || {
            add_ballast(&site)?;
            site.mesh(&format!("leader move {third}")).run()?.prints(&[])?;
            let has_started = site.watch_work("a")?;
            interrupt(&site, "volume backup data-a-0", |_| has_started(), victim)?;
            eventually("a backup", LIMIT, || site.mesh("volume backup data-a-0").run()?.prints(&["saved backup"]))?;
            site.mesh("volume verify data-a-0").run()?.prints(&["are intact"]).map(drop)
        });
    }
    step("the new node dies during a restore", || {
        let restore = format!("volume restore data-a-0 --force --to {third}");
        let saved = restore_with_restic(&site)?.0;
        interrupt(&site, &restore, |volume| volume["operation"]["phase"] == "Copying", &third)?;
        is_intact(&site, saved)?;
        ensure!(site.node_of("a")? == third);
        Ok(())
    });
}
