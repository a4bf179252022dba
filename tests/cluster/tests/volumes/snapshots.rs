//! Tests VolumeSnapshots, the backups of deleted volumes, and sizes.

use anyhow::{Context, Result, ensure};
use cluster::{eventually, step};
use serde_json::{Value, json};

use super::{COUNTER, LIMIT, Site};

const GROUP: &str = "snapshot.storage.k8s.io";

/// Installs CRDs with upstream's names and no schema.
fn install_crds(site: &Site) -> Result<()> {
    for (kind, plural, scope) in [
        ("VolumeSnapshot", "volumesnapshots", "Namespaced"),
        ("VolumeSnapshotContent", "volumesnapshotcontents", "Cluster"),
    ] {
        let schema = json!({ "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } });
        let version = json!({ "name": "v1", "served": true, "storage": true, "schema": schema, "subresources": { "status": {} } });
        let definition = json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{GROUP}"), "annotations": { "api-approved.kubernetes.io": "unapproved, for a test" } },
            "spec": { "group": GROUP, "scope": scope, "names": { "kind": kind, "plural": plural }, "versions": [version] },
        });
        site.kubectl().prints("apply -f -", &definition.to_string(), &[])?;
    }
    site.run("wait crd --all --for=condition=Established").map(drop)
}

fn create_snapshot(site: &Site, namespace: &str, source: Value) -> Result<()> {
    let snapshot = json!({ "apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshot", "metadata": { "name": "s" }, "spec": { "source": source } });
    site.kubectl().prints(&format!("-n {namespace} apply -f -"), &snapshot.to_string(), &[]).map(drop)
}

/// Starts the counter `clone` on a volume that is filled from the snapshot `s`.
fn clone(site: &Site, namespace: &str) -> Result<()> {
    let source = format!("        dataSource: {{ apiGroup: {GROUP}, kind: VolumeSnapshot, name: s }}\n");
    let manifest = COUNTER.replace("NAME", "clone").replace("ANNOTATIONS", "") + &source;
    site.kubectl().prints(&format!("-n {namespace} apply -f -"), &manifest, &[]).map(drop)
}

fn delete(site: &Site, name: &str) -> Result<()> {
    site.run(&format!("delete statefulset/{name} pvc/data-{name}-0"))?;
    eventually("the volume is deleted", LIMIT, || {
        ensure!(site.volume(name).is_err());
        Ok(())
    })
}

