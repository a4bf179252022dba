//! Table-driven tests of volumes, mounts and `/etc` files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_json::{Value, json};
use api_views::Pod;

use super::*;
use crate::env::Sources;
use crate::observed::{NodeInfo, Reference, References, Token};

mod certificates;
mod mounts;

fn node() -> NodeInfo {
    NodeInfo {
        pods_dir: "/pods".into(),
        volumes_dir: "/volumes".into(),
        cluster_dns: vec![[10, 96, 0, 10].into()],
        cluster_domain: "cluster.local".into(),
        resolv_conf: "# made by hand\nsearch corp.example. lan\nnameserver 192.0.2.53\noptions edns0 ndots:1\n".into(),
        hosts: "127.0.0.1 localhost\n".into(),
        hostname: "n1".into(),
        ..NodeInfo::default()
    }
}

fn pod(spec: Value) -> Pod {
    Pod::from(json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"a": "b"}}, "spec": spec}))
}

fn references() -> References {
    References {
        config_maps: BTreeMap::from([
            ("cm".into(), Reference::Found(json!({"data": {"x": "1", "y": "2"}, "binaryData": {"z": "AAE="}}).into())),
            ("gone".into(), Reference::Missing),
        ]),
        secrets: BTreeMap::from([("s".into(), Reference::Found(json!({"data": {"k": "aGk="}}).into()))]),
        services: None,
        ..References::default()
    }
}

/// Plans the pod's first volume.
fn plan_with(spec: Value, references: &References, tokens: &BTreeMap<String, Token>) -> Result<Volume, String> {
    let pod = pod(spec);
    let sources = Sources { pod: &pod, pod_ips: &[], references, node: &node() };
    let now = "2026-01-01T00:00:00Z".parse().unwrap();

    plan(&sources, &pod.spec().volumes()[0], tokens, now).map_err(|error| error.to_string())
}

fn plan_of(spec: Value) -> Result<Volume, String> {
    plan_with(spec, &references(), &BTreeMap::new())
}

fn files_of(volume: Volume) -> Vec<File> {
    let Source::Files { files, .. } = volume.source else { panic!("{volume:?}") };
    files
}

/// Checks a volume's files, as path, mode and contents.
fn check(volume: Value, expected: Result<&[(&str, u32, &str)], &str>) {
    let describe = |file: File| match file.content {
        Content::Bytes(bytes) => (file.path, file.mode, String::from_utf8(bytes).unwrap()),
        Content::Token(request) => {
            (file.path, file.mode, format!("{} {:?}", request.expiration_seconds, request.audience))
        }
    };

    let files = plan_of(json!({"volumes": [volume]})).map(files_of);
    let described: Result<Vec<_>, _> = files.map(|files| files.into_iter().map(describe).collect());
    assert_eq!(format!("{described:?}"), format!("{expected:?}"));
}

#[test]
fn item_paths_are_cleaned_and_the_last_duplicate_wins() {
    let items =
        json!([{"key": "x", "path": "./a"}, {"key": "x", "path": "b//c/"}, {"key": "y", "path": "a", "mode": 0}]);
    check(json!({"name": "v", "configMap": {"name": "cm", "items": items}}), Ok(&[("a", 0, "2"), ("b/c", 0o644, "1")]));
}

#[test]
fn objects_become_files() {
    check(
        json!({"name": "v", "configMap": {"name": "cm"}}),
        Ok(&[("x", 0o644, "1"), ("y", 0o644, "2"), ("z", 0o644, "\0\u{1}")]),
    );
    let items = json!([{"key": "x", "path": "a/b"}, {"key": "y", "path": "c", "mode": 256}]);
    check(
        json!({"name": "v", "configMap": {"name": "cm", "defaultMode": 0o600, "items": items}}),
        Ok(&[("a/b", 0o600, "1"), ("c", 0o400, "2")]),
    );
    check(json!({"name": "v", "secret": {"secretName": "s"}}), Ok(&[("k", 0o644, "hi")]));
    check(
        json!({"name": "v", "downwardAPI": {"items": [{"path": "l", "fieldRef": {"fieldPath": "metadata.labels"}}]}}),
        Ok(&[("l", 0o644, "a=\"b\"")]),
    );
}

