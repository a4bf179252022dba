//! Tests damaged data directories. A node must name the file and the fix, or repair what a power loss can cause. It
//! must never run on corrupt data.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Cluster, Launch, eventually, step};

/// The number of objects written, so that the middle of the log is well past its header.
const OBJECTS: usize = 30;

/// How long a node may take to catch up and be promoted, on a busy machine.
const RECOVERY: Duration = Duration::from_secs(90);

/// A case's description, file, damage function and expected error parts.
type Case = (&'static str, PathBuf, Damage, &'static [&'static str]);

/// Damages a file.
type Damage = fn(&Path) -> Result<()>;

#[test]
fn damaged_data_directory_is_reported_or_repaired() {
    let mut cluster = Cluster::start(1).unwrap();

    step("objects are stored", || {
        let object = |number| format!("---\napiVersion: v1\nkind: ConfigMap\nmetadata: {{name: c{number}}}\n");
        let objects: String = (0..OBJECTS).map(object).collect();
        cluster.newest(0).prints("create -n default -f -", &objects, &["c29 created"])?;
        cluster.nodes[0].stop()
    });
    let dir = cluster.nodes[0].dir.clone();
    let log = segments(&dir).unwrap().remove(0);
    let rows: [Case; 8] = [
        ("the identity file is corrupt", dir.join("identity/node.identity"), garble, &["node.identity", "damaged"]),
        (
            "the identity file has foreign content",
            dir.join("identity/node.identity"),
            replace,
            &["node.identity", "not a mesh identity"],
        ),
        (
            "the identity is readable by others",
            dir.join("identity/node.identity"),
            expose,
            &["node.identity", "chmod 600"],
        ),
        ("the membership file is truncated", dir.join("member.json"), cut, &["member.json is damaged", "--replace"]),
        ("the cluster key is truncated", dir.join("cluster.key"), cut, &["cluster.key is damaged"]),
        ("the disk key is wrong", dir.join("disk.key"), garble, &["log"]),
        (
            "a bit is flipped in the middle of the log",
            log,
            garble,
            &["damaged", "byte", "No other voter", "mesh restore"],
        ),
        ("a foreign file is in the log directory", dir.join("raft/notes.txt"), replace, &["notes.txt"]),
    ];
    for (name, path, harm, parts) in rows {
        step(name, || start_damaged(&mut cluster, &path, harm, parts));
    }
    step("a torn write at the end of the log is repaired", || {
        OpenOptions::new().append(true).open(segments(&dir)?.pop().context("no log")?)?.write_all(&[7; 100])?;
        cluster.restart(0)?;
        all_there(&cluster)
    });
    step("a node without its data or its membership file does not create a new cluster", || no_data(&mut cluster));
    step("deleting the marker file as well creates a new cluster", || {
        let node = &mut cluster.nodes[0];
        node.stop()?;
        std::fs::remove_dir_all(&node.dir)?;
        std::fs::remove_file(node.dir.with_extension("node"))?;
        node.launch(Launch::Up, "")?;
        node.wait_for_line("mesh join").map(drop)
    });
}

#[test]
fn voter_refills_damaged_log_and_keeps_volumes() {
    let mut cluster = Cluster::start(3).unwrap();

    let node = (cluster.leader().unwrap() + 1) % 3;
    let dir = cluster.nodes[node].dir.clone();
    let volume = dir.join("volumes/pvc-1/rows");
    let is_intact = |cluster: &Cluster| {
        cluster.settle()?;
        cluster.newest(node).prints("get configmap before -n default", "", &["before"])?;
        ensure!(std::fs::read_to_string(&volume)? == "precious");
        Ok(())
    };
    step("a voter's log is corrupted while it is stopped", || {
        // Peers persist each other's log positions every few seconds. The next record includes this node's.
        let peer_dir = &cluster.nodes[(node + 1) % 3].dir;
        let positions = || ["standings", "standings.latest"].map(|name| std::fs::read(peer_dir.join(name)).ok());
        let before = positions();
        cluster.newest(node).prints("create configmap before -n default", "", &["created"])?;
        eventually("a record of its log position", RECOVERY, || {
            ensure!(positions() != before, "there is no new record");
            Ok(())
        })?;
        cluster.nodes[node].stop()?;
        std::fs::create_dir_all(volume.parent().context("the path has a parent")?)?;
        std::fs::write(&volume, "precious")?;
        garble(&segments(&dir)?[0])
    });
    step("the voter starts, copies the log again, and votes only after that", || {
        cluster.nodes[node].launch(Launch::Up, "")?;
        eventually("the voter recovers", RECOVERY, || {
            let log = cluster.nodes[node].log();
            let parts = ["the Raft log is damaged", "it does not vote until", "disk is up to date again"];
            ensure!(parts.iter().all(|part| log.contains(part)), "{log}");
            Ok(())
        })?;
        ensure!(dir.join("raft.damaged").is_dir(), "the damaged log is gone");
        is_intact(&cluster)
    });
    step("without member.json the machine joins as a new node and keeps its volumes", || {
        cluster.nodes[node].stop()?;
        std::fs::remove_file(dir.join("member.json"))?;
        let other = &cluster.nodes[(node + 1) % 3];
        let line =
            cluster.join_command.replace(&cluster.nodes[0].ports.control.to_string(), &other.ports.control.to_string());
        eventually("the old member is removed", RECOVERY, || {
            other.command(&format!("remove n{}", node + 1)).run()?.prints(&["removed"])
        })?;
        cluster.nodes[node].launch(Launch::Join(&line), "--replace")?;
        cluster.nodes[node].wait_for_line("joined")?;
        ensure!(dir.join("former/1/raft").is_dir(), "the former node's log is gone");
        is_intact(&cluster)
    });
}

/// Damages a file, checks that the node fails to start with the right error, and restores the file.
fn start_damaged(cluster: &mut Cluster, path: &Path, harm: Damage, parts: &[&str]) -> Result<()> {
    let before = std::fs::read(path).ok();
    harm(path).with_context(|| path.display().to_string())?;
    let ended = cluster.nodes[0].program(Launch::Up, "").run();
    match before {
        Some(bytes) => std::fs::write(path, bytes)?,
        None => std::fs::remove_file(path)?,
    }
    if path.exists() {
        std::fs::set_permissions(path, PermissionsExt::from_mode(0o600))?;
    }
    let stderr = ended?.fails_with(parts)?;
    ensure!(!stderr.contains("panicked"), "the node panicked: {stderr}");
    cluster.restart(0)?;
    all_there(cluster)?;
    cluster.nodes[0].stop()
}

/// Simulates an unmounted disk and a lost file.
fn no_data(cluster: &mut Cluster) -> Result<()> {
    let dir = cluster.nodes[0].dir.clone();
    let away = dir.with_extension("away");
    cluster.nodes[0].stop()?;
    std::fs::rename(&dir, &away)?;
    let fails_with = |parts: &[&str]| cluster.nodes[0].program(Launch::Up, "").run()?.fails_with(parts);
    fails_with(&["node \"n1\"", "is its disk mounted?", "n1.node"])?;
    std::fs::create_dir(&dir)?;
    fails_with(&["is its disk mounted?"])?;
    // This fails if the node created anything in the directory.
    std::fs::remove_dir(&dir)?;
    std::fs::rename(&away, &dir)?;
    let member = dir.join("member.json");
    std::fs::rename(&member, &away)?;
    fails_with(&["but no member.json"])?;
    std::fs::rename(&away, &member)?;
    cluster.restart(0)?;
    all_there(cluster)
}

fn all_there(cluster: &Cluster) -> Result<()> {
    let listed = cluster.newest(0).prints("get configmaps -n default -o name", "", &[])?;
    let found = listed.lines().filter(|line| line.starts_with("configmap/c")).count();
    ensure!(found == OBJECTS, "{found} objects instead of {OBJECTS}");
    Ok(())
}

/// Returns the Raft log's segments, oldest first.
fn segments(dir: &Path) -> Result<Vec<PathBuf>> {
    let files: Vec<_> = std::fs::read_dir(dir.join("raft"))?.collect::<Result<_, _>>()?;
    let mut found: Vec<_> = files.iter().map(std::fs::DirEntry::path).collect();
    found.retain(|path| path.extension().is_some_and(|end| end == "seg"));
    found.sort();
    Ok(found)
}

/// Flips one bit in the middle of the written data.
fn garble(path: &Path) -> Result<()> {
    let bytes = std::fs::read(path)?;
    let end = bytes.iter().rposition(|byte| *byte != 0).context("the file is empty")?;
    let at = end / 2;
    OpenOptions::new().write(true).open(path)?.write_at(&[bytes[at] ^ 1], u64::try_from(at)?)?;
    Ok(())
}

fn cut(path: &Path) -> Result<()> {
    Ok(OpenOptions::new().write(true).open(path)?.set_len(std::fs::metadata(path)?.len() / 2)?)
}

fn replace(path: &Path) -> Result<()> {
    Ok(std::fs::write(path, "something else\n")?)
}

fn expose(path: &Path) -> Result<()> {
    Ok(std::fs::set_permissions(path, PermissionsExt::from_mode(0o644))?)
}
