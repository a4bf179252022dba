//! Tests the Debian package on a fresh machine: install, upgrade while pods serve traffic, remove and purge. Leftovers
//! are searched for with ordinary system tools.

mod installer;
mod service;
mod units;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use cluster::{BUSYBOX, Callers, Machine, Program, copy_with_other_build_id, mesh, packager, row, step, uptime};
use testkit::image::Image;

const WEB: &str = include_str!("heal_node/web.yaml");

/// How long packaging may take on a busy machine.
const PACK_LIMIT: Duration = Duration::from_secs(400);

/// How long the node may take to recover from a restart on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// The timeout for one call. Packets are briefly delayed while the data plane is replaced.
const CALL_SECONDS: u32 = 3;

/// Lists everything that a node creates. None of it may exist before the install or after a purge.
const TRACES: &str = "ls -d /var/lib/mesh* /run/mesh /var/log/pods /var/log/containers /var/lib/kubelet /etc/default/mesh; \
                      ls /etc/systemd/system/multi-user.target.wants | grep mesh; find /sys/fs/cgroup -type d -name 'mesh*' ! -path '*system.slice*'; \
                      nft list tables; ip -o link | grep -vE ' (lo|eth0)@?'; ip -o address show lo | grep -vE '127.0.0.1|::1'; \
                      ip route | grep -v eth0; mount | grep -E 'mesh|netns'; ctr namespaces list -q; \
                      for p in /proc/[0-9]*; do tr '\\0' ' ' < $p/cmdline; echo; done | grep -E '^[^ ]*(mesh|shim)'";

/// Packages `binary` and returns the `.deb`.
fn pack(binary: &Path, dir: &Path) -> Result<PathBuf> {
    let small = dir.join("mesh");
    Program::new(Path::new("strip"), "-o").arg(&small).arg(binary).run()?.prints(&[])?;
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let program = Program::new(&packager()?, "--deb-only --time 1700000000 --output").arg(dir).arg("--root").arg(root);
    program.arg("--binary").arg(&small).limit(PACK_LIMIT).run()?.prints(&[".deb"])?;
    let files = std::fs::read_dir(dir)?.flatten().map(|file| file.path());
    files
        .into_iter()
        .find(|path| path.extension().is_some_and(|ending| ending == "deb"))
        .context("no .deb package was built")
}

fn is_removed(machine: &Machine) -> Result<()> {
    machine.apt("remove -y mesh")?;
    machine.run("! which mesh && ls /var/lib/mesh/member.json")?.run()?.prints(&[])?;
    let shims = machine
        .run("for p in /proc/[0-9]*; do tr '\\0' ' ' < $p/cmdline; echo; done | grep -cE '^[^ ]*shim'")?
        .run()?
        .prints(&[])?;
    ensure!(shims.trim().parse::<usize>()? >= 2, "{shims} containers are running");
    Ok(())
}

