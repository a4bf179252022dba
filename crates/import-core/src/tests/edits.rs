//! The edits for the user's manifests.

use super::*;

/// Returns the edits after the first object was applied from a manifest. A removal is null.
fn edits(mut objects: Vec<Value>) -> Vec<Value> {
    objects[0]["metadata"]["annotations"]["kubectl.kubernetes.io/last-applied-configuration"] = "{}".into();

    let mut clusters = Clusters::new(objects);
    clusters.target.push(object("StorageClass/local-path", "provisioner: local.mesh.dev"));
    clusters.plan().edits.into_iter().map(|edit| edit.patch.unwrap_or_default()).collect()
}

#[test]
fn only_changes_to_the_authors_fields_need_an_edit() {
    let service = object("Service/a/s", "spec: {clusterIP: 10.96.0.9, clusterIPs: [10.96.0.9]}");
    let fixed = with(service.clone(), "metadata: {managedFields: [{fieldsV1: {'f:spec': {'f:clusterIP': {}}}}]}");
    let pinned = running("Deployment/a/web", "nodeName: old").remove(1);
    let class = object("StorageClass/local-path", "provisioner: rancher.io/local-path");

    for (object, expected) in [
        (workload("Deployment/a/web", "web"), None),
        (object("Secret/a/s", "data: {password: Yg==}"), None),
        (service, None),
        (fixed, Some(json!({ "spec": { "clusterIP": null, "clusterIPs": null } }))),
        (pinned, Some(json!({ "spec": { "template": { "spec": { "nodeName": "new" } } } }))),
        (class, Some(json!({ "provisioner": "local.mesh.dev" }))),
        (object("L2Advertisement/a/lan", "apiVersion: metallb.io/v1beta1"), Some(Value::Null)),
    ] {
        assert_eq!(edits(vec![object]), Vec::from_iter(expected));
    }
}

#[test]
fn a_copied_volume_gets_its_new_source() {
    let patch = edits(claim("data", "hostPath: {path: /data}")).remove(0);

    assert_eq!(patch["spec"].get("hostPath"), Some(&Value::Null));
    assert_eq!(patch["spec"]["csi"]["driver"], "local.mesh.dev");
    assert_eq!(patch.get("metadata"), None);
}
