//! Runs every unit in `packaging/` under a real systemd, and then those of release 0.4.0 with the current binary.

use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use cluster::{BUSYBOX, Kubectl, Machine, Program, eventually, mesh, step};
use testkit::image::Image;

use super::SOON;

const OBJECTS: &str = include_str!("units.yaml");

/// The machine's address, and the virtual one that [`OBJECTS`] gives to the API.
const ADDRESS: &str = "10.91.10.2";
const API_ADDRESS: &str = "10.91.10.240";

const UNIT_TYPES: [&str; 9] = ["service", "socket", "timer", "path", "mount", "automount", "swap", "slice", "target"];

/// The errors that a unit's sandbox causes.
const DENIALS: &str = "not permitted|Permission denied|Read-only file system|family not supported|not implemented";

struct Lab {
    machine: Machine,
    kubectl: Kubectl,
}

fn run(machine: &Machine, line: &str) -> Result<String> {
    machine.run(&format!("set -e; {line}"))?.limit(SOON * 2).run()?.prints(&[])
}

fn source(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Returns the names of the units at or below a directory.
fn units_in(dir: &Path) -> Result<Vec<String>> {
    let mut units = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        let entry = entry?;
        let path = entry.path();

        if path.is_dir() {
            units.extend(units_in(&path)?);
        } else if path.extension().is_some_and(|extension| UNIT_TYPES.iter().any(|kind| extension == *kind)) {
            units.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    Ok(units)
}

impl Lab {
    fn start() -> Result<Self> {
        let machine = Machine::boot("units", 10)?;
        let package = machine.copy(&super::pack(mesh(), machine.root())?)?;
        machine.apt("update")?;
        machine.apt(&format!("install -y --no-install-recommends {package}"))?;

        let image = machine.root().join("busybox.tar");
        Image::busybox(BUSYBOX)?.write(&image)?;
        let image = machine.copy(&image)?;
        run(&machine, "systemctl start containerd; systemctl enable --now mesh-dataplane")?;
        run(&machine, &format!("mesh up --service; mesh image import {image}"))?;

        let kubectl = machine.kubectl()?;
        eventually("the objects are accepted", SOON, || kubectl.prints("apply -f -", OBJECTS, &[]))?;
        Ok(Self { machine, kubectl })
    }

    fn run(&self, line: &str) -> Result<String> {
        run(&self.machine, line)
    }

    fn wait_for(&self, line: &str) -> Result<()> {
        eventually(line, SOON, || self.run(line).map(drop))
    }

    fn every_unit_runs(&self) -> Result<()> {
        let units = units_in(&source("../../packaging"))?;
        ensure!(units.iter().any(|unit| unit == "mesh.service"), "{units:?}");

        for unit in units {
            let is_active = self.run(&format!("systemctl is-active {unit}")).is_ok();
            ensure!(is_active, "{unit} is not active: package it, start it in this test, and check what it does");
        }
        Ok(())
    }

    /// Uses each kind of kernel object and file that the data plane needs.
    fn data_plane_works(&self) -> Result<()> {
        self.wait_for(r#"mesh status -o json | grep "\"pid\": $(systemctl show -P MainPID mesh-dataplane)\b""#)?;

        // This host is the machine's neighbour. It must not remember the address from an earlier step.
        Program::new(Path::new("ip"), &format!("neighbour flush to {API_ADDRESS}")).run()?.prints(&[])?;
        for (url, expected) in
            [(format!("https://{API_ADDRESS}:6443/livez"), "ok"), (format!("http://{ADDRESS}/"), "welcome")]
        {
            let curl = || Program::new(Path::new("curl"), "--silent --insecure --max-time 2 --noproxy *").arg(&url);
            eventually(&url, SOON, || curl().run()?.prints(&[expected]))?;
        }

        let call_service = "exec web -- timeout 3 wget -qO- http://web.default.svc.cluster.local/";
        self.kubectl.becomes(call_service, &["welcome"], SOON)?;

        self.run("nft flush ruleset")?;
        self.wait_for("nft list table inet mesh_policies; nft list table inet mesh")?;
        self.kubectl.becomes(call_service, &["welcome"], SOON)?;

        self.wait_for("test -s /run/mesh/ingress-metrics.json")?;
        let log = "journalctl -o cat _SYSTEMD_INVOCATION_ID=$(systemctl show -P InvocationID mesh-dataplane)";
        self.run(&format!("{log} | grep 'starting the data plane'"))?;

        // The unit sets the OOM score, but even systemd cannot on a test host without `CAP_SYS_RESOURCE`.
        self.run(&format!("! {log} | grep -v 'OOM score' | grep -E '{DENIALS}'")).map(drop)
    }

    fn restart_keeps_owners(&self) -> Result<()> {
        self.run(
            "touch /run/mesh/owned; chown 999 /run/mesh/owned
            for unit in mesh-dataplane mesh; do chown 34:34 /var/lib/mesh /run/mesh; systemctl restart $unit; done
            systemctl restart mesh-dataplane; mesh status --wait
            test $(stat -c %u /run/mesh/owned) = 999",
        )?;
        self.kubectl.becomes("exec web -- stat -c %u:%g /data/index.html", &["999:999"], SOON).map(drop)
    }

    /// Restarts the node as `mesh upgrade` does on a machine whose units were installed by hand.
    fn start_with_old_units(&self) -> Result<()> {
        for unit in ["mesh.service", "mesh-dataplane.service"] {
            let old = self.machine.copy(&source("tests/package/0.4.0").join(unit))?;
            self.run(&format!("sed s,/usr/local/bin,/usr/bin, {old} > /etc/systemd/system/{unit}"))?;
        }

        self.run(
            "chown 0:0 /var/lib/mesh /run/mesh; systemctl daemon-reload; systemctl restart mesh; mesh status --wait",
        )
        .map(drop)
    }

    fn uninstall(&self) -> Result<()> {
        let uninstall = "mesh uninstall --yes --delete-volume-data";
        self.run("systemctl stop containerd")?;
        self.machine.run(uninstall)?.run()?.fails_with(&["start containerd"])?;

        self.run("mesh status; systemctl start containerd")?;
        self.machine.run(uninstall)?.limit(SOON).run()?.prints(&["1 pods", "apt-get purge mesh"])?;
        self.run("! ls -d /etc/systemd/system/mesh* 2> /dev/null | grep .").map(drop)
    }

    /// Applies the settings that the unit's comment suggests. Earlier releases suggested the same.
    fn start_in_sandbox(&self) -> Result<()> {
        self.run(
            r"dir=/etc/systemd/system/mesh.service.d; mkdir $dir
            { echo '[Service]'; sed -n 's/^#   \([A-Z][A-Za-z]*=\)/\1/p' /lib/systemd/system/mesh.service; } > $dir/override.conf
            grep -x ProtectSystem=strict $dir/override.conf
            echo NODE_FLAGS=--no-pods > /etc/default/mesh
            systemctl daemon-reload; systemctl start mesh; mesh status --wait
            test $(systemctl show -P NRestarts mesh) = 0; ls /var/lib/mesh-nodes/*.node",
        )
        .map(drop)
    }
}

#[test]
fn every_unit_does_its_job() {
    let lab = step("the package installs, and its units start", Lab::start);

    step("every unit in packaging/ runs", || lab.every_unit_runs());
    step("the data plane works in its sandbox", || lab.data_plane_works());
    step("a restart changes no owner in a volume", || lab.restart_keeps_owners());
    step("the current units need no drop-in", || lab.run("! ls -d /etc/systemd/system/mesh*.d 2> /dev/null | grep ."));

    step("the node corrects the units of 0.4.0", || lab.start_with_old_units());
    step("with those, a restart changes no owner", || lab.restart_keeps_owners());
    step("with those, the data plane works", || lab.data_plane_works());

    step("uninstall needs containerd, and removes the drop-ins", || lab.uninstall());
    step("a node without pods runs with ProtectSystem=strict", || lab.start_in_sandbox());
}