#[test]
fn reports_missing_objects_and_keys() {
    check(json!({"name": "v", "configMap": {"name": "gone"}}), Err("configmap \"gone\" not found"));
    check(json!({"name": "v", "configMap": {"name": "gone", "optional": true}}), Ok(&[]));
    check(json!({"name": "v", "configMap": {"name": "new"}}), Err("waiting for configmap \"new\""));
    let items = json!([{"key": "q", "path": "q"}]);
    check(
        json!({"name": "v", "configMap": {"name": "cm", "items": items}}),
        Err("configmap references non-existent config key: q"),
    );
    check(json!({"name": "v", "configMap": {"name": "cm", "items": items, "optional": true}}), Ok(&[]));
    check(
        json!({"name": "v", "secret": {"secretName": "s", "items": items}}),
        Err("references non-existent secret key: q"),
    );
}

#[test]
fn later_projection_wins() {
    let sources = json!([
        {"serviceAccountToken": {"path": "token", "expirationSeconds": 3607}},
        {"configMap": {"name": "cm", "items": [{"key": "x", "path": "f"}]}},
        {"secret": {"name": "s", "items": [{"key": "k", "path": "f"}]}},
    ]);
    check(
        json!({"name": "v", "projected": {"sources": sources}}),
        Ok(&[("f", 0o644, "hi"), ("token", 0o644, "3607 None")]),
    );
}

#[test]
fn tokens_renew_at_80_percent_of_lifetime() {
    let source = json!({"serviceAccountToken": {"path": "t", "expirationSeconds": 365 * 86_400}});
    let spec = json!({"volumes": [{"name": "v", "projected": {"sources": [source]}}]});

    for (issued, expires, due, renew) in [
        ("2025-12-31T23:50:00Z", "2026-01-01T00:50:00Z", "2026-01-01T00:38:00Z", false),
        ("2025-12-31T23:00:00Z", "2026-01-01T00:00:00Z", "2025-12-31T23:48:00Z", true),
        ("2025-12-31T12:00:00Z", "2026-12-31T12:00:00Z", "2026-01-01T12:00:00Z", false),
        // Both clocks were ahead.
        ("2026-01-31T00:00:00Z", "2026-01-31T01:00:00Z", "2026-01-31T00:48:00Z", true),
        // The API server's clock was ahead.
        ("2026-01-01T00:00:00Z", "2027-01-01T00:10:00Z", "2026-01-01T00:00:30Z", false),
        // The node's clock is ahead.
        ("2026-01-01T00:00:00Z", "2025-12-31T00:00:00Z", "2026-01-01T00:00:10Z", false),
    ] {
        let token = Token { issued_at: issued.parse().unwrap(), expires_at: expires.parse().unwrap() };
        let volume = plan_with(spec.clone(), &references(), &BTreeMap::from([("v/t".into(), token)])).unwrap();

        assert_eq!(refresh_at(&token, volume.tokens().next().unwrap()).to_string(), due);
        assert_eq!(volume.tokens().next().unwrap().renew, renew);
    }
}

