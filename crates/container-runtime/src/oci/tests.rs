//! Table-driven tests of OCI spec generation.

use super::*;
use crate::{AppArmor, CdiMount, ExecSpec, Mount, Resources, Seccomp, Security};

fn describe(spec: &ContainerSpec, namespaces: &Namespaces) -> Result<Value, RuntimeError> {
    let image = ImageConfig {
        entrypoint: vec!["/entry".into()],
        command: vec!["arg".into()],
        env: vec!["A=1".into(), "PATH=/bin".into()],
        ..ImageConfig::default()
    };

    describe_with(spec, namespaces, &image, |_| {})
}

fn describe_with(
    spec: &ContainerSpec,
    namespaces: &Namespaces,
    image: &ImageConfig,
    change: impl FnOnce(&mut Input<'_>),
) -> Result<Value, RuntimeError> {
    let host = Host::read().unwrap();
    let labels = crate::linux::selinux::tests::labels();
    let mut input = Input {
        spec,
        image,
        user: UserDatabase::default().resolve(&spec.security, &image.user)?,
        namespaces,
        ipc: "/pins/ipc".into(),
        uts: "/pins/uts".into(),
        shm: "/pins/shm".into(),
        pid: namespaces.shared_pid.then(|| "/pins/pid".into()),
        cgroup: Path::new("/mesh/pod/c"),
        cgroup_unified: false,
        cgroup_mount_options: &[],
        has_huge_pages: false,
        has_swap: false,
        has_recursive_read_only: true,
        open_files_max: 524_288,
        host: &host,
        devices: Vec::new(),
        selinux: Some(&labels),
    };

    change(&mut input);
    container(&input)
}

/// Describes a container on a host that differs from the usual one.
fn describe_on(spec: &ContainerSpec, change: impl FnOnce(&mut Input<'_>)) -> Value {
    let image = ImageConfig { command: strings(&["run"]), ..ImageConfig::default() };
    describe_with(spec, &Namespaces::default(), &image, change).unwrap()
}

fn strings(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|text| (*text).to_owned()).collect()
}

/// Asserts that the spec has `expected` at the JSON pointer.
fn check(spec: &ContainerSpec, pointer: &str, expected: Value) {
    let namespaces = Namespaces { network: Some("/run/netns/pod".into()), ..Namespaces::default() };
    let generated = describe(spec, &namespaces).expect("the spec is valid");
    assert_eq!(generated.pointer(pointer).unwrap_or(&Value::Null), &expected, "{pointer}");
}

#[test]
fn spec_has_only_known_oci_fields() {
    let spec = ContainerSpec {
        mounts: vec![Mount { source: "/a".into(), target: "/b".into(), ..Mount::default() }],
        resources: Resources {
            cpu_shares: Some(2),
            cpu_quota: Some(1000),
            cpu_period: Some(100_000),
            memory_bytes_max: Some(1 << 20),
            pids_max: Some(5),
            huge_pages: Some(Default::default()),
            oom_score_adj: Some(1000),
        },
        ..ContainerSpec::default()
    };

    let generated = describe(&spec, &Namespaces::default()).expect("the spec is valid");
    let typed: oci_spec::runtime::Spec =
        serde_json::from_value(generated.clone()).expect("the spec matches the OCI type");
    let mut round_trip = serde_json::to_value(typed).expect("JSON");

    // The typed spec stores capabilities as sets.
    for set in ["bounding", "effective", "permitted"] {
        let names = round_trip["process"]["capabilities"][set].as_array_mut().expect("a list");
        names.sort_by_key(|name| name.as_str().map(str::to_owned));
    }

    assert_eq!(round_trip, generated);
}

#[test]
fn pod_settings_override_image() {
    let spec = |command: &[&str], args: &[&str]| ContainerSpec {
        command: strings(command),
        args: strings(args),
        env: crate::Environment(vec![("A".into(), "2".into()), ("B".into(), "3".into())]),
        ..ContainerSpec::default()
    };

    check(&spec(&[], &[]), "/process/args", json!(["/entry", "arg"]));
    check(&spec(&[], &["x"]), "/process/args", json!(["/entry", "x"]));
    check(&spec(&["/c"], &[]), "/process/args", json!(["/c"]));
    check(&spec(&["/c"], &["x"]), "/process/args", json!(["/c", "x"]));
    check(&spec(&[], &[]), "/process/env", json!(["PATH=/bin", "A=2", "B=3"]));
}

#[test]
fn capabilities_match_security_context() {
    let spec = |add: &[&str], drop: &[&str]| ContainerSpec {
        security: Security { add_capabilities: strings(add), drop_capabilities: strings(drop), ..Security::default() },
        ..ContainerSpec::default()
    };

    check(&spec(&[], &["ALL"]), "/process/capabilities/bounding", json!([]));
    check(&spec(&["chown"], &["ALL"]), "/process/capabilities/bounding", json!(["CAP_CHOWN"]));
    check(&spec(&["ALL", "KILL"], &["ALL"]), "/process/capabilities/bounding", json!(["CAP_KILL"]));
    check(&spec(&["KILL"], &["ALL", "KILL"]), "/process/capabilities/bounding", json!([]));

    let generated = describe(&spec(&["ALL"], &["CHOWN"]), &Namespaces::default()).expect("the spec is valid");
    let bounding = generated["process"]["capabilities"]["bounding"].as_array().expect("a list");
    assert!(bounding.contains(&json!("CAP_SYS_PTRACE")) && !bounding.contains(&json!("CAP_CHOWN")));

    check(&spec(&["NOPE", "CAP_KILL"], &["all", ""]), "/process/capabilities/bounding", json!(["CAP_KILL"]));
}

#[test]
fn hardened_non_root_container_can_use_file_capabilities() {
    let security = Security {
        user: Some(1000),
        group: Some(2000),
        groups: vec![5, 2000],
        add_capabilities: vec!["NET_BIND_SERVICE".into()],
        drop_capabilities: vec!["ALL".into()],
        no_new_privileges: true,
        ..Security::default()
    };
    let spec = ContainerSpec { security, ..ContainerSpec::default() };
    let set = ["CAP_NET_BIND_SERVICE"];

    check(&spec, "/process/capabilities", json!({ "bounding": set, "effective": set, "permitted": set }));
    check(&spec, "/process/user/additionalGids", json!([5, 2000]));
}

/// CVE-2023-25173: a setgid binary could shed the primary group, and so read files that deny access to that group.
#[test]
fn primary_group_is_also_supplemental() {
    for strict_groups in [false, true] {
        let security = Security { user: Some(1000), group: Some(2000), strict_groups, ..Security::default() };
        check(&ContainerSpec { security, ..ContainerSpec::default() }, "/process/user/additionalGids", json!([2000]));
    }
}

#[test]
fn masks_interrupt_counts() {
    let generated = describe(&ContainerSpec::default(), &Namespaces::default()).expect("the spec is valid");
    assert!(generated["linux"]["maskedPaths"].as_array().expect("a list").contains(&json!("/proc/interrupts")));
}

#[test]
fn includes_security_profiles() {
    let confined = |security: Security| ContainerSpec { security, ..ContainerSpec::default() };
    let with_seccomp = |seccomp: Seccomp| confined(Security { seccomp, ..Security::default() });
    let own = Seccomp::Profile { name: "own".into(), text: br#"{"defaultAction":"SCMP_ACT_KILL"}"#[..].into() };

    check(&with_seccomp(Seccomp::Unconfined), "/linux/seccomp", Value::Null);
    check(&with_seccomp(Seccomp::RuntimeDefault), "/linux/seccomp/defaultAction", json!("SCMP_ACT_ERRNO"));
    check(&with_seccomp(own), "/linux/seccomp/defaultAction", json!("SCMP_ACT_KILL"));

    let profile = confined(Security { app_armor: AppArmor::Profile("own".into()), ..Security::default() });
    check(&profile, "/process/apparmorProfile", json!("own"));
    check(&ContainerSpec::default(), "/process/apparmorProfile", Value::Null);
}

#[test]
fn namespaces_are_the_pods_or_the_hosts() {
    let kinds = |namespaces: &Namespaces| {
        let generated = describe(&ContainerSpec::default(), namespaces).expect("the spec is valid");
        let all = generated["linux"]["namespaces"].as_array().expect("a list").clone();
        all.iter().map(|namespace| namespace["type"].as_str().expect("a name").to_owned()).collect::<Vec<_>>()
    };

    let network = Some(PathBuf::from("/run/netns/pod"));
    assert_eq!(kinds(&Namespaces { network, ..Namespaces::default() }), ["mount", "network", "uts", "ipc", "pid"]);
    assert_eq!(kinds(&Namespaces { host_ipc: true, host_pid: true, ..Namespaces::default() }), ["mount"]);

    let shared = Namespaces { host_ipc: true, shared_pid: true, ..Namespaces::default() };
    let generated = describe(&ContainerSpec::default(), &shared).expect("the spec is valid");
    assert_eq!(generated["linux"]["namespaces"][1], json!({ "type": "pid", "path": "/pins/pid" }));
}

#[test]
fn rejects_host_sysctls() {
    let pod = Namespaces { network: Some("/n".into()), ..Namespaces::default() };
    let host = Namespaces { host_ipc: true, ..Namespaces::default() };
    let allowed = |name: &str, namespaces: &Namespaces| check_sysctls([name.to_owned()].iter(), namespaces).is_ok();

    assert!(allowed("net.ipv4.ip_forward", &pod) && allowed("kernel.shmmax", &pod));
    assert!(!allowed("net.ipv4.ip_forward", &host) && !allowed("kernel.shmmax", &host));
    assert!(!allowed("vm.swappiness", &pod) && !allowed("net.../x", &pod) && !allowed("net.//.x", &pod));
    assert!(allowed("net.ipv4.conf.eth0/100.forwarding", &pod));
}

#[test]
fn only_a_single_empty_entry_point_is_dropped() {
    let command_line = |entrypoint: &[&str], command: &[&str]| {
        let image =
            ImageConfig { entrypoint: strings(entrypoint), command: strings(command), ..ImageConfig::default() };
        arguments(&ContainerSpec::default(), &image).ok()
    };

    assert_eq!(command_line(&[""], &["a", ""]), Some(strings(&["a", ""])));
    assert_eq!(command_line(&["a", ""], &[""]), Some(strings(&["a", "", ""])));
    assert_eq!(command_line(&[""], &[]), None);
}

#[test]
fn image_overrides_and_unsets_default_variables() {
    let spec = ContainerSpec { command: strings(&["a"]), hostname: "pod".into(), tty: true, ..Default::default() };
    let with_env = |env: &[&str]| {
        let image = ImageConfig { env: strings(env), ..ImageConfig::default() };
        describe_with(&spec, &Namespaces::default(), &image, |_| {}).unwrap()
    };
    assert_eq!(with_env(&[])["process"]["env"], json!([PATH, "TERM=xterm", "HOSTNAME=pod"]));

    let generated = with_env(&["HOSTNAME=0.0.0.0", "TERM=dumb", "PATH", "BARE", ""]);
    assert_eq!(generated["process"]["env"], json!(["TERM=dumb", "HOSTNAME=0.0.0.0"]));

    let shell =
        exec(&generated, &ExecSpec { command: strings(&["sh"]), tty: true, stdin: true, outlives_caller: true })
            .unwrap();
    assert_eq!(shell["env"], json!(["TERM=xterm", "HOSTNAME=0.0.0.0"]));
}

#[test]
fn soft_limit_on_open_files_is_raised() {
    for (hard, soft) in [(524_288, 524_288), (1_073_741_816, 1_048_576)] {
        let generated = describe_on(&ContainerSpec::default(), |input| input.open_files_max = hard);
        assert_eq!(generated["process"]["rlimits"], json!([{ "type": "RLIMIT_NOFILE", "soft": soft, "hard": hard }]));
    }
}

#[test]
fn volumes_replace_default_mounts_and_parents_come_first() {
    let volume = |target: &str| Mount { source: "/v".into(), target: target.into(), ..Mount::default() };
    let mounts = ["a/b", "/x/../a/", "/dev/", "/sys/fs/cgroup/"].map(volume).into();
    let generated = describe_on(&ContainerSpec { mounts, ..ContainerSpec::default() }, |_| {});

    let targets: Vec<_> = generated["mounts"].as_array().unwrap().iter().map(|mount| &mount["destination"]).collect();
    assert_eq!(targets, ["/proc", "/sys", "/a", "/dev", "/dev/shm", "/a/b", "/sys/fs/cgroup"]);
}

#[test]
fn recursive_read_only_mount_has_no_writable_submount() {
    let mount = Mount { source: "/v".into(), target: "/v".into(), recursive_read_only: true, ..Mount::default() };
    let spec = ContainerSpec { mounts: vec![mount], ..ContainerSpec::default() };
    check(&spec, "/mounts/6/options", json!(["rbind", "ro", "rro", "rprivate"]));

    let on_old_kernel = describe_on(&spec, |input| input.has_recursive_read_only = false);
    assert_eq!(on_old_kernel["mounts"][6]["options"], json!(["bind", "ro", "rprivate"]));
}

#[test]
fn cdi_mount_keeps_its_type_and_options() {
    let mount = CdiMount {
        host_path: "tmpfs".into(),
        container_path: "/v".into(),
        kind: Some("tmpfs".into()),
        options: Some(strings(&["size=1m"])),
    };

    let expected = json!({ "destination": "/v", "type": "tmpfs", "source": "tmpfs", "options": ["size=1m"] });
    check(&ContainerSpec { cdi_mounts: vec![mount], ..ContainerSpec::default() }, "/mounts/6", expected);
}

#[test]
fn privileged_container_has_only_a_mount_label() {
    let mut spec = ContainerSpec::default();
    check(&spec, "/process/selinuxLabel", json!("u:r:container_t:s0:c1,c2"));

    spec.security.privileged = true;
    check(&spec, "/process/selinuxLabel", Value::Null);
    check(&spec, "/linux/mountLabel", json!("u:object_r:container_file_t:s0:c1,c2"));
}
