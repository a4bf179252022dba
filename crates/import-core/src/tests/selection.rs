//! What moves, what stays, and what conflicts.

use super::*;

fn traefik() -> Vec<Value> {
    let deployment = workload("Deployment/kube-system/traefik", "rancher/mirrored-library-traefik:3.3");
    vec![
        with(deployment, "metadata: {labels: {app.kubernetes.io/name: traefik}}"),
        object("Service/kube-system/traefik", "spec: {selector: {app: traefik}}"),
        object("IngressClass/traefik", "spec: {controller: traefik.io/ingress-controller}"),
        definition("traefik.io", "IngressRoute", "ingressroutes"),
    ]
}

#[test]
fn applications_move_and_the_platform_stays() {
    for (candidate, expected) in [
        (object("Secret/a/sh.helm.release.v1.web.v1", "type: helm.sh/release.v1"), true),
        (object("Secret/kube-system/sealed-secrets-key", ""), true),
        (object("ConfigMap/kube-system/coredns-custom", ""), true),
        (object("ClusterRole/system:vpa-actor", ""), true),
        (workload("Deployment/a/dns", "coredns/coredns"), true),
        (workload("Deployment/kube-system/traefik-auth", "traefik-forward-auth"), true),
        (workload("Deployment/kube-system/dns", "coredns/coredns"), false),
        (workload("DaemonSet/a/speaker", "quay.io/metallb/speaker:v0.14"), false),
        (object("Secret/metallb-system/metallb-webhook-cert", ""), false),
        (object("Secret/kube-system/old.node-password.k3s", ""), false),
        (object("ServiceAccount/kube-system/job-controller", ""), false),
        (object("ClusterRoleBinding/kubeadm:cluster-admins", ""), false),
        (object("ConfigMap/a/kube-root-ca.crt", ""), false),
        (object("Service/default/kubernetes", ""), false),
        (object("Pod/a/done", "status: {phase: Succeeded}"), false),
    ] {
        let id = ObjectId::of(&candidate).to_string();
        let plan = Clusters::new(traefik().into_iter().chain([candidate])).plan();
        assert_eq!(moves(&plan, &id), expected, "{id}");
    }
}

#[test]
fn traefik_moves_only_if_mesh_cannot_replace_it() {
    let mut protected = traefik().remove(0);
    protected["spec"]["template"]["spec"]["containers"][0]["args"] = json!(["--entryPoints.web.http.middlewares=sso"]);

    for (extra, reason) in [
        (object("Ingress/a/web", ""), None),
        (object("IngressRoute/a/web", "apiVersion: traefik.io/v1"), Some("only Traefik serves IngressRoute/a/web")),
        (object("IngressClass/nginx", "spec: {controller: k8s.io/ingress-nginx}"), Some("several ingress controllers")),
        (protected, Some("argument --entryPoints.web.http.middlewares can")),
    ] {
        let plan = Clusters::new(traefik().into_iter().chain([extra.clone()])).plan();
        for id in ["Deployment/kube-system/traefik", "Service/kube-system/traefik", "IngressClass/traefik"] {
            assert_eq!(moves(&plan, id), reason.is_some(), "{id} with {extra}");
        }

        if let Some(reason) = reason {
            assert_finding(&plan.findings, Severity::Warning, reason);
        }
    }
}

#[test]
fn one_namespace_takes_its_dependencies_and_stops_nothing_else() {
    let binding =
        "subjects: [{kind: ServiceAccount, namespace: a, name: web}], roleRef: {kind: ClusterRole, name: web}";
    let objects = [
        object("IngressRoute/a/web", "apiVersion: traefik.io/v1"),
        object("ClusterRoleBinding/web", binding),
        object("ClusterRole/web", ""),
        object("ClusterRole/other", ""),
        workload("Deployment/b/other", "other"),
    ];
    let plan = Clusters::new(traefik().into_iter().chain(objects)).only("a").plan();

    for id in ["ClusterRole/web", "CustomResourceDefinition/ingressroutes.traefik.io", "Deployment/kube-system/traefik"]
    {
        assert!(moves(&plan, id), "{id}");
    }
    for id in ["ClusterRole/other", "Namespace/b", "Deployment/b/other"] {
        assert!(!moves(&plan, id), "{id}");
    }
    assert_eq!(plan.stops, []);
}

#[test]
fn an_existing_object_blocks_unless_it_is_equivalent() {
    for (id, in_source, in_target, is_blocked) in [
        ("ConfigMap/a/c", "data: {k: a}", "data: {k: a}", false),
        ("ConfigMap/a/c", "data: {k: a}", "data: {k: b}", true),
        ("PersistentVolumeClaim/a/c", "", "", true),
        ("Namespace/a", "metadata: {labels: {k: a}}", "", false),
        ("Namespace/a", "metadata: {labels: {k: a}}", "metadata: {labels: {k: b}}", true),
        ("ServiceAccount/a/default", "imagePullSecrets: [{name: a}]", "", false),
        ("StorageClass/local-path", "provisioner: rancher.io/local-path", "provisioner: local.mesh.dev", false),
    ] {
        let mut clusters = Clusters::new([object(id, in_source)]);
        clusters.target.push(object(id, in_target));
        assert_eq!(clusters.plan().is_blocked(), is_blocked, "{id} with {in_target}");

        clusters.options.skip.insert(id.to_owned());
        assert!(!clusters.plan().is_blocked(), "{id}");
    }
}

#[test]
fn mistakes_and_lost_protection_block() {
    let mut clusters =
        Clusters::new([object("CiliumClusterwideNetworkPolicy/p", "apiVersion: cilium.io/v2")]).only("typo");
    clusters.options.skip.insert("typo".into());
    clusters.options.nodes.insert("old".into(), "typo".into());
    clusters.target = clusters.source.clone();

    for text in ["--namespace", "--skip takes", "--node", "the same cluster", "unprotected"] {
        assert_finding(&clusters.plan().findings, Severity::Blocker, text);
    }
}

#[test]
fn a_second_plan_resumes_and_then_changes_nothing() {
    let mut clusters = Clusters::new([object("ConfigMap/a/c", "data: {old: a}")]);
    clusters.run(Stage::Prepare);
    assert_eq!(clusters.plan().stage(Stage::Prepare).count(), 0);

    clusters.source.push(object("ConfigMap/a/c", "data: {new: b}"));
    clusters.run(Stage::Finish);
    assert_eq!(clusters.get("ConfigMap/a/c")["data"], json!({ "new": "b" }));

    clusters.source.push(object("ConfigMap/a/c", "data: {late: c}"));
    assert_eq!(clusters.plan().steps, []);
}

#[test]
fn an_object_that_the_source_deleted_meanwhile_blocks() {
    let mut clusters = Clusters::new([object("RoleBinding/a/revoked", "")]);
    clusters.run(Stage::Prepare);
    clusters.source.pop();

    assert_finding(&clusters.plan().findings, Severity::Blocker, "deleted in the source");
}

#[test]
fn a_release_that_was_upgraded_in_the_target_is_no_conflict() {
    let record = object("Secret/a/web.v1", "type: helm.sh/release.v1, metadata: {labels: {name: web}}");
    let installed = "metadata: {annotations: {meta.helm.sh/release-name: web, meta.helm.sh/release-namespace: a}}";
    let mut clusters = Clusters::new([record.clone(), object("ConfigMap/a/web", installed)]);
    clusters.run(Stage::Finish);

    clusters.target.push(with(record, "data: {release: superseded}"));
    assert_eq!(clusters.run(Stage::Finish).steps, []);
}