#[test]
fn empty_dir_medium_follows_the_pods_resources() {
    let small_pages = json!({"requests": {"hugepages-2Mi": "4Mi"}});
    let both_pages = json!({"requests": {"hugepages-2Mi": "4Mi", "hugepages-1Gi": "1Gi"}});

    for (medium, resources, expected) in [
        ("", &json!({}), Some(Medium::Disk)),
        ("Memory", &json!({}), Some(Medium::Memory { size_bytes_max: Some(1 << 30) })),
        ("Memory", &json!({"limits": {"memory": "64Mi"}}), Some(Medium::Memory { size_bytes_max: Some(64 << 20) })),
        ("memory", &json!({}), None),
        ("HugePages", &small_pages, Some(Medium::HugePages(2 << 20))),
        ("HugePages", &both_pages, None),
        ("HugePages-1Gi", &small_pages, None),
        ("HugePages-1Gi", &both_pages, Some(Medium::HugePages(1 << 30))),
    ] {
        let volume = json!({"name": "v", "emptyDir": {"medium": medium, "sizeLimit": "1Gi"}});
        let planned = plan_of(json!({"volumes": [volume], "containers": [{"resources": resources}]}));

        assert_eq!(
            planned.ok().map(|volume| volume.source),
            expected.map(|medium| Source::Empty { medium }),
            "{medium}"
        );
    }
}

#[test]
fn inline_volumes_have_a_path_a_group_and_an_export() {
    let own = "/pods/u/volumes/v";

    for (mut volume, path, fs_group, plugin) in [
        (json!({"emptyDir": {}}), own, Some(7), Some("empty-dir")),
        (json!({"configMap": {"name": "cm"}}), own, Some(7), Some("configmap")),
        (json!({"secret": {"secretName": "s"}}), own, Some(7), Some("secret")),
        (json!({"downwardAPI": {}}), own, Some(7), Some("downward-api")),
        (json!({"projected": {}}), own, Some(7), Some("projected")),
        (json!({"nfs": {}}), own, None, Some("nfs")),
        (json!({"image": {}}), "/pods/u/images/v", None, None),
        (json!({"hostPath": {"path": "/x"}}), "/x", None, None),
        (json!({"hostPath": {"path": "x"}}), "/x", None, None),
    ] {
        volume["name"] = "v".into();
        let planned = plan_of(json!({"securityContext": {"fsGroup": 7}, "volumes": [volume]})).unwrap();

        let export = plugin.map(|plugin| Export::Directory(format!("volumes/kubernetes.io~{plugin}/v").into()));
        assert_eq!((planned.path, planned.fs_group, planned.export), (path.into(), fs_group, export));
    }
}

#[test]
fn claim_respects_read_only_and_volume_mode() {
    let local = |mode: &str| json!({"spec": {"volumeMode": mode, "local": {"path": "/x"}}});
    let spec = |container: Value| {
        let volume = json!({"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": true}});
        json!({"securityContext": {"fsGroup": 7}, "volumes": [volume], "containers": [container]})
    };
    let mounted = spec(json!({"volumeMounts": [{"name": "v"}]}));
    let mapped = spec(json!({"volumeDevices": [{"name": "v"}]}));

    let source = Source::Persistent { create: false, size_limit: None, on_root_mismatch: false };
    check_claim(json!({}), local("Filesystem"), &mounted, Ok(("/x", source, None)));

    let error = "volume v has volumeMode Block, but is specified in volumeMounts";
    check_claim(json!({}), local("Block"), &mounted, Err(error));

    let error = "volume v has volumeMode Filesystem, but is specified in volumeDevices";
    check_claim(json!({}), local("Filesystem"), &mapped, Err(error));
}

/// Returns the status of a claim that a newer controller is expanding.
fn resizing(resize_status: &str, allocated: &str) -> Value {
    json!({"allocatedResources": {"storage": allocated}, "allocatedResourceStatuses": {"storage": resize_status}})
}

/// Checks the path and source of the volume for claim `c`, or the error.
fn check_claim(claim: Value, volume: Value, spec: &Value, expect: Result<(&str, Source, Option<u32>), &str>) {
    let whole = |change: &Value, base: Value| {
        let mut object = base;
        api::patch::merge(&mut object, change.to_string().as_bytes()).unwrap();
        Reference::Found(object.into())
    };
    let annotations = json!({"pv.kubernetes.io/bind-completed": "yes"});
    let metadata = json!({"name": "c", "namespace": "n", "uid": "cu", "annotations": annotations});
    let claim = whole(&claim, json!({"metadata": metadata, "spec": {"volumeName": "v"}}));
    let volume = whole(&volume, json!({"metadata": {"name": "v"}, "spec": {"claimRef": {"uid": "cu"}}}));
    let references = References {
        claims: BTreeMap::from([("c".into(), claim)]),
        volumes: BTreeMap::from([("v".into(), volume)]),
        ..References::default()
    };

    let planned = plan_with(spec.clone(), &references, &BTreeMap::new());
    let expected = expect.map(|(path, source, group)| (PathBuf::from(path), source, group));
    assert_eq!(planned.map(|volume| (volume.path, volume.source, volume.fs_group)), expected.map_err(str::to_owned));
}

