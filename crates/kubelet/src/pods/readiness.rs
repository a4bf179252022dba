//! Publishes the readiness of this node's pods to its data plane, without the API.

use std::collections::BTreeMap;

use api::meta;
use api_views::{Pod, PodStatus};
use net_pod::dataplane::wire::LocalPod;
use tokio::sync::watch;

use crate::Uid;

/// The pods that the kubelet has computed a status for, and that EndpointSlices can list.
#[derive(Clone, Debug, Default)]
pub struct Readiness(watch::Sender<BTreeMap<Uid, LocalPod>>);

impl Readiness {
    /// Subscribes to the pods.
    pub fn subscribe(&self) -> watch::Receiver<BTreeMap<Uid, LocalPod>> {
        self.0.subscribe()
    }

    /// Records a pod's computed status. `object` is `None` if the pod was deleted.
    pub(crate) fn update(&self, uid: &str, object: Option<&Pod>, status: Option<&PodStatus>) {
        let listed = object.filter(|object| !api::kinds::pod::is_terminal(object.as_value()));
        let pod = listed.zip(status).map(|(object, status)| describe(object, status));

        self.0.send_if_modified(|pods| match pod {
            Some(pod) => pods.insert(uid.to_owned(), pod.clone()) != Some(pod),
            None => pods.remove(uid).is_some(),
        });
    }
}

fn describe(object: &Pod, status: &PodStatus) -> LocalPod {
    let ready = status.conditions().iter().find(|condition| condition.type_() == "Ready");

    LocalPod {
        namespace: object.metadata().namespace().to_owned(),
        labels: meta::labels(object.as_value()).map(|(key, value)| (key.to_owned(), value.to_owned())).collect(),
        addresses: status.pod_ips().iter().map(|address| address.ip().to_owned()).collect(),
        is_ready: ready.is_some_and(|condition| condition.status() == "True"),
    }
}
