//! Which steps wait for which.

use std::collections::BTreeSet;

use super::*;

#[test]
fn a_workload_waits_only_for_what_it_needs() {
    const WEB: &str = "Deployment/a/web";
    const HOOK: &str = "MutatingWebhookConfiguration/hook";
    let served = |fields| [webhook(fields), running("Deployment/b/hook", "")].concat();
    let names = |ids: &BTreeSet<ObjectId>| ids.iter().map(ToString::to_string).collect::<String>();

    for (objects, id, required, preferred) in [
        (served(""), WEB, HOOK, ""),
        (served(""), HOOK, "Service/b/hook", ""),
        (served(""), "Deployment/b/hook", "", ""),
        (served("failurePolicy: Ignore"), WEB, "", HOOK),
        (served("namespaceSelector: {matchLabels: {inject: 'yes'}}"), WEB, "", ""),
        (served("objectSelector: {matchLabels: {app: other}}"), WEB, "", ""),
        (served("rules: [{apiGroups: [a.test], resources: ['*'], operations: ['*']}]"), WEB, "", ""),
        (vec![object("NetworkPolicy/a/deny", ""), object("NetworkPolicy/b/deny", "")], WEB, "NetworkPolicy/a/deny", ""),
        (database(), WEB, "", ""),
        (database(), "Deployment/b/operator", "Database/a/db", ""),
    ] {
        let plan = Clusters::new([objects, running(WEB, "")].concat()).plan();
        let step = plan.stage(Stage::Start).find(|step| step.resource.to_string() == id).unwrap();

        let after = step.after.as_ref().unwrap();
        assert_eq!([names(&after.required), names(&after.preferred)], [required, preferred], "{id}");
    }
}

#[test]
fn a_webhook_without_a_server_is_not_awaited_and_comes_last() {
    let plan = Clusters::new([webhook("failurePolicy: Ignore"), database()].concat()).run(Stage::Finish);

    assert!(plan.steps.iter().all(|step| step.action != Action::AwaitEndpoints));
    assert!(plan.steps.is_sorted_by_key(|step| step.resource.id.kind == "MutatingWebhookConfiguration"));
}
