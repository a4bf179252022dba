//! The kinds and fields that the previous release lacks, in a cluster that still has a member of that release.

use api::kinds::device_taint_rule::DEVICE_TAINT_RULE;
use api::kinds::pod_template::POD_TEMPLATE;
use api_json::{Value, json};
use apiserver::Config;
use membership_core::features::{self, API_ADDITIONS, AUTOMATIC};
use membership_core::{KeyFingerprint, Member, NodeId, Role, VoterPreference, keys, member};
use store::{Command, Freshness, MemoryStorage, Op, RequestId, State, Storage};

use crate::cluster::cluster_on;

const BETA: NodeId = NodeId(2);

async fn apply(storage: &MemoryStorage, ops: Vec<Op>) {
    storage.propose(Command { request: RequestId(rand::random()), guards: Vec::new(), ops }).await.unwrap();
}

/// Returns the store of a cluster whose member `beta` runs the previous release.
async fn mixed_cluster() -> MemoryStorage {
    let beta = Member {
        id: BETA,
        name: "beta".to_owned(),
        key: KeyFingerprint([2; 32]),
        addresses: Vec::new(),
        api_addresses: Vec::new(),
        pod_addresses: Vec::new(),
        role: Role::Worker,
        voter: VoterPreference::Auto,
        zone: String::new(),
        pod_ranges: Vec::new(),
        leaving: false,
        reachability: Default::default(),
        labels: Default::default(),
    };

    let storage = MemoryStorage::new(State::default());
    let ops = vec![
        features::set_level(AUTOMATIC),
        member::put(keys::member(BETA), &beta),
        features::report(BETA, API_ADDITIONS - 1),
    ];
    apply(&storage, ops).await;
    storage
}

async fn level(storage: &MemoryStorage) -> u32 {
    features::level(&storage.read(Freshness::Linearizable).await.unwrap())
}

fn template(name: &str, source: &Value) -> Value {
    let spec = json!({
        "containers": [{ "name": "app", "image": "busybox:1" }],
        "volumes": [{ "name": "credentials", "projected": { "sources": [source] } }],
    });
    json!({ "metadata": { "name": name }, "template": { "spec": spec } })
}

#[tokio::test]
async fn addition_waits_for_the_last_member_and_then_prevents_a_rollback() {
    let storage = mixed_cluster().await;
    let (_server, admin) = cluster_on(&storage, Config::default()).await;

    let secret = json!({ "secret": { "name": "tls" } });
    let bundle = json!({ "clusterTrustBundle": { "name": "ca", "path": "ca.pem" } });
    let rule = json!({ "metadata": { "name": "rule" }, "spec": { "taint": { "key": "broken", "effect": "None" } } });
    admin.create(&POD_TEMPLATE, "default", &template("old", &secret)).await.unwrap();

    let mut changed = template("old", &bundle);
    changed["metadata"]["namespace"] = "default".into();
    let rejected = [
        admin.create(&POD_TEMPLATE, "default", &template("new", &bundle)).await,
        admin.update(&POD_TEMPLATE, "", &changed).await,
        admin.create(&DEVICE_TAINT_RULE, "", &rule).await,
    ];
    for result in rejected {
        let error = result.unwrap_err();
        assert_eq!(error.code(), 403);
        assert!(error.status.message.ends_with("upgrade or remove beta"), "{error}");
    }

    apply(&storage, vec![features::report(BETA, API_ADDITIONS)]).await;
    admin.create(&POD_TEMPLATE, "default", &template("unrelated", &secret)).await.unwrap();
    assert_eq!(level(&storage).await, AUTOMATIC);

    admin.update(&POD_TEMPLATE, "", &changed).await.unwrap();
    assert_eq!(level(&storage).await, API_ADDITIONS);
}

#[tokio::test]
async fn new_kinds_are_served_while_every_member_has_them() {
    let storage = mixed_cluster().await;
    let (server, _admin) = cluster_on(&storage, Config::default()).await;
    let mut catalog = server.catalog();

    let upgrade_and_roll_back = async {
        for (reported, is_served) in [(API_ADDITIONS, true), (API_ADDITIONS - 1, false)] {
            apply(&storage, vec![features::report(BETA, reported)]).await;
            catalog.changed().await.unwrap();

            let catalog = catalog.borrow_and_update();
            assert_eq!(catalog.by_resource("resource.k8s.io", "v1", "devicetaintrules").is_some(), is_served);
            assert_eq!(catalog.group("storagemigration.k8s.io").is_some(), is_served);
        }
    };

    tokio::select! {
        () = server.run_sync() => panic!("the server stopped"),
        () = upgrade_and_roll_back => {}
    }
}
