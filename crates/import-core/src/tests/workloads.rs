//! How workloads keep their history, owners and field managers.

use super::*;

fn position(plan: &Plan, stage: Stage, id: &str) -> usize {
    plan.stage(stage).position(|step| step.resource.to_string() == id).expect(id)
}

#[test]
fn a_deployment_waits_and_keeps_its_history_and_managers() {
    let pinned = "spec: {replicas: 2, template: {spec: {nodeSelector: {kubernetes.io/hostname: old}}}}";
    let deployment = with(workload("Deployment/a/web", "web"), "metadata: {managedFields: [{manager: helm}]}");
    let set = owned(with(workload("ReplicaSet/a/web-1", "web"), pinned), &deployment);
    let mut clusters = Clusters::new([with(deployment, pinned), set, workload("DaemonSet/a/agent", "agent")]);

    let plan = clusters.run(Stage::Prepare);
    assert!(
        position(&plan, Stage::Prepare, "ReplicaSet/a/web-1") < position(&plan, Stage::Prepare, "Deployment/a/web")
    );
    assert!(clusters.get("DaemonSet/a/agent").is_null());
    for id in ["Deployment/a/web", "ReplicaSet/a/web-1"] {
        let spec = &clusters.get(id)["spec"];
        assert_eq!(spec["replicas"], 0);
        assert_eq!(spec["template"]["spec"]["nodeSelector"]["kubernetes.io/hostname"], "new");
    }

    clusters.run(Stage::Finish);
    assert_eq!(clusters.get("Deployment/a/web")["spec"]["replicas"], 2);
    assert_eq!(meta::managed_fields(clusters.get("Deployment/a/web")), [json!({ "manager": "helm" })]);
    assert_eq!(meta::owner_references(clusters.get("ReplicaSet/a/web-1"))[0]["uid"], "new Deployment/a/web");
}

#[test]
fn a_partition_keeps_its_old_revision() {
    let set = with(
        workload("StatefulSet/a/db", "db"),
        "spec: {replicas: 3, revisionHistoryLimit: 0, updateStrategy: {type: RollingUpdate, rollingUpdate: {partition: 2}}},
         status: {currentRevision: db-1, updateRevision: db-2}",
    );
    let mut clusters = Clusters::new([set.clone()]);

    clusters.run(Stage::Prepare);
    assert_eq!(clusters.get("StatefulSet/a/db")["spec"]["updateStrategy"], json!({ "type": "OnDelete" }));
    assert_eq!(clusters.get("StatefulSet/a/db")["status"]["currentRevision"], "db-1");

    clusters.run(Stage::Start);
    assert_eq!(clusters.get("StatefulSet/a/db")["spec"], set["spec"]);
}

#[test]
fn a_finished_job_is_suspended_until_it_has_its_status() {
    let job = with(workload("Job/a/once", "job"), "status: {conditions: [{type: Complete, status: 'True'}]}");
    let mut clusters = Clusters::new([job]);

    assert_eq!(clusters.run(Stage::Start).stops, []);
    assert_eq!(clusters.get("Job/a/once")["spec"]["suspend"], true);
    for condition in ["SuccessCriteriaMet", "Complete"] {
        assert!(api::condition::holds(clusters.get("Job/a/once"), condition));
    }
}

#[test]
fn an_operator_starts_after_its_objects_and_before_its_webhook() {
    let database = object("Database/a/db", "apiVersion: a.test/v1, status: {initialized: true}");
    let mut clusters = Clusters::new([
        definition("a.test", "Database", "databases"),
        owned(object("Secret/a/db", ""), &database),
        database,
        workload("Deployment/a/web", "web"),
        workload("Deployment/b/operator", "operator"),
        object("Service/b/hook", ""),
        object(
            "MutatingWebhookConfiguration/hook",
            "webhooks: [{clientConfig: {service: {namespace: b, name: hook}}}]",
        ),
    ]);

    let plan = clusters.run(Stage::Finish);
    let order = [
        "Database/a/db",
        "Secret/a/db",
        "Deployment/b/operator",
        "Service/b/hook",
        "MutatingWebhookConfiguration/hook",
        "Deployment/a/web",
    ];
    assert!(order.is_sorted_by_key(|id| position(&plan, Stage::Start, id)));
    assert_eq!(clusters.get("Database/a/db")["status"]["initialized"], true);
}
