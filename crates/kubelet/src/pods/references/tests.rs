//! Tests of referenced objects while no voter is reachable, and of pull secrets.

use api_client_testing::{Cluster, FakeVoters};
use api_json::json;
use net_cluster::seal::SealKey;

use super::*;

/// Returns a pod with this UID that uses the claim `c` and the ConfigMap `m`.
fn pod(uid: &str) -> Value {
    let container = json!({ "name": "c", "image": "i", "envFrom": [{ "configMapRef": { "name": "m" } }] });
    let volume = json!({ "name": "v", "persistentVolumeClaim": { "claimName": "c" } });
    json!({
        "apiVersion": "v1", "kind": "Pod",
        "metadata": { "name": "p", "namespace": "n", "uid": uid, "resourceVersion": "7" },
        "spec": { "containers": [container], "volumes": [volume] },
    })
}

#[tokio::test]
async fn new_pod_waits_for_claims_and_old_pod_uses_checkpoint() {
    let dir = tempfile::tempdir().unwrap();
    let last_known = Arc::new(PodStore::open(dir.path(), SealKey::from_bytes([1; 32])));
    let object = |kind: &str, more: Value| {
        let mut object = json!({ "kind": kind, "metadata": { "name": "c", "namespace": "n" } });
        api::patch::merge(&mut object, more.to_string().as_bytes()).unwrap();
        Arc::new(object)
    };
    let known = vec![
        object("PersistentVolumeClaim", json!({ "spec": { "volumeName": "w" } })),
        object("PersistentVolume", json!({ "metadata": { "name": "w", "namespace": null } })),
        object("ConfigMap", json!({ "metadata": { "name": "m" } })),
    ];
    last_known.save(vec![Arc::new(pod("old"))], known).unwrap();
    let unreachable_api = FakeVoters::new(vec![None]).api();
    let services = Informer::start(unreachable_api.clone(), &api::kinds::service::SERVICE, "", &[]);
    let watched = ReferenceCache::new(unreachable_api, services, last_known, PodQueue::default());
    let lookup = |uid: &str| {
        let found = watched.of(&pod(uid).into());
        [found.config_maps.get("m"), found.claims.get("c"), found.volumes.get("w")]
            .map(|one| one.map(|one| matches!(one, Reference::Found(_))))
    };
    assert_eq!(lookup("old"), [Some(true), Some(true), Some(true)]);
    assert_eq!(
        lookup("new"),
        [Some(true), Some(false), None],
        "the checkpointed claim may be a different one with the same name"
    );
}

#[tokio::test]
async fn checkpoints_only_services_that_local_pods_need() {
    let cluster = Cluster::start().await;
    let dir = tempfile::tempdir().unwrap();
    let kind = &api::kinds::service::SERVICE;
    for name in ["n", "n2"] {
        let metadata = json!({ "name": name });
        let namespace = json!({ "apiVersion": "v1", "kind": "Namespace", "metadata": metadata });
        cluster.create(&api::kinds::namespace::NAMESPACE, "", &namespace).await;
        let spec = json!({ "ports": [{ "port": 80 }] });
        cluster
            .create(kind, name, &json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": spec }))
            .await;
    }
    let last_known = Arc::new(PodStore::open(dir.path(), SealKey::from_bytes([1; 32])));
    let watched = |api: Api| {
        ReferenceCache::new(api.clone(), Informer::start(api, kind, "", &[]), last_known.clone(), PodQueue::default())
    };
    let online = watched(cluster.local_api());
    let pods = vec![Arc::new(pod("old"))];
    online.services().wait_synced().await;
    last_known.save(pods.clone(), online.objects(&[Pod::from(pods[0].clone())])).unwrap();
    assert_eq!(["n", "n2"].map(|name| last_known.object("Service", name, name).is_some()), [true, false]);
    let offline = watched(FakeVoters::new(vec![None]).api());
    let knows = |uid| {
        let services = offline.of(&pod(uid).into()).services?;
        Some(services.iter().any(|service| meta::name(service) == "n"))
    };
    assert_eq!([knows("old"), knows("new")], [Some(true), None]);
}

#[tokio::test]
async fn a_watch_ends_with_its_last_pod() {
    let dir = tempfile::tempdir().unwrap();
    let last_known = Arc::new(PodStore::open(dir.path(), SealKey::from_bytes([1; 32])));
    let api = FakeVoters::new(vec![None]).api();
    let services = Informer::start(api.clone(), &api::kinds::service::SERVICE, "", &[]);
    let cache = ReferenceCache::new(api, services, last_known, PodQueue::default());
    for uid in ["a", "b", "a"] {
        cache.of(&pod(uid).into());
    }
    // The pods share the ConfigMap's watch, and each has one for the claim.
    for (released, watches) in [("unknown", 3), ("a", 2), ("b", 0)] {
        cache.release(released);
        assert_eq!(cache.followed.lock().len(), watches, "after {released}");
    }
    assert!(cache.used.lock().is_empty());
}

#[tokio::test]
async fn checkpoint_keeps_unfetched_objects_and_known_absences() {
    let mut object = pod("old");
    object["spec"]["runtimeClassName"] = json!("boxed");
    let view = Pod::from(object.clone());
    let saved = vec![
        Arc::new(json!({ "kind": "RuntimeClass", "metadata": { "name": "boxed" } })),
        Arc::new(json!({ "kind": "AbsentConfigMap", "metadata": { "namespace": "n", "name": "m" } })),
    ];

    let dir = tempfile::tempdir().unwrap();
    let last_known = Arc::new(PodStore::open(dir.path(), SealKey::from_bytes([1; 32])));
    last_known.save(vec![Arc::new(object)], saved.clone()).unwrap();

    let api = FakeVoters::new(vec![None]).api();
    let services = Informer::start(api.clone(), &api::kinds::service::SERVICE, "", &[]);
    let cache = ReferenceCache::new(api, services, last_known, PodQueue::default());

    assert!(matches!(cache.of(&view).config_maps["m"], Reference::Missing));
    assert!(cache.cached(&RUNTIME_CLASS, "", "boxed").is_some());
    assert_eq!(cache.objects(&[view]), saved);
}

#[tokio::test]
async fn checkpoint_has_only_the_trust_bundles_of_known_pods() {
    let pod = |uid: &str| {
        let source = json!({ "clusterTrustBundle": { "name": "used", "path": "ca" } });
        let volume = json!({ "name": "v", "projected": { "sources": [source] } });
        Pod::from(json!({ "metadata": { "uid": uid }, "spec": { "volumes": [volume] } }))
    };
    let object = |kind: &str, name: &str| Arc::new(json!({ "kind": kind, "metadata": { "name": name } }));
    let used = object("ClusterTrustBundle", "used");
    let listed = object("ListedClusterTrustBundles", "old");

    let dir = tempfile::tempdir().unwrap();
    let last_known = Arc::new(PodStore::open(dir.path(), SealKey::from_bytes([1; 32])));
    last_known.save(Vec::new(), vec![used.clone(), listed.clone(), object("ClusterTrustBundle", "unused")]).unwrap();

    let api = FakeVoters::new(vec![None]).api();
    let services = Informer::start(api.clone(), &api::kinds::service::SERVICE, "", &[]);
    let cache = ReferenceCache::new(api, services, last_known, PodQueue::default());

    assert_eq!(cache.of(&pod("old")).trust_bundles, Some(vec![used.clone()]));
    assert_eq!(cache.of(&pod("new")).trust_bundles, None);
    assert_eq!(cache.objects(&[pod("old"), pod("new")]), [used, listed]);
}
