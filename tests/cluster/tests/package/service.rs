//! Takes a machine with real systemd through its life cycle. The cluster that it joins is a second node on that machine.

use std::time::Duration;

use anyhow::Result;
use cluster::{Machine, eventually, mesh, step};

use super::SOON;

/// How long a failing command may take on a busy machine.
const FAILURE_LIMIT: Duration = Duration::from_secs(25);

/// The service's own address. The seed has 127.0.0.1.
const ADDRESS: &str = "10.91.9.3";

const JOIN: &str = "mesh join https://127.0.0.1:6443 --token-file /root/token --service";

/// Starts the enabled units, as a boot does.
const BOOT: &str = "systemctl start multi-user.target";

const IS_DISABLED: &str = "! systemctl is-enabled mesh && ! systemctl is-active mesh";
const HAS_GIVEN_UP: &str = "systemctl is-failed mesh && test $(systemctl show -P ExecMainStatus mesh) = 78";

/// By default, systemd gives up after five starts.
const KEEPS_TRYING: &str = "test $(systemctl show -P NRestarts mesh) -gt 6";

struct Shell(Machine);

impl Shell {
    fn prints(&self, line: &str, parts: &[&str]) -> Result<()> {
        self.0.run(line)?.limit(SOON * 2).run()?.prints(parts).map(drop)
    }

    fn run(&self, line: &str) -> Result<()> {
        self.prints(line, &[])
    }

    fn fails(&self, line: &str, parts: &[&str]) -> Result<()> {
        self.0.run(line)?.limit(FAILURE_LIMIT).run()?.fails_with(parts).map(drop)
    }

    fn wait_for(&self, line: &str) -> Result<()> {
        eventually(line, SOON, || self.run(line))
    }

    fn is_in_the_cluster(&self) -> Result<()> {
        self.prints("mesh status --wait", &["second", "seed"])
    }
}

fn install(shell: &Shell) -> Result<()> {
    let package = shell.0.copy(&super::pack(mesh(), shell.0.root())?)?;

    shell.run(&format!(
        r"set -e
        dpkg --install --force-depends {package}
        systemd-run --unit seed mesh up --name seed --data-dir /root/seed --no-pods --config /dev/null \
            --listen 127.0.0.1:7443 --api-listen 127.0.0.1:6443
        mesh status --data-dir /root/seed --wait
        mesh token create --data-dir /root/seed | iconv -t UTF-16 > /root/token

        ip address add {ADDRESS}/32 dev eth0
        mkdir -p /etc/mesh /var/lib/mesh /root/disk/lost+found /root/disk/volumes/lost+found
        mount --bind /root/disk /var/lib/mesh
        printf 'pods: false\r\nlisten: {ADDRESS}:7443\r\napiListen: {ADDRESS}:6443\r\n' |
            iconv -t UTF-16 > /etc/mesh/config.yaml"
    ))
}

fn failed_joins(shell: &Shell) {
    let foreign = "mesh1.utylbb4ad2uhox5d2rq33iea6a.bpr3p4vz.3pyxwjyh2niuh5xq3bftu5tfh4";
    let rows = [
        (format!("{JOIN} --name seed"), "--replace"),
        (format!("{JOIN} --api-listen 127.0.0.1:6443"), "in use"),
        (format!("{JOIN} --raft-dir /missing"), "mount its disk"),
        (JOIN.replace("--token-file /root/token", &format!("--token {foreign}")), "does not match the token"),
        (JOIN.replace("127.0.0.1", "127.0.0.2"), "no member responds"),
    ];

    for (line, cause) in rows {
        step(&line, || {
            shell.fails(&line, &[cause, "stopped and disabled"])?;
            shell.run(&format!("{IS_DISABLED} && grep -x NODE_FLAGS= /etc/default/mesh"))
        });
    }

    step("a mistake in the saved flags is quoted from the journal", || {
        shell.run("echo NODE_FLAGS=--nmae > /etc/default/mesh")?;
        shell.fails(JOIN, &["--nmae"])?;
        shell.run("echo NODE_FLAGS= > /etc/default/mesh")
    });
}

