//! Runs `mesh backup` under write load, loses all disks, runs `mesh restore` on one machine, and joins another.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use cluster::{Api, Kubectl, Load, Program, Sandbox, becomes, eventually, mesh, row, step, with};
use serde_json::Value;

/// Servers on both nodes, and a Secret.
const OBJECTS: &str = r#"
apiVersion: apps/v1
kind: Deployment
metadata: { name: web }
spec:
  replicas: 2
  selector: { matchLabels: { app: web } }
  template:
    metadata: { labels: { app: web } }
    spec:
      terminationGracePeriodSeconds: 1
      containers: [{ name: web, image: "mesh.test/busybox:1", command: [sh, -c, "exec httpd -f -p 8080 -h /tmp"] }]
---
apiVersion: v1
kind: Secret
metadata: { name: kept }
stringData: { password: swordfish }
"#;

/// The first node, which is the only voter, and the second node.
const VOTER: &str = "node-1";
const OTHER: &str = "node-2";

/// The collection that the writer creates objects in.
const COLLECTION: &str = "/api/v1/namespaces/default/configmaps";

/// The number of writes before and after the backup.
const WRITES: usize = 20;

/// The minimum increase of the revision on restore.
const JUMP: u64 = 1_000_000_000;

/// The general timeout, for a busy machine.
const LIMIT: Duration = Duration::from_secs(90);

#[test]
fn restores_backup_taken_under_load() {
    let sandbox = Sandbox::start("backup", 2).unwrap();
    let kubectl = sandbox.newest(VOTER);
    let file = sandbox.root().join("cluster.backup");
    let mut before = 0;
    let mut span = (0, 0);

    step("servers run and a Secret exists", || {
        with("apply -f -", OBJECTS, &["deployment.apps/web created"]).run(&kubectl, "")?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")
    });
    step("a backup is taken while clients write", || {
        let workload = sandbox.start_workload(Load::default())?;
        span = write_during(workload.api(0), || backup(&sandbox, VOTER, &file, "").prints(&[]).map(drop))?;
        before = revision(&kubectl)?;
        Ok(())
    });
    step("the backup is private to its owner, is not overwritten without --force, and needs a voter", || {
        file_is_protected(&sandbox, &file)
    });
    step("damaged, truncated and foreign files are rejected, and no node is created", || damaged(&sandbox, &file));
    step("all disks are lost", || {
        for node in sandbox.names() {
            sandbox.dev(&format!("kill {node}"))?;
            std::fs::remove_dir_all(sandbox.node_dir(&node).join("data"))?;
        }
        Ok(())
    });
    step("one machine restores the backup, and cannot restore it again", || {
        let data = sandbox.node_dir(VOTER).join("data");
        let restored = restore(&sandbox, &file, &data)?;
        ensure!(restored.stderr.contains("Its former members (node-"), "{restored}");
        restored.prints(&["node node-1 is now the only member of its cluster", "mesh token create"])?;
        restore(&sandbox, &file, &data)?.fails_with(&["is not empty", "--data-dir"])?;
        Ok(())
    });
    step("the restored node starts, and another joins it", || {
        sandbox.dev("up --nodes 2").map(drop)?;
        let ready: &[&str] = &["node-1", "node-2", "!NotReady"];
        kubectl.becomes("get nodes", ready, LIMIT).map(drop)
    });
    step("the old kubeconfig still works, and all writes from before the backup exist", || {
        row("get secret kept -o jsonpath={.data.password}", &["c3dvcmRmaXNo"]).run(&kubectl, "")?;
        is_point_in_time(&written(&kubectl)?, span)
    });
    step("revisions jump, so old watchers must relist", || {
        let after = revision(&kubectl)?;
        ensure!(after > before.max(JUMP), "revision {after} follows {before}");
        let path = format!("get --raw '{COLLECTION}?watch=1&timeoutSeconds=5&resourceVersion={before}'");
        let output = kubectl.run(&path, "")?.to_string();
        ensure!(output.contains("too old resource version"), "the watch was not terminated: {output}");
        Ok(())
    });
    step("the Deployment runs again", || {
        becomes("get deployment web", &["2/2"]).run(&kubectl, "")?;
        let running = "get pods -l app=web --field-selector=status.phase=Running -o name";
        eventually("two pods", LIMIT, || {
            let pods = kubectl.prints(running, "", &["pod/web"])?;
            ensure!(pods.lines().count() == 2, "{pods}");
            Ok(())
        })
    });
}