#[test]
fn snapshots_and_backups_outlive_their_volumes() {
    let site = Site::start("snapshots", 2).unwrap();
    install_crds(&site).unwrap();
    // An automatic backup would keep the repository after the snapshot is deleted.
    site.counter("a", "local.mesh.dev/backup: none").unwrap();
    step("a claim is filled from the snapshot of a deleted volume", || {
        site.run("exec a-0 -- sh -c 'echo before > /data/note'")?;
        create_snapshot(&site, "default", json!({ "persistentVolumeClaimName": "data-a-0" }))?;
        site.becomes(
            "get volumesnapshot s -o jsonpath={.status}",
            &["\"readyToUse\":true", "\"restoreSize\":\"100Mi\"", "creationTime"],
        )?;
        site.run("exec a-0 -- sh -c 'echo after > /data/note'")?;
        delete(&site, "a")?;
        clone(&site, "default")?;
        site.becomes("exec clone-0 -- cat /data/note", &["before"]).map(drop)
    });
    step("another namespace cannot use the snapshot", || {
        let content = site.run("get volumesnapshot s -o jsonpath={.status.boundVolumeSnapshotContentName}")?;
        site.run("create namespace other")?;
        create_snapshot(&site, "other", json!({ "volumeSnapshotContentName": content }))?;
        clone(&site, "other")?;
        site.becomes("-n other get events --field-selector reason=VolumeRestoreFailed", &["is not ready"])?;
        // The event can come before the claim is bound, and a restore needs its volume.
        site.becomes("-n other get pvc data-clone-0", &["Bound"])?;
        let deleted =
            site.volumes()?.into_iter().find(|volume| volume["node"].is_null()).context("no deleted volume")?;
        let restore = format!(
            "volume restore other/data-clone-0 --force --from {}",
            deleted["name"].as_str().context("no name")?
        );
        site.mesh(&restore).run()?.fails_with(&["belong to another namespace"])?;
        site.kubectl().prints("-n other get pod clone-0", "", &["0/1"])?;
        site.run("delete namespace other").map(drop)
    });
    step("a retained snapshot is listed, and is bound again by its handle", || {
        let content = site.run("get volumesnapshotcontents -o name")?;
        let content = content.trim();
        let handle = site.run(&format!("get {content} -o jsonpath={{.status.snapshotHandle}}"))?;
        site.run(&format!(r#"patch {content} --type merge -p '{{"spec":{{"deletionPolicy":"Retain"}}}}'"#))?;
        site.run(&format!("delete volumesnapshot/s {content}"))?;
        site.mesh("volume list").run()?.prints(&["RETAINED SNAPSHOT", &handle])?;

        let spec = json!({
            "driver": "local.mesh.dev", "deletionPolicy": "Delete", "source": { "snapshotHandle": handle },
            "volumeSnapshotRef": { "namespace": "default", "name": "s" },
        });
        let again = json!({
            "apiVersion": format!("{GROUP}/v1"), "kind": "VolumeSnapshotContent", "metadata": { "name": "again" }, "spec": spec,
        });
        site.kubectl().prints("apply -f -", &again.to_string(), &[])?;
        create_snapshot(&site, "default", json!({ "volumeSnapshotContentName": "again" }))?;
        site.becomes("get volumesnapshot s -o jsonpath={.status}", &["\"readyToUse\":true"])?;
        site.becomes("get volumesnapshotcontent again -o jsonpath={.spec.volumeSnapshotRef}", &["uid"]).map(drop)
    });
    step("deleting the snapshot deletes its data", || {
        site.run("delete volumesnapshot s")?;
        site.becomes("get volumesnapshotcontents -o name", &["!again"])?;
        eventually("only the clone is left", LIMIT, || {
            ensure!(site.volumes()?.iter().filter(|volume| volume["unclaimed"]["isDeleted"] != true).count() == 1);
            Ok(())
        })
    });
    step("a deleted volume is restored into a new claim", || {
        site.run("annotate pvc data-clone-0 local.mesh.dev/backup=peer")?;
        site.mesh("volume backup data-clone-0").run()?.prints(&["saved backup"])?;
        let old = site.volume("clone")?["name"].as_str().context("no name")?.to_owned();
        delete(&site, "clone")?;
        site.counter("b", "")?;
        site.mesh(&format!("volume restore data-b-0 --force --from {old}")).run()?.prints(&["Restored the volume"])?;
        site.becomes("exec b-0 -- cat /data/note", &["before"]).map(drop)
    });
    step("a claim grows, and exceeding its size raises an event", || {
        site.run("exec b-0 -- dd if=/dev/zero of=/data/large bs=1M count=102")?;
        site.run(r#"patch pvc data-b-0 -p '{"spec":{"resources":{"requests":{"storage":"101Mi"}}}}'"#)?;
        site.becomes("get pvc data-b-0 -o jsonpath={.status.capacity.storage}", &["101Mi"])?;
        site.becomes("get events --field-selector reason=VolumeSizeExceeded", &["but its size is 101 MiB"]).map(drop)
    });
    step("the directory of a deleted volume is adopted", || {
        let is_first = |volume: &Value| volume["unclaimed"]["claim"] == "default/data-a-0";
        let deleted = site.volumes()?.into_iter().find(is_first).context("the deleted volume is not listed")?;
        let name = deleted["name"].as_str().context("no name")?;

        site.mesh(&format!("volume adopt {name} --into data-b-0 --force")).run()?.prints(&["Adopted"])?;
        site.becomes("exec b-0 -- cat /data/note", &["after"]).map(drop)
    });
}
