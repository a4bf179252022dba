//! `pods/binding` and the legacy `bindings` resource, which assign a pod to a node. A binding does not record field
//! ownership.
//!
//! See <https://kubernetes.io/docs/reference/kubernetes-api/workload-resources/binding-v1/>.

use std::sync::Arc;

use api::field::Errors;
use api::kinds::node::NODE;
use api::kinds::pod::POD;
use api::kinds::pod::binding::{bind, validate};
use api::kinds::writable;
use api::meta;
use api::status::{GroupResource, Status};
use api_json::{Value, json};
use jiff::Timestamp;
use store::{Guard, View};

use super::commit::{self, Step, Write};
use crate::admission::plugins::backup_hooks::HookChange;
use crate::admission::plugins::node_restriction;
use crate::admission::plugins::pod_topology_labels::inherit_topology;
use crate::admission::webhooks;
use crate::object;
use crate::request::options::WriteOptions;
use crate::request::{Object, Reply, Request, decode};
use crate::state::ServerState;
use crate::status::ApiError;

/// Binds a pod to a node.
pub(super) async fn handle(shared: &Arc<ServerState>, request: Request) -> Result<Reply, ApiError> {
    let options = WriteOptions::of(&request, "CreateOptions")?;
    let mut binding = decode::object(&request, options.validation)?;
    decode::check_name_and_namespace(&request.target, &mut binding)?;
    node_restriction::check_submitted(&request, Some(&binding), None)?;

    let unstored = webhooks::Unstored { connects: false, dry_run: options.dry_run };
    let binding = webhooks::admit_unstored(shared, &request, unstored, binding).await?;

    let name = meta::name(&binding).to_owned();
    let mut errors = Errors::new();
    validate(&binding, &mut errors);
    if !errors.is_empty() {
        return Err(ApiError::invalid("", "Binding", &name, &errors));
    }

    let key = object::key(&POD, &request.target.namespace, &name);
    let contended = || ApiError::contended(&POD, &name);
    let decide = |view: &View| {
        let record = view.get(&key).ok_or_else(|| ApiError::not_found(&POD, &name))?;
        let unbound = object::decode(record);
        check_version(&binding, &unbound)?;

        // The pod receives the binding's annotations.
        let mut pod = unbound.clone();
        bind_to_node(view, &mut pod, binding.clone(), request.now)?;
        writable::POD_BINDING.restrict(&mut pod, &unbound);
        let hooks = HookChange::between(&request, &unbound, &pod);

        let guards = vec![Guard::Unchanged(Arc::clone(&key), record.modified)];
        let ops = vec![object::put(&POD, Arc::clone(&key), &pod)];
        Ok(Step::for_write(Write { guards, ops, reply: Box::new(|_, _| success()) }, hooks))
    };

    commit::run(shared, options.commit_options(), contended, None, decide).await
}

/// Returns a 201 with a plain success Status.
pub(super) fn success() -> Reply {
    let status = json!({ "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Success", "code": 201 });
    Reply::created(Object::Served(status))
}

/// Checks the binding's optional UID and resource version against the pod.
fn check_version(binding: &Value, pod: &Value) -> Result<(), ApiError> {
    let named = [
        ("UID", meta::uid(binding), meta::uid(pod)),
        ("ResourceVersion", meta::resource_version(binding), meta::resource_version(pod)),
    ];
    match named.into_iter().find(|(_, expected, actual)| !expected.is_empty() && expected != actual) {
        Some((what, expected, actual)) => {
            let why =
                format!("Precondition failed: {what} in precondition: {expected}, {what} in object meta: {actual}");
            Err(conflict(meta::name(pod), &why))
        }
        None => Ok(()),
    }
}

fn bind_to_node(view: &View, pod: &mut Value, mut binding: Value, now: Timestamp) -> Result<(), ApiError> {
    let node = binding.pointer("/target/name").and_then(Value::as_str).unwrap_or_default().to_owned();
    if let Some(record) = view.get(&object::key(&NODE, "", &node)) {
        inherit_topology(&mut binding, &object::decode(record));
    }
    bind(pod, &binding, now).map_err(|error| conflict(meta::name(pod), &error.to_string()))
}

fn conflict(name: &str, why: &str) -> ApiError {
    Status::conflict(GroupResource::new("", "pods/binding"), name, why).into()
}
