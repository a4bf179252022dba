//! Decides whether the argument of `mesh logs` is a pod's name or a label selector.
//!
//! A single word can be either, because `app` selects the pods that have that label.

use anyhow::Result;
use go_compat::url::escape;
use http::StatusCode;
use kubeconfig_client::{Error, Server};

use super::{LogsArgs, lines};

/// The ways in which kubectl marks a name as a pod's.
const POD_PREFIXES: [&str; 3] = ["pod/", "pods/", "po/"];

/// A start time that includes all retained logs.
const BEGINNING: &str = "1970-01-01T00:00:00Z";

/// Rewrites an argument that names a pod as `--pod`.
pub(super) async fn resolve(server: &Server, args: &mut LogsArgs) -> Result<()> {
    let word = args.selector.clone().filter(|text| args.pod.is_none() && is_single_word(text));
    let Some(word) = word else { return Ok(()) };
    let namespace = args.searched_namespace(&server.namespace);

    // The label comes first, so that scripts keep their meaning.
    let can_be_label = match has_logs(server, namespace, "labelSelector", &word).await {
        Ok(true) => return Ok(()),
        Ok(false) => true,
        Err(error) if error.downcast_ref().and_then(Error::code) == Some(StatusCode::BAD_REQUEST) => false,
        Err(error) => return Err(error),
    };

    let name = POD_PREFIXES.iter().find_map(|prefix| word.strip_prefix(prefix)).unwrap_or(&word);
    if !has_logs(server, namespace, "pod", name).await? && !pod_exists(server, namespace, name).await {
        let place = namespace.map_or("any namespace".to_owned(), |namespace| format!("namespace {namespace}"));
        eprintln!(
            "warning: no pod in {place} has logged under the name or label {word:?}: pass a pod's full name, or a \
             selector such as app=web"
        );

        if can_be_label && name == word {
            return Ok(());
        }
    }

    args.selector = None;
    args.pod = Some(name.to_owned());

    // As with kubectl, a pod that has been quiet for hours still shows its log.
    args.since.get_or_insert_with(|| BEGINNING.to_owned());
    Ok(())
}

fn is_single_word(text: &str) -> bool {
    !text.is_empty() && text.chars().all(|character| character.is_ascii_alphanumeric() || "-_./".contains(character))
}

/// Returns whether any retained line matches a query parameter.
async fn has_logs(server: &Server, namespace: Option<&str>, parameter: &str, value: &str) -> Result<bool> {
    let namespace = escape(namespace.unwrap_or_default());
    let path = format!("/mesh/v1/logs?limit=1&namespace={namespace}&{parameter}={}", escape(value));

    // The response also has a warning for each unreachable node.
    let is_log_line =
        |line: &&[u8]| serde_json::from_slice::<api_json::Value>(line).is_ok_and(|entry| entry["warning"].is_null());

    let mut is_found = false;
    lines(server, &path, |batch| is_found |= batch.iter().any(is_log_line)).await?;
    Ok(is_found)
}

/// Finds a pod that has logged nothing yet. Returns false if the user may read only logs.
async fn pod_exists(server: &Server, namespace: Option<&str>, name: &str) -> bool {
    let namespace = namespace.unwrap_or(&server.namespace);
    server.get(&format!("/api/v1/namespaces/{}/pods/{}", escape(namespace), escape(name))).await.is_ok()
}
