//! Tests of a container's mounts and their prerequisites.

use container_types::{Environment, Mount};

use super::*;
use crate::step::Prepare;
use crate::volume::mount::{MountError, Mounts};

/// Returns a pod with the ConfigMap volume `c`, the `emptyDir` `e` and the `hostPath` `h`.
fn pod_with(mut container: Value) -> Pod {
    container["name"] = "app".into();
    let volumes = json!([
        {"name": "c", "configMap": {"name": "cm"}},
        {"name": "e", "emptyDir": {}},
        {"name": "h", "hostPath": {"path": "/x"}},
    ]);

    pod(json!({"volumes": volumes, "containers": [container]}))
}

fn mounts_of(pod: &Pod) -> Result<Mounts, MountError> {
    let variables = [("A", "a"), ("EMPTY", ""), ("UP", ".."), ("ROOT", "/")];
    let env = Environment(variables.map(|(name, value)| (name.into(), value.into())).into());
    let sources = Sources { pod, pod_ips: &[], references: &references(), node: &node() };

    mounts(
        &sources,
        NewContainer { spec: &pod.spec().containers()[0], attempt: 3, env: &env, is_first_in_sandbox: false },
    )
}

/// Also covers CVE-2017-1002102: a ConfigMap is read-only, so a container cannot plant symlinks in it.
#[test]
fn targets_are_absolute_and_replace_generated_files() {
    let pod = pod_with(json!({
        "securityContext": {"readOnlyRootFilesystem": true},
        "terminationMessagePath": "tmp/last-words",
        "volumeMounts": [
            {"name": "e", "mountPath": "data/./e/", "subPath": "a"},
            {"name": "c", "mountPath": "etc//hostname"},
            {"name": "h", "mountPath": "/a/../../h"},
        ],
    }));
    let planned = mounts_of(&pod).unwrap();

    let describe = |mount: &Mount| format!("{} {} {}", mount.source.display(), mount.target.display(), mount.read_only);
    let expected = [
        "/pods/u/volume-subpaths/e/app/0 /data/e false",
        "/pods/u/volumes/c /etc/hostname true",
        "/x /h false",
        "/pods/u/etc-hosts /etc/hosts false",
        "/pods/u/resolv.conf /etc/resolv.conf true",
        "/pods/u/containers/app/3.termination /tmp/last-words false",
    ];
    assert_eq!(planned.mounts.iter().map(describe).collect::<Vec<_>>(), expected);
    assert!(planned.mounts.iter().all(|mount| mount.relabel != mount.source.starts_with("/x")));
    assert!(planned.mounts.iter().all(|mount| mount.persistent == mount.source.starts_with("/x")));
    assert!(planned.prepare.contains(&Prepare::HostPath("/x".into())));

    let preserved = planned.prepare.iter().filter_map(|step| match step {
        Prepare::File { path, overwrite: false, .. } => path.to_str(),
        _ => None,
    });
    assert_eq!(preserved.collect::<Vec<_>>(), ["/pods/u/resolv.conf", "/pods/u/hostname"]);
}

#[test]
fn sub_path_expression_must_name_a_path_inside_the_volume() {
    let missing = |names: &[&str]| MountError::MissingVariables(names.iter().map(ToString::to_string).collect());

    for (expression, expected) in [
        ("$(A)/b", Ok("a/b")),
        ("$$(B)", Ok("$(B)")),
        ("logs/$(EMPTY)", Err(missing(&["EMPTY"]))),
        ("$(C)/$(B)", Err(missing(&["B", "C"]))),
        ("a/$(UP)", Err(MountError::InvalidSubPath("a/..".into()))),
        ("$(ROOT)a", Err(MountError::InvalidSubPath("/a".into()))),
    ] {
        let pod = pod_with(json!({"volumeMounts": [{"name": "e", "mountPath": "/e", "subPathExpr": expression}]}));
        let path = mounts_of(&pod).map(|mut planned| match planned.prepare.remove(0) {
            Prepare::SubPath { path, .. } => path,
            other => panic!("{other:?}"),
        });

        assert_eq!(path, expected.map(PathBuf::from), "{expression}");
    }
}

#[test]
fn mount_points_are_created_in_the_nearest_generated_volume() {
    // Each case has mounts as `volume:path`, and the mount points in `c`.
    for (mounts, expected) in [
        ("c:/app e:/app/tls", &["tls"][..]),
        ("e:/app/a/b/ c:app", &["a/b"]),
        ("c:/app e:/app/a h:/app/a/b h:/app/a-b", &["a", "a-b"]),
        ("c:/app c:/app/again", &["again"]),
        ("c:/app e:/apple", &[]),
        ("e:/app c:/app/config", &[]),
    ] {
        let pairs = mounts.split(' ').filter_map(|mount| mount.split_once(':'));
        let specs: Vec<Value> = pairs.map(|(name, path)| json!({"name": name, "mountPath": path})).collect();
        let pod = pod_with(json!({"volumeMounts": specs}));
        let expected: BTreeSet<PathBuf> = expected.iter().map(PathBuf::from).collect();

        let with_container = mounts_of(&pod).unwrap().prepare.into_iter().filter_map(|step| match step {
            Prepare::MountPoint { path, .. } => Some(path),
            _ => None,
        });
        assert_eq!(with_container.collect::<BTreeSet<_>>(), expected, "{mounts}");
        assert_eq!(nesting::mount_points(&pod, "c"), expected, "{mounts}");
    }
}
