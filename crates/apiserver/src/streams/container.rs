//! Resolves the container and node that a stream request refers to.

use std::sync::Arc;

use api::kinds::read::text;
use api_json::Value;
use store::Freshness;

use crate::node_client::kubelet::{PodTarget, of_pod};
use crate::object;
use crate::request::route::Target;
use crate::state::ServerState;
use crate::status::ApiError;

/// The container lists in a pod's spec, each with its status list.
const LISTS: [(&str, &str); 3] = [
    ("/spec/containers", "/status/containerStatuses"),
    ("/spec/initContainers", "/status/initContainerStatuses"),
    ("/spec/ephemeralContainers", "/status/ephemeralContainerStatuses"),
];

/// Gets a pod with a linearizable read.
pub(super) async fn pod(shared: &Arc<ServerState>, target: &Target) -> Result<Value, ApiError> {
    let view = shared.storage.read(Freshness::Linearizable).await?;
    let record = view.get(&object::key(&target.kind, &target.namespace, &target.name));
    let record = record.ok_or_else(|| ApiError::not_found(&target.kind, &target.name))?;
    Ok(object::decode(record))
}

/// Resolves a container. `requested` may be `None` if the pod has only one.
pub(super) fn find(pod: &Value, requested: Option<&str>) -> Result<PodTarget, ApiError> {
    Ok(PodTarget { container: container(pod, requested)?, ..of_pod(pod) })
}

/// Returns the name of the requested container, or of the pod's only container if none is requested.
fn container(pod: &Value, requested: Option<&str>) -> Result<String, ApiError> {
    let name = text(pod, "/metadata/name");
    if let Some(requested) = requested {
        return match LISTS.iter().any(|(list, _)| names(pod, list).any(|known| known == requested)) {
            true => Ok(requested.to_owned()),
            false => Err(ApiError::bad_request(format!("container {requested} is not valid for pod {name}"))),
        };
    }

    let containers: Vec<&str> = names(pod, "/spec/containers").collect();
    if let [only] = containers[..] {
        return Ok(only.to_owned());
    }

    let mut message = format!("a container name must be specified for pod {name}");
    if !containers.is_empty() {
        message += &format!(", choose one of: [{}]", containers.join(" "));
        let init: Vec<&str> = names(pod, "/spec/initContainers").collect();
        if !init.is_empty() {
            message += &format!(" or one of the init containers: [{}]", init.join(" "));
        }
    }
    Err(ApiError::bad_request(message))
}

fn names<'a>(pod: &'a Value, list: &str) -> impl Iterator<Item = &'a str> {
    pod.pointer(list).and_then(Value::as_array).into_iter().flatten().map(|container| text(container, "/name"))
}

/// Returns a container's status.
pub(super) fn status<'a>(pod: &'a Value, container: &str) -> Option<&'a Value> {
    let lists = LISTS.iter().filter_map(|(_, list)| pod.pointer(list)?.as_array());
    lists.flatten().find(|status| text(status, "/name") == container)
}

#[cfg(test)]
mod tests {
    use api::kinds::pod::MIRROR;
    use api_json::json;

    use super::*;
    use crate::node_client::kubelet::of_pod;

    fn check(containers: &[&str], init: &[&str], requested: Option<&str>, expect: Result<&str, &str>) {
        let list = |names: &[&str]| names.iter().map(|name| json!({ "name": name })).collect::<Vec<_>>();
        let spec = json!({ "containers": list(containers), "initContainers": list(init), "nodeName": "n" });
        let pod = json!({ "metadata": { "name": "p" }, "spec": spec });
        let found = find(&pod, requested).map(|location| location.container).map_err(|error| error.to_string());
        assert_eq!(found, expect.map(str::to_owned).map_err(str::to_owned));
    }

    #[test]
    fn mirror_pod_resolves_to_static_pod_uid() {
        let mut pod = json!({ "metadata": { "name": "p", "uid": "u" }, "spec": { "nodeName": "n" } });
        assert_eq!(of_pod(&pod).uid, "u");
        pod["metadata"]["annotations"] = json!({ MIRROR: "hash" });
        assert_eq!(of_pod(&pod).uid, "hash");
    }

    #[test]
    fn resolves_named_or_only_container() {
        check(&["a"], &["i"], None, Ok("a"));
        check(&["a", "b"], &["i"], Some("b"), Ok("b"));
        check(&["a", "b"], &["i"], Some("i"), Ok("i"));
        check(&["a"], &[], Some("x"), Err("container x is not valid for pod p"));
        check(&["a", "b"], &[], None, Err("a container name must be specified for pod p, choose one of: [a b]"));
        let both =
            "a container name must be specified for pod p, choose one of: [a b] or one of the init containers: [i]";
        check(&["a", "b"], &["i"], None, Err(both));
    }
}
