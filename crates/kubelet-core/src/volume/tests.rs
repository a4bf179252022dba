//! Table-driven tests of volumes, mounts and `/etc` files.

use std::collections::BTreeMap;
use std::path::PathBuf;

use api_json::{Value, json};
use container_types::Environment;
use jiff::Timestamp;

use super::*;
use crate::env::Sources;
use crate::model::Pod;
use crate::observed::{NodeInfo, Observed, Reference, References, Token};
use crate::step::Prepare;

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
    Pod::read(&json!({"metadata": {"name": "p", "namespace": "n", "uid": "u", "labels": {"a": "b"}}, "spec": spec}))
        .unwrap()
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

fn plan_of(spec: Value, observed: &Observed) -> Result<(VolumeSet, RefreshAt), (String, VolumeError)> {
    let (pod, node, references) = (pod(spec), node(), references());
    let sources = Sources { pod: &pod, pod_ips: &[], references: &references, node: &node };
    plan(&sources, observed, "2026-01-01T00:00:00Z".parse().unwrap())
}

fn check(volume: Value, expect: Result<&[(&str, u32, &str)], &str>) {
    let found = plan_of(json!({"volumes": [volume]}), &Observed::default());
    match (found, expect) {
        (Ok((set, _)), Ok(expect)) => {
            assert_ne!(set.fingerprint, 0);
            assert_eq!(set.volumes[0].path, PathBuf::from("/pods/u/volumes/v"));
            let Source::Files { files, .. } = &set.volumes[0].source else { panic!("{set:?}") };
            let text = |file: &File| match &file.content {
                Content::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
                Content::Token(request) => format!("{} {:?}", request.expiration_seconds, request.audience),
            };
            let found: Vec<_> = files.iter().map(|file| (file.path.clone(), file.mode, text(file))).collect();
            let expect: Vec<_> =
                expect.iter().map(|(path, mode, text)| ((*path).to_owned(), *mode, (*text).to_owned())).collect();
            assert_eq!(found, expect);
        }
        (Err((name, error)), Err(expect)) => assert_eq!((name.as_str(), error.to_string().as_str()), ("v", expect)),
        (found, expect) => panic!("{found:?} is not {expect:?}"),
    }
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
        Err("references non-existent config key: q"),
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
        Ok(&[("token", 0o644, "3607 None"), ("f", 0o644, "hi")]),
    );
}