#[test]
fn deb_installs_upgrades_and_purges_cleanly() {
    let machine = Machine::boot("package", 7).unwrap();
    let first = machine.root().join("first");
    let second = machine.root().join("second");
    [&first, &second].into_iter().for_each(|dir| std::fs::create_dir(dir).unwrap());
    let other = machine.root().join("other");
    copy_with_other_build_id(&other).unwrap();
    let first = pack(mesh(), &first).unwrap();
    let second = pack(&other, &second).unwrap();
    let traces = || Ok::<_, anyhow::Error>(machine.run(TRACES)?.run()?.stdout);

    machine.apt("update").unwrap();
    // Install the dependencies first, so that the baseline includes them.
    machine.apt("install -y --no-install-recommends containerd runc nftables").unwrap();
    let before = traces().unwrap();
    let began = Instant::now();
    step("the package installs, and the node starts and becomes ready", || {
        let package = machine.copy(&first)?;
        machine.apt(&format!("install -y --no-install-recommends {package}"))?;
        machine.run("mesh up --service")?.limit(SOON * 2).run()?.prints(&[
            "mesh join ",
            "--service",
            "mesh kubeconfig",
        ])?;
        machine.run("systemctl is-enabled mesh && mesh status --wait")?.run()?.prints(&["ready"])?;
        machine.kubectl()?.becomes("get nodes", &["Ready", "!NotReady"], SOON)?;
        println!("    ready after {:.1?}", began.elapsed());
        Ok(())
    });
    let kubectl = machine.kubectl().unwrap();
    let mut callers = None;
    let node = ["m-package".to_owned()];
    step("one pod serves another", || {
        let image = machine.root().join("busybox.tar");
        Image::busybox(BUSYBOX)?.write(&image)?;
        let image = machine.copy(&image)?;
        machine.run(&format!("mesh image import {image}"))?.run()?.prints(&[])?;
        kubectl.prints("apply -f -", WEB, &["deployment.apps/web created"])?;
        row("rollout status deployment/web --timeout=120s", &["successfully rolled out"]).run(&kubectl, "")?;
        let url = "http://web.default.svc.cluster.local/";
        callers = Some(Callers::start_with(&kubectl, &node, url, CALL_SECONDS)?);
        Ok(())
    });
    let pods = "get pods -o 'jsonpath={.items[*].metadata.uid} {.items[*].status.containerStatuses[0].restartCount}'";
    let running = kubectl.prints(pods, "", &[]).unwrap();
    let upgraded = uptime().unwrap();
    step("an upgrade restarts the node but no pod, and no call fails", || {
        let process = "systemctl show -P MainPID mesh";
        let old = machine.run(process)?.run()?.prints(&[])?;
        let package = machine.copy(&second)?;
        machine.run(&format!("dpkg -i {package}"))?.run()?.prints(&["Setting up mesh"])?;
        let new = machine.run(process)?.run()?.prints(&[])?;
        ensure!(new.trim() != "0", "mesh is not running");
        ensure!(old != new, "the old binary is still running");
        machine.run("mesh status --wait")?.run()?.prints(&["ready"])?;
        let callers = callers.as_ref().context("the callers did not start")?;
        callers.recovered(&kubectl, &node, uptime()?, SOON)?;
        let calls = callers.calls(&kubectl, &node)?.remove(&node[0]).unwrap_or_default();
        let failed: Vec<_> = calls.iter().filter(|call| call.at > upgraded && !call.succeeded()).collect();
        ensure!(failed.is_empty(), "failed: {failed:?}");
        ensure!(kubectl.prints(pods, "", &[])? == running, "pods were replaced or restarted");
        Ok(())
    });
    step("after removal, pods keep running and the data remains", || is_removed(&machine));
    step("after a purge, only volume data is left", || {
        let volume = "/var/lib/mesh/volumes/pvc-1";
        let prepare =
            format!("mkdir -p {volume} && echo tea > {volume}/orders && cp /var/lib/mesh-nodes/uninstall /root/saved");
        machine.run(&prepare)?.run()?.prints(&[])?;

        // Run in the machine's network namespace, which holds what the purge removes.
        let purge = machine.run("DEBIAN_FRONTEND=noninteractive apt-get -qq purge -y mesh")?;
        println!("{}", purge.limit(SOON).run()?.prints(&["removed network", volume, "--delete-volume-data"])?);
        machine.run(&format!("cat {volume}/orders"))?.run()?.prints(&["tea"])?;
        let kept = traces()?;
        ensure!(kept.replacen("/var/lib/mesh\n", "", 1) == before, "before: {before}\nafter: {kept}");
        Ok(())
    });
    step("after deleting the volume data, nothing is left", || {
        machine
            .run("/root/saved uninstall --yes --delete-volume-data")?
            .limit(SOON)
            .run()?
            .prints(&["removed data"])?;
        let after = traces()?;
        ensure!(before == after, "before: {before}\nafter: {after}");
        Ok(())
    });
}