fn file_is_protected(sandbox: &Sandbox, file: &Path) -> Result<()> {
    let mode = file.metadata()?.permissions().mode() & 0o777;
    ensure!(mode == 0o600, "the file mode is {mode:o}");
    backup(sandbox, VOTER, file, "").fails_with(&["cluster.backup exists", "--force"])?;
    let again = sandbox.root().join("again.backup");
    std::fs::write(&again, "old")?;
    let output = backup(sandbox, VOTER, &again, "--force");
    ensure!(output.code == Some(0) && output.stderr.contains("Protect it like a root password"), "{output}");
    let elsewhere = backup(sandbox, OTHER, &sandbox.root().join("forwarded"), "");
    elsewhere.prints(&[]).map(drop)
}

fn backup(sandbox: &Sandbox, node: &str, file: &Path, more: &str) -> cluster::ProgramOutput {
    let program = sandbox.on(node, &format!("backup {more}")).arg("--output").arg(file);
    program.run().expect("cannot run mesh")
}

/// Runs `mesh restore` with the flags that `mesh dev` would start the node with.
fn restore(sandbox: &Sandbox, file: &Path, data: &Path) -> Result<cluster::ProgramOutput> {
    let address = sandbox.address(VOTER)?;
    let program = Program::new(mesh(), &format!("restore --name {VOTER} --advertise {address}"));
    program.arg("--data-dir").arg(data).arg(file).run()
}

fn damaged(sandbox: &Sandbox, file: &Path) -> Result<()> {
    let whole = std::fs::read(file)?;
    let mut flipped = whole.clone();
    let mut newer = whole.clone();
    flipped[whole.len() / 2] ^= 0x10;
    newer[8] = 9;
    let rows: [(&str, &[u8], &str); 4] = [
        ("flipped", &flipped, "it is corrupted"),
        ("cut", &whole[..whole.len() / 2], "it is truncated"),
        ("newer", &newer, "restore it with the release that wrote it"),
        ("foreign", b"apiVersion: v1", "specify a file written by `mesh backup`"),
    ];
    for (name, bytes, part) in rows {
        let path: PathBuf = sandbox.root().join(name);
        let data: PathBuf = sandbox.root().join("nothing");
        std::fs::write(&path, bytes)?;
        restore(sandbox, &path, &data)?.fails_with(&[name, "cannot be restored", part])?;
        ensure!(!data.exists(), "{name}: the data directory was created");
    }
    Ok(())
}

/// Runs `during` under write load. Returns the writes acknowledged before it started, and an upper bound on the writes
/// when it finished.
fn write_during(mut api: Api, during: impl FnOnce() -> Result<()>) -> Result<(usize, usize)> {
    let made = AtomicUsize::new(0);
    let stop = AtomicBool::new(false);
    let so_far = |count: usize| {
        eventually("some writes", LIMIT, || {
            ensure!(made.load(Ordering::SeqCst) >= count, "too few writes");
            Ok(())
        })
    };
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !stop.load(Ordering::SeqCst) {
                let name = name(made.load(Ordering::SeqCst));
                let body = format!(r#"{{"apiVersion":"v1","kind":"ConfigMap","metadata":{{"name":"{name}"}}}}"#);
                let response = api.request("POST", COLLECTION, "application/json", &body)?;
                ensure!(response.code == 201, "{} {}", response.code, response.json());
                made.fetch_add(1, Ordering::SeqCst);
            }
            Ok(())
        });
        let done = (|| {
            so_far(WRITES)?;
            let from = made.load(Ordering::SeqCst);
            during()?;
            // One more write may have been in flight.
            let to = made.load(Ordering::SeqCst) + 1;
            so_far(to + WRITES)?;
            Ok((from, to))
        })();
        stop.store(true, Ordering::SeqCst);
        writer.join().expect("the writer panicked")?;
        done
    })
}

fn name(number: usize) -> String {
    format!("written-{number}")
}

/// Returns the names of the objects that [`write_during`] created.
fn written(kubectl: &Kubectl) -> Result<Vec<String>> {
    let names = kubectl.prints("get configmaps -o name", "", &[])?;
    let names = names.lines().filter_map(|line| line.strip_prefix("configmap/"));
    Ok(names.filter(|name| name.starts_with("written-")).map(Into::into).collect())
}

/// Checks that the objects form a point-in-time snapshot: their count is within the bounds and there are no gaps.
fn is_point_in_time(written: &[String], (at_least, at_most): (usize, usize)) -> Result<()> {
    let count = written.len();
    ensure!((at_least..=at_most).contains(&count), "found {count} objects, expected {at_least} to {at_most}");
    let gapless = (0..count).all(|number| written.contains(&name(number)));
    ensure!(gapless, "not a point-in-time snapshot: {written:?}");
    Ok(())
}

/// Returns the current list revision.
fn revision(kubectl: &Kubectl) -> Result<u64> {
    let list: Value = serde_json::from_str(&kubectl.prints(&format!("get --raw {COLLECTION}?limit=1"), "", &[])?)?;
    Ok(list["metadata"]["resourceVersion"].as_str().context("no revision")?.parse()?)
}