#[test]
fn claim_resolves_to_bound_volume() {
    let spec = json!({"securityContext": {"fsGroup": 7}, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    let check = |volume: Value, expect| check_claim(json!({}), volume, &spec, expect);
    let persistent = |make| Source::Persistent { create: make, size_limit: None, on_root_mismatch: false };
    let ours = |handle: &str| json!({"spec": {"csi": {"driver": "local.mesh.dev", "volumeHandle": handle}}});
    let host = Source::Host { check: HostCheck::Directory };
    check(json!({"spec": {"hostPath": {"path": "/x", "type": "Directory"}}}), Ok(("/x", host, None)));
    check(json!({"spec": {"local": {"path": "/mnt/a"}}}), Ok(("/mnt/a", persistent(false), Some(7))));
    check(ours("pvc-1"), Ok(("/volumes/pvc-1", persistent(true), Some(7))));
    let mut used = ours("pvc-1");
    used["metadata"] = json!({"annotations": {"local.mesh.dev/initialized": "true"}});
    check(used, Ok(("/volumes/pvc-1", persistent(false), Some(7))));
    let mut imported = ours("pvc-1");
    imported["metadata"] = json!({"annotations": {"local.mesh.dev/ignore-fs-group": "true"}});
    check(imported, Ok(("/volumes/pvc-1", persistent(true), None)));
    let no_driver = "no volume plugin matched: this node has no driver for this kind of volume";
    for handle in ["..", "a/b", "/etc", ".hidden", ""] {
        check(ours(handle), Err(no_driver));
    }
    check(json!({"spec": {"iscsi": {"targetPortal": "a"}}}), Err(no_driver));
    let device = Source::Host { check: HostCheck::BlockDevice };
    check(json!({"spec": {"volumeMode": "Block", "local": {"path": "/dev/sdb"}}}), Ok(("/dev/sdb", device, None)));
    check(
        json!({"spec": {"volumeMode": "Block", "hostPath": {"path": "/x"}}}),
        Err("volume \"v\" has volumeMode Block, which is supported only for local volumes and external CSI \
         drivers"),
    );
    let options = vec!["vers=4".to_owned(), "ro".to_owned()];
    check(
        json!({"spec": {"nfs": {"server": "fd00::1", "path": "/a", "readOnly": true}, "mountOptions": ["vers=4"]}}),
        Ok(("/pods/u/volumes/v", Source::Nfs { from: "[fd00::1]:/a".into(), options }, None)),
    );
    check(
        json!({"spec": {"claimRef": {"uid": "other"}, "local": {"path": "/x"}}}),
        Err("error processing PVC n/c: PV v is bound to another claim"),
    );
}

#[test]
fn claim_must_be_bound_and_owned_if_ephemeral() {
    let local = json!({"spec": {"local": {"path": "/x"}}});
    let spec = json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c"}}]});
    let unbound = json!({"metadata": {"annotations": null}});
    check_claim(unbound, local, &spec, Err("error processing PVC n/c: PVC is not bound"));
    let owned = |uid: &str| {
        let owner = json!({"kind": "Pod", "uid": uid, "controller": true});
        json!({"metadata": {"name": "p-v", "ownerReferences": [owner]}})
    };
    let check = |uid: &str, expect| {
        let references = References {
            claims: BTreeMap::from([("p-v".into(), Reference::Found(owned(uid).into()))]),
            ..References::default()
        };
        let spec = json!({"volumes": [{"name": "v", "ephemeral": {}}]});
        assert_eq!(plan_with(spec, &references, &BTreeMap::new()).unwrap_err(), expect);
    };
    check("u", "error processing PVC n/p-v: PVC is not bound");
    check("other", "error processing PVC n/p-v: PVC n/p-v was not created for pod n/p (pod is not owner)");
}

#[test]
fn resolv_conf_merges_host_options_and_reports_dropped_servers() {
    let host = ResolvConf::parse("search a .\ndomain b\noptions ndots:1 rotate\noptions ndots:2\n");
    assert_eq!(host.to_string(), "search a\noptions ndots:2 rotate\n");

    let pod = pod(json!({"dnsConfig": {"nameservers": ["192.0.2.1", "192.0.2.2", "192.0.2.3"]}}));
    let warnings = ResolvConf::of(&pod, &node()).apply_limits();
    assert_eq!(warnings, ["Too many name servers; the pod uses only 10.96.0.10 192.0.2.1 192.0.2.2"]);
}

#[test]
fn resolv_conf_follows_dns_policy() {
    let check = |spec: Value, expect: &str| assert_eq!(ResolvConf::of(&pod(spec), &node()).to_string(), expect);
    let cluster = "search n.svc.cluster.local svc.cluster.local cluster.local corp.example lan\nnameserver 10.96.0.10\noptions ndots:5\n";
    let of_node = "search corp.example lan\nnameserver 192.0.2.53\noptions edns0 ndots:1\n";
    check(json!({"dnsPolicy": "ClusterFirst"}), cluster);
    check(json!({"dnsPolicy": "ClusterFirst", "hostNetwork": true}), of_node);
    check(json!({"dnsPolicy": "ClusterFirstWithHostNet", "hostNetwork": true}), cluster);
    check(json!({"dnsPolicy": "Default"}), of_node);
    let config = json!({"nameservers": ["1.1.1.1", "1.1.1.1"], "searches": ["x"], "options": [{"name": "ndots", "value": "2"}, {"name": "edns0"}]});
    check(json!({"dnsPolicy": "None", "dnsConfig": config}), "search x\nnameserver 1.1.1.1\noptions ndots:2 edns0\n");
}

#[test]
fn hosts_file_lists_pod_and_aliases() {
    let text = |spec: Value| hosts(&pod(spec), &[[10, 0, 0, 5].into()], &node());
    assert!(text(json!({})).ends_with("fe00::2\tip6-allrouters\n10.0.0.5\tp\n"));
    let named =
        json!({"hostname": "web", "subdomain": "sub", "hostAliases": [{"ip": "1.2.3.4", "hostnames": ["a", "b"]}]});
    assert!(
        text(named).ends_with(
            "10.0.0.5\tweb.sub.n.svc.cluster.local\tweb\n\n# Entries added by HostAliases.\n1.2.3.4\ta\tb\n"
        )
    );
    assert_eq!(
        text(json!({"hostNetwork": true})),
        "# Kubernetes-managed hosts file (host network).\n127.0.0.1 localhost\n"
    );
    let long = pod(json!({"hostname": format!("{}-x", "a".repeat(62))}));
    assert_eq!(hostname(&long, &node()), "a".repeat(62));
}

#[test]
fn csi_volumes_use_driver_visible_paths() {
    let spec = json!({"securityContext": {"fsGroup": 7}, "volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": "c", "readOnly": true}}]});
    let volume = |mode: &str| {
        let secret = json!({"namespace": "s", "name": "t"});
        let csi = json!({"driver": "d", "volumeHandle": "h", "fsType": "ext4", "volumeAttributes": {"a": "b"}, "nodeStageSecretRef": secret});
        json!({"spec": {"csi": csi, "volumeMode": mode, "accessModes": ["ReadWriteOnce"], "mountOptions": ["noatime"], "capacity": {"storage": "2Gi"}}})
    };
    let driven = |is_device, expansion| {
        Source::Csi(Box::new(CsiVolume {
            driver: "d".into(),
            handle: "h".into(),
            name: "v".into(),
            read_only: true,
            fs_type: "ext4".into(),
            attributes: BTreeMap::from([("a".into(), "b".into())]),
            access_modes: vec!["ReadWriteOnce".into()],
            options: vec!["noatime".into()],
            is_device,
            on_root_mismatch: false,
            secrets: Secrets { stage: Some(("s".into(), "t".into())), ..Secrets::default() },
            expansion,
        }))
    };
    let path = "/var/lib/kubelet/pods/u/volumes/kubernetes.io~csi/v/mount";
    check_claim(json!({}), volume("Filesystem"), &spec, Ok((path, driven(false, None), Some(7))));
    let claim = ("n".to_owned(), "c".to_owned());
    let expansion = Expansion { claim, bytes: 2 << 30, tracks_status: false, is_outdated: false, is_reported: false };
    let shared = json!({"spec": {"accessModes": ["ReadWriteMany"]}, "status": {"capacity": {"storage": "2Gi"}}});
    let status_patch = Expansion { is_reported: true, ..expansion.clone() };
    check_claim(shared, volume("Filesystem"), &spec, Ok((path, driven(false, Some(status_patch)), Some(7))));
    let followed = Expansion { tracks_status: true, ..expansion.clone() };
    // Older controllers set no resize status. Newer ones signal when the node should start and stop.
    for (status_patch, expansion) in [
        (json!({}), Some(expansion)),
        (json!({"allocatedResources": {"storage": "2Gi"}}), None),
        (resizing("ControllerResizeInProgress", "2Gi"), None),
        (resizing("NodeResizePending", "2Gi"), Some(followed.clone())),
        (resizing("NodeResizeInProgress", "2Gi"), Some(followed.clone())),
        (resizing("NodeResizeInfeasible", "2Gi"), None),
    ] {
        let mut claim = json!({"spec": {"resources": {"requests": {"storage": "1536Mi"}}}, "status": status_patch});
        claim["status"]["capacity"] = json!({"storage": "1Gi"});
        check_claim(claim.clone(), volume("Filesystem"), &spec, Ok((path, driven(false, expansion.clone()), Some(7))));
        claim["status"]["conditions"] = json!([{"type": "NodeResizeError", "status": "True"}]);
        let outdated = expansion.map(|expansion| Expansion { is_outdated: true, ..expansion });
        check_claim(claim, volume("Filesystem"), &spec, Ok((path, driven(false, outdated), Some(7))));
    }
    let path = "/var/lib/kubelet/plugins/kubernetes.io/csi/volumeDevices/publish/v/u";
    check_claim(json!({}), volume("Block"), &spec, Ok((path, driven(true, None), Some(7))));
    let own = json!({"volumes": [{"name": "v", "csi": {"driver": "d", "nodePublishSecretRef": {"name": "t"}}}]});
    let Source::Csi(volume) = plan_of(own).unwrap().source else { panic!("not a CSI volume") };
    assert!(volume.is_ephemeral());
    assert_eq!(volume.secrets.publish, Some(("n".to_owned(), "t".to_owned())));
}

#[test]
fn token_belongs_to_the_pods_user() {
    let check = |context: Value, expect: (u32, Option<u32>)| {
        let volume = json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}});
        let debugger = json!({"securityContext": {"runAsUser": 0}});
        let spec = json!({"securityContext": context, "containers": [{}], "ephemeralContainers": [debugger], "volumes": [volume]});
        let files = files_of(plan_of(spec).unwrap());
        assert_eq!((files[0].mode, files[0].owner), expect, "{context}");
    };
    check(json!({}), (0o644, None));
    check(json!({"runAsUser": 7}), (0o600, Some(7)));
    check(json!({"fsGroup": 8}), (0o600, None));
    check(json!({"runAsUser": 7, "fsGroup": 8}), (0o600, Some(7)));
}