fn interrupted_joins(shell: &Shell) {
    let begin = || {
        shell.run(&format!("systemd-run --collect --unit command {}", JOIN.replace("127.0.0.1", "127.0.0.2")))?;
        shell.wait_for("systemctl is-active mesh")
    };

    step("Ctrl-C disables the service", || {
        begin()?;
        shell.fails(JOIN, &["another command"])?;

        // Unlike a terminal, systemd would also signal the processes that the command starts in response.
        shell.run("systemctl kill --kill-who main --signal INT command")?;
        shell.wait_for(&format!("{IS_DISABLED} && ! systemctl is-active command"))
    });
    step("after a power cut, the boot creates no cluster", || {
        begin()?;
        shell.run("systemctl kill --signal KILL command mesh; systemctl stop mesh")?;
        shell.run(BOOT)?;
        shell.wait_for(HAS_GIVEN_UP)?;
        shell.fails("mesh status", &["has not finished joining"])?;
        shell.fails("mesh up --service", &["has not finished joining"])
    });
}

fn membership(shell: &Shell) {
    step("the repeated join succeeds", || {
        shell.prints(&format!("{JOIN} --name second"), &["Node second joined", "mesh kubeconfig"])?;
        shell.0.kubectl()?.prints("get namespaces", "", &["kube-system"]).map(drop)
    });
    step("further commands report only what they did", || {
        shell.prints(&format!("{JOIN} --name second"), &["nothing changed"])?;
        shell.prints("mesh up --service", &["already running"])?;
        shell.prints("mesh up --service --zone attic", &["restarted"])?;
        shell.run("grep attic /proc/$(systemctl show -P MainPID mesh)/cmdline")
    });
    step("a member returns to its flags if the new ones fail", || {
        shell.fails("mesh up --service --api-listen 127.0.0.1:6443", &["in use", "restored the previous flags"])?;
        shell.run("systemctl is-enabled mesh && grep attic /etc/default/mesh")?;
        shell.is_in_the_cluster()
    });
}

fn late_arrivals(shell: &Shell) {
    step("the address arrives late", || {
        shell.run(&format!("systemctl stop mesh && ip address delete {ADDRESS}/32 dev eth0 && {BOOT}"))?;
        shell.prints("mesh down", &["was trying to start"])?;

        shell.run(BOOT)?;
        shell.wait_for(KEEPS_TRYING)?;
        shell.run(&format!("ip address add {ADDRESS}/32 dev eth0"))?;
        shell.is_in_the_cluster()
    });
    step("the disk arrives late", || {
        shell.run(&format!("systemctl stop mesh && umount /var/lib/mesh && systemctl daemon-reload && {BOOT}"))?;
        shell.wait_for(KEEPS_TRYING)?;
        shell.fails("mesh status", &["is its disk mounted?"])?;

        shell.run("mount --bind /root/disk /var/lib/mesh")?;
        shell.is_in_the_cluster()
    });
    step("a disk in /etc/fstab is mounted after the boot has given up", || {
        shell.run("systemctl stop mesh && umount /var/lib/mesh")?;
        shell.run("echo '/root/missing.img /var/lib/mesh ext4 nofail' > /etc/fstab && systemctl daemon-reload")?;
        shell.fails("systemctl start mesh", &["dependency"])?;

        shell.run("mount --bind /root/disk /var/lib/mesh")?;
        shell.is_in_the_cluster()
    });
}

fn departures(shell: &Shell) {
    step("a removed node stays down, and can rejoin", || {
        shell.run("mesh remove second --force --data-dir /root/seed")?;
        shell.wait_for(HAS_GIVEN_UP)?;
        shell.fails("mesh up --service", &["was removed"])?;
        shell.prints(&format!("rm /var/lib/mesh/member.json && {JOIN} --replace --name second"), &["joined"])
    });
    step("a node that has left creates no cluster", || {
        shell.run("mesh leave")?;
        shell.wait_for(IS_DISABLED)?;
        shell.run("systemctl start mesh")?;
        shell.wait_for(HAS_GIVEN_UP)?;
        shell.fails("mesh up --service", &["has left", "delete /var/lib/mesh.node"])
    });
    step("it creates one on purpose, with a separate disk for volumes", || {
        shell.run("cd /var/lib/mesh && mkdir volumes && mount -t tmpfs tmpfs volumes && mkdir volumes/lost+found")?;
        shell.prints("rm /var/lib/mesh.node && mesh up --service", &["created a cluster"])?;
        shell.prints("mesh volume list", &["!lost+found"])
    });
}

#[test]
fn service_follows_the_life_cycle() {
    let shell = Shell(Machine::boot("service", 9).unwrap());
    step("the package installs", || install(&shell));

    failed_joins(&shell);
    interrupted_joins(&shell);
    membership(&shell);
    late_arrivals(&shell);
    departures(&shell);
}