#[test]
fn tokens_renew_at_80_percent_of_lifetime() {
    let spec = json!({"volumes": [{"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}]});
    let check = |issued: &str, expires: &str, at: &str, renew: bool| {
        let token = Token { issued_at: issued.parse().unwrap(), expires_at: expires.parse().unwrap() };
        let observed = Observed { tokens: BTreeMap::from([("v/t".into(), token)]), ..Observed::default() };
        let (set, refresh) = plan_of(spec.clone(), &observed).unwrap();
        assert_eq!(refresh, Some(at.parse().unwrap()));
        let Source::Files { files, .. } = &set.volumes[0].source else { panic!("{set:?}") };
        let Content::Token(request) = &files[0].content else { panic!("{files:?}") };
        assert_eq!(request.renew, renew);
    };
    check("2025-12-31T23:50:00Z", "2026-01-01T00:50:00Z", "2026-01-01T00:38:00Z", false);
    check("2025-12-31T23:00:00Z", "2026-01-01T00:00:00Z", "2025-12-31T23:48:00Z", true);
    check("2025-12-31T12:00:00Z", "2026-12-31T12:00:00Z", "2026-01-01T12:00:00Z", false);
}

#[test]
fn plans_empty_dir_and_host_path() {
    let check = |spec: Value, path: &str, expect: Source, group: Option<u32>| {
        let (set, _) = plan_of(spec, &Observed::default()).unwrap();
        assert_eq!(set.volumes[0], Volume { name: "v".into(), path: path.into(), source: expect, fs_group: group });
    };
    let empty = |medium, size_bytes_max| Source::Empty { medium, size_bytes_max };
    check(json!({"volumes": [{"name": "v", "emptyDir": {}}]}), "/pods/u/volumes/v", empty(Medium::Disk, None), None);
    let memory = json!({"securityContext": {"fsGroup": 7}, "volumes": [{"name": "v", "emptyDir": {"medium": "Memory", "sizeLimit": "1Gi"}}],
        "containers": [{"name": "c", "resources": {"limits": {"memory": "64Mi"}}}]});
    check(memory, "/pods/u/volumes/v", empty(Medium::Memory, Some(64 << 20)), Some(7));
    let pages = |medium: &str| {
        json!({"volumes": [{"name": "v", "emptyDir": {"medium": medium}}],
            "containers": [{"name": "c", "resources": {"requests": {"hugepages-2Mi": "4Mi"}}}]})
    };
    check(pages("HugePages"), "/pods/u/volumes/v", empty(Medium::HugePages(2 << 20), None), None);
    check(pages("HugePages-1Gi"), "/pods/u/volumes/v", empty(Medium::HugePages(1 << 30), None), None);
    let image = json!({"securityContext": {"fsGroup": 7}, "imagePullSecrets": [{"name": "s"}], "volumes": [{"name": "v", "image": {"reference": "a:1", "pullPolicy": "Never"}}]});
    let source = Source::Image { reference: "a:1".into(), policy: "Never".into(), secrets: vec!["s".into()] };
    check(image, "/pods/u/images/v", source, None);
    let host = json!({"securityContext": {"fsGroup": 7}, "volumes": [{"name": "v", "hostPath": {"path": "/x", "type": "FileOrCreate"}}]});
    check(host, "/x", Source::Host { check: HostCheck::FileOrCreate }, None);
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
    let (pod, node) = (pod(spec.clone()), node());
    let sources = Sources { pod: &pod, pod_ips: &[], references: &references, node: &node };
    let found = plan(&sources, &Observed::default(), "2026-01-01T00:00:00Z".parse().unwrap());
    let found = found.map(|(mut set, _)| set.volumes.remove(0)).map_err(|(_, error)| error.to_string());
    let volume =
        |(path, source, group): (&str, _, _)| Volume { name: "v".into(), path: path.into(), source, fs_group: group };
    assert_eq!(found, expect.map(volume).map_err(str::to_owned));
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
        let (pod, node) = (pod(json!({"volumes": [{"name": "v", "ephemeral": {}}]})), node());
        let sources = Sources { pod: &pod, pod_ips: &[], references: &references, node: &node };
        let error = plan(&sources, &Observed::default(), Timestamp::UNIX_EPOCH).unwrap_err().1;
        assert_eq!(error.to_string(), expect);
    };
    check("u", "error processing PVC n/p-v: PVC is not bound");
    check("other", "error processing PVC n/p-v: PVC n/p-v was not created for pod n/p (pod is not owner)");
}

#[test]
fn mounts_volumes_and_etc_files() {
    let pod = pod(json!({
        "volumes": [{"name": "e", "emptyDir": {}}, {"name": "c", "configMap": {"name": "cm"}}, {"name": "h", "hostPath": {"path": "/x"}}],
        "containers": [{"name": "c", "volumeMounts": [
            {"name": "e", "mountPath": "/e", "subPathExpr": "$(A)/b"}, {"name": "c", "mountPath": "/etc/hosts"},
            {"name": "h", "mountPath": "/h", "readOnly": true, "mountPropagation": "HostToContainer"},
        ]}],
    }));
    let env = Environment(vec![("A".into(), "a".into())]);
    let (references, node) = (References::default(), node());
    let sources = Sources { pod: &pod, pod_ips: &[], references: &references, node: &node };
    let all = mounts(&sources, (&pod.spec.containers[0], 3), &env).unwrap();
    let found: Vec<_> = all
        .mounts
        .iter()
        .map(|one| format!("{} {} {}", one.source.display(), one.target.display(), one.read_only))
        .collect();
    assert_eq!(
        found,
        [
            "/pods/u/volume-subpaths/e/c/0 /e false",
            "/pods/u/volumes/c /etc/hosts true",
            "/x /h true",
            "/pods/u/resolv.conf /etc/resolv.conf false",
            "/pods/u/hostname /etc/hostname false",
            "/pods/u/containers/c/3.termination /dev/termination-log false",
        ]
    );
    let pinned = Prepare::SubPath {
        root: "/pods/u/volumes/e".into(),
        path: "a/b".into(),
        pin: "/pods/u/volume-subpaths/e/c/0".into(),
        error_message: "failed to prepare subPath for volumeMount \"e\" of container \"c\"".into(),
    };
    assert_eq!(all.prepare[0], pinned);
    let unknown = mounts(&sources, (&pod.spec.containers[0], 3), &Environment::default());
    assert_eq!(unknown, Err("missing value for \"A\"".to_owned()));
}

#[test]
fn resolv_conf_follows_dns_policy() {
    let check = |spec: Value, expect: &str| assert_eq!(resolv_conf(&pod(spec), &node()), expect);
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
    assert_eq!(hostname(&long, &node()).0, "a".repeat(62));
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
    let (set, _) = plan_of(own, &Observed::default()).unwrap();
    let Source::Csi(volume) = &set.volumes[0].source else { panic!("{set:?}") };
    assert!(volume.is_ephemeral());
    assert_eq!(volume.secrets.publish, Some(("n".to_owned(), "t".to_owned())));
}

#[test]
fn token_belongs_to_the_pods_user() {
    let check = |context: Value, expect: (u32, Option<u32>)| {
        let volume = json!({"name": "v", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}});
        let pod = pod(json!({"securityContext": context, "containers": [{"name": "c"}], "volumes": [volume]}));
        let sources = Sources { pod: &pod, pod_ips: &[], references: &References::default(), node: &node() };
        let (set, _) = plan(&sources, &Observed::default(), Timestamp::UNIX_EPOCH).unwrap();
        let Source::Files { files, .. } = &set.volumes[0].source else { panic!("{set:?}") };
        assert_eq!((files[0].mode, files[0].owner), expect, "{context}");
    };
    check(json!({}), (0o644, None));
    check(json!({"runAsUser": 7}), (0o600, Some(7)));
    check(json!({"fsGroup": 8}), (0o600, None));
    check(json!({"runAsUser": 7, "fsGroup": 8}), (0o600, Some(7)));
}
