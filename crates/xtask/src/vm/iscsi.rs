//! A storage system that uses the node as Longhorn does: a pod serves disks over iSCSI to the host's initiator, and a
//! CSI driver passes them to pods through bidirectional mounts.

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::guest::eventually;
use super::node::{Node, SERVE, container, pod, with_volume};

pub(super) const NAME: &str = "iscsi";

/// The name of the test driver's binary, in `/share` and in the workspace.
pub(super) const DRIVER_BINARY: &str = "csi-driver";

const DRIVER: &str = "csi.mesh.test";

/// Filesystem and block volumes on iSCSI work, survive a restart of Mesh, and are unmounted with their pod.
pub(super) fn volumes(node: &mut Node) -> Result<()> {
    node.guest.run(&format!("install /share/{DRIVER_BINARY} /usr/local/bin; systemctl start iscsid"))?;
    node.start(&target_pod())?;
    eventually("the iSCSI disks", || node.guest.run("test -b /dev/disks/raw"))?;

    node.create(&json!({
        "apiVersion": "storage.k8s.io/v1", "kind": "CSIDriver", "metadata": { "name": DRIVER },
        "spec": { "attachRequired": false },
    }))?;
    node.start(&driver_pod())?;
    create_claim(node, "files", "Filesystem")?;
    create_claim(node, "raw", "Block")?;

    node.start(&consumer_pod("writer", false))?;
    node.exec("writer", "echo in-a-file > /data/text; sync /data/text")?;

    // Longhorn's instance manager finds a volume's mount by this path, to notice when it becomes read-only.
    let staging = format!("/host/var/lib/kubelet/plugins/kubernetes.io/csi/{DRIVER}/$hash/globalmount");
    node.exec("target", &format!("hash=$(printf files | sha256sum | cut -c-64); findmnt {staging}"))?;

    node.guest.run("systemctl restart mesh")?;
    eventually("the node", || node.exec("writer", "true"))?;
    node.exec("writer", "printf on-a-disk | dd of=/dev/vda conv=fsync,nocreat")?;
    node.exec("target", "grep -q in-a-file /tmp/1; grep -q on-a-disk /tmp/2")?;
    node.kubectl("delete pod writer --timeout=300s")?;

    node.start(&consumer_pod("reader", true))?;
    let read = node.exec("reader", "cat /data/text; head -c 9 /dev/vda")?;
    ensure!(read == "in-a-file\non-a-disk", "a privileged pod reads {read:?}");

    node.kubectl("delete pod reader --timeout=300s")?;
    eventually("the unmounts", || node.guest.run("! grep -E '/dev/disks|/dev/sd|/disks/raw' /proc/self/mountinfo"))?;
    Ok(())
}

fn target_pod() -> Value {
    let mut target = container("c", include_str!("iscsi.sh"));
    target["securityContext"] = json!({ "privileged": true });
    target["env"] = json!([{ "name": "POD_IP", "valueFrom": { "fieldRef": { "fieldPath": "status.podIP" } } }]);

    let mut target = pod("target", &[target]);
    mount_host_path(&mut target, "/", "/host", "HostToContainer");
    target
}

fn driver_pod() -> Value {
    let script =
        format!("mkfs.ext4 -q /dev/disks/files; mount -m /dev/disks/files /data/files; exec {DRIVER_BINARY} stage");
    let mut driver = container("c", &script);
    driver["securityContext"] = json!({ "privileged": true });
    driver["env"] = json!([{ "name": "NODE_NAME", "value": "vm1" }]);

    let mut driver = pod("driver", &[driver]);
    mount_host_path(&mut driver, &format!("/var/lib/kubelet/plugins/{DRIVER}"), "/plugin", "None");
    mount_host_path(&mut driver, "/var/lib/kubelet/plugins_registry", "/registration", "None");
    mount_host_path(&mut driver, "/proc", "/host/proc", "None");
    for path in ["/dev", "/sys"] {
        mount_host_path(&mut driver, path, path, "None");
    }
    for path in ["/var/lib/kubelet/pods", "/var/lib/kubelet/plugins/kubernetes.io/csi"] {
        mount_host_path(&mut driver, path, path, "Bidirectional");
    }
    driver
}

/// Returns a pod with both volumes. The block volume has the name of the machine's own disk.
fn consumer_pod(name: &str, privileged: bool) -> Value {
    let mut consumer = container("c", SERVE);
    consumer["securityContext"] = json!({ "privileged": privileged });
    consumer["volumeDevices"] = json!([{ "name": "raw", "devicePath": "/dev/vda" }]);

    let mut consumer = pod(name, &[consumer]);
    push(&mut consumer["spec"]["volumes"], json!({ "name": "raw", "persistentVolumeClaim": { "claimName": "raw" } }));
    with_volume(consumer, json!({ "persistentVolumeClaim": { "claimName": "files" } }))
}

fn create_claim(node: &Node, name: &str, mode: &str) -> Result<()> {
    let size = json!({ "storage": "16Mi" });
    let attributes = json!({ "device": format!("/dev/disks/{name}") });

    node.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": name },
        "spec": {
            "capacity": size, "accessModes": ["ReadWriteOnce"], "volumeMode": mode,
            "csi": { "driver": DRIVER, "volumeHandle": name, "volumeAttributes": attributes },
        },
    }))?;
    node.create(&json!({
        "apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": { "name": name },
        "spec": {
            "resources": { "requests": size }, "accessModes": ["ReadWriteOnce"], "volumeMode": mode,
            "storageClassName": "", "volumeName": name,
        },
    }))
}

fn mount_host_path(pod: &mut Value, path: &str, target: &str, propagation: &str) {
    let name = format!("host{}", target.replace(['/', '.'], "-"));
    let volume = json!({ "name": name, "hostPath": { "path": path, "type": "DirectoryOrCreate" } });
    let mount = json!({ "name": name, "mountPath": target, "mountPropagation": propagation });

    push(&mut pod["spec"]["volumes"], volume);
    push(&mut pod["spec"]["containers"][0]["volumeMounts"], mount);
}

fn push(list: &mut Value, item: Value) {
    list.as_array_mut().expect("every test pod has a volume and a mount").push(item);
}
