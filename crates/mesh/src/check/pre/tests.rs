//! Tests each preflight check on a host that has exactly one defect.

use container_runtime::HostProblem;

use super::*;
use health_checks::State;

/// Returns a host that passes every check.
fn healthy() -> Host {
    Host {
        runs_pods: true,
        root: true,
        kernel: "6.1.0-13-amd64".into(),
        trial: Ok(HostReport { problems: Vec::new(), untested: vec![HostPart::Snapshotter, HostPart::OciRuntime] }),
        overlay: true,
        sys_resource: true,
        inotify: 8192,
        forward_drops: false,
        ranges: Ok(Ranges {
            pods: vec!["10.42.0.0/16".parse().unwrap()],
            services: vec!["10.43.0.0/16".parse().unwrap()],
        }),
        firewall: None,
        device: Some(("eth0".into(), 1500)),
        programs: vec![
            ("runc", Some("runc version 1.1.5".into())),
            ("containerd", Some("containerd github.com/containerd/containerd 1.6.20".into())),
        ],
        containerd: Ok(()),
        ports: vec![("TCP 6443".into(), None), ("UDP 7443".into(), None), ("UDP 7444".into(), None)],
        clock_synced: Some(true),
        program_age: 86_400,
        syncs: Ok(vec![1700; 9]),
        machine: Machine {
            disk_free: 50 << 30,
            disk_total: 100 << 30,
            memory_free: 8 << 30,
            memory_total: 16 << 30,
            held: 10 << 20,
            files: 9,
            files_limit: 20_000,
        },
    }
}

/// Asserts which checks warn or fail after `change`, and a part of each suggested fix.
fn check(change: impl FnOnce(&mut Host), expect: &[(&str, State, &str)]) {
    let mut host = healthy();
    change(&mut host);

    let findings: Vec<_> = all(&host).into_iter().filter(|finding| finding.result.state != State::Ok).collect();
    let states: Vec<_> = findings.iter().map(|finding| (finding.name, finding.result.state)).collect();
    assert_eq!(states, expect.iter().map(|(name, state, _)| (*name, *state)).collect::<Vec<_>>());

    for (finding, (_, _, fix)) in findings.iter().zip(expect) {
        assert!(finding.result.suggested_fix.contains(fix), "{finding:?}");
    }
}

fn without(host: &mut Host, program: &str) {
    host.programs.retain(|(name, _)| *name != program);
}

#[test]
fn detects_each_defect_and_suggests_a_fix() {
    use State::{Fail, Warn};
    let refused = || Err("refused".to_owned());
    check(|_| (), &[]);
    check(|host| host.root = false, &[("user", Fail, "sudo")]);
    check(|host| host.kernel = "4.19.0-26-amd64".into(), &[("kernel", Warn, "linux-image")]);
    check(|host| host.overlay = false, &[("overlay", Fail, "modprobe overlay")]);
    check(|host| host.sys_resource = false, &[("capabilities", Warn, "SYS_RESOURCE")]);
    check(|host| host.inotify = 128, &[("inotify", Warn, "sysctl -w fs.inotify")]);
    check(|host| host.forward_drops = true, &[("forwarding", Warn, "DOCKER-USER")]);
    check(|host| host.device = Some(("eth1".into(), 1360)), &[("mtu", Warn, "ip link set eth1 mtu 1500")]);
    check(|host| host.device = Some(("eth1".into(), 1240)), &[("mtu", Fail, "ip link set eth1 mtu 1500")]);
    check(|host| host.device = None, &[("mtu", Warn, "--advertise")]);
    check(|host| host.containerd = refused(), &[("containerd", Fail, "systemctl enable --now containerd")]);
    check(|host| without(host, "runc"), &[("runc", Fail, "apt-get install -y runc")]);
    check(|host| host.programs[1].1 = Some("containerd 1.4.13".into()), &[("containerd", Fail, "1.6 or newer")]);
    check(|host| host.ports[1].1 = Some("Address already in use".into()), &[("ports", Fail, "--listen")]);
    check(|host| host.clock_synced = Some(false), &[("clock", Warn, "apt-get install -y chrony")]);
    check(|host| host.clock_synced = None, &[("clock", Warn, "apt-get install -y chrony")]);
    check(|host| host.program_age = -90_000, &[("clock", Fail, "date -s")]);
    check(|host| host.syncs = Ok(vec![60_000; 9]), &[("disk latency", Warn, "faster")]);
    check(|host| host.syncs = Err("refused".into()), &[("disk latency", Fail, "data directory")]);
    let small = |host: &mut Host| (host.machine.disk_free, host.machine.disk_total) = (1 << 30, 1 << 30);
    check(small, &[("disk space", Warn, "--data-dir")]);
    let others = |host: &mut Host| (host.root, host.runs_pods, host.syncs) = (false, false, refused().map(|()| vec![]));
    check(others, &[("disk latency", Fail, "a directory that you can write to")]);
    check(|host| host.machine.disk_free = 1 << 30, &[("disk space", Fail, "mesh image remove")]);
    check(|host| host.machine.memory_free = 1 << 30, &[("memory", Warn, "stop or move")]);
    check(|host| host.machine.files_limit = 1024, &[("open files", Warn, "ulimit -n")]);
}

#[test]
fn accepts_containerd_outside_path_and_reports_missing_one() {
    check(|host| without(host, "containerd"), &[]);
    let gone = |host: &mut Host| {
        without(host, "containerd");
        host.containerd = Err("no such file".into());
    };
    check(gone, &[("containerd", State::Fail, "apt-get install -y containerd")]);
}

#[test]
fn node_without_pods_needs_neither_root_nor_runtime() {
    let bare = |host: &mut Host| {
        host.runs_pods = false;
        host.root = false;
        host.programs.clear();
        host.containerd = Err("no such file".into());
        host.trial = Err(anyhow::anyhow!("not root"));
        host.inotify = 1;
    };
    check(bare, &[]);
}

#[test]
fn trial_overrides_what_is_installed() {
    for (part, name) in [
        (HostPart::Cgroups, "control groups"),
        (HostPart::Nftables, "packet filter"),
        (HostPart::Veth, "veth"),
        (HostPart::Tun, "tun"),
        (HostPart::Snapshotter, "overlay"),
        (HostPart::OciRuntime, "runc"),
    ] {
        for (blocks_pods, state) in [(true, State::Fail), (false, State::Warn)] {
            let problem = HostProblem { part, blocks_pods, message: "missing".into(), fix: "install it".into() };
            let report = HostReport { problems: vec![problem], untested: Vec::new() };

            check(|host| host.trial = Ok(report), &[(name, state, "install it")]);
        }
    }

    let with_native_snapshotter_and_crun = |host: &mut Host| {
        without(host, "runc");
        host.overlay = false;
        host.trial = Ok(HostReport::default());
    };
    check(with_native_snapshotter_and_crun, &[]);
}

#[tokio::test]
async fn inspects_this_machine() {
    let mut config = Config { data_dir: "/none/such".into(), ..Config::default() };
    config.containerd.socket = "/none/such/containerd.sock".into();

    let findings = run(&config).await;
    assert!(findings.len() >= 15, "{findings:?}");
    for finding in findings {
        assert_eq!(finding.result.suggested_fix.is_empty(), finding.result.state == State::Ok, "{finding:?}");
    }
}
