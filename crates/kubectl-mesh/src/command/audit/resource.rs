//! Finds the plural by which audit events name a resource, from any spelling that kubectl accepts.

use anyhow::Result;
use api_json::Value;
use bytes::Bytes;
use http::{Request, header};
use kubeconfig_client::Server;

/// Requests aggregated discovery, which lists the resources of all groups in one response.
const DISCOVERY: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

/// Maximum size of such a response.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Returns the plural. An unknown name is used as it is, because its kind may have been deleted.
pub(super) async fn plural(server: &Server, written: &str) -> String {
    let name = written.split('.').next().unwrap_or_default().to_ascii_lowercase();

    match tokio::try_join!(discover(server, "/api"), discover(server, "/apis")) {
        Ok((core, others)) => find(&[core, others], &name).unwrap_or(name),
        Err(error) => {
            eprintln!("warning: cannot list the cluster's resources, so only a plural matches: {error:#}");
            name
        }
    }
}

async fn discover(server: &Server, path: &str) -> Result<Value> {
    let request = Request::get(path).header(header::ACCEPT, DISCOVERY).body(Bytes::new())?;
    let body = server.request(request).await?.into_body().read(RESPONSE_BYTES_MAX).await?;
    Ok(serde_json::from_slice(&body)?)
}

fn find(documents: &[Value], name: &str) -> Option<String> {
    let groups = documents.iter().flat_map(|document| items(&document["items"]));
    let versions = groups.flat_map(|group| items(&group["versions"]));
    let resources: Vec<&Value> = versions.flat_map(|version| items(&version["resources"])).collect();

    // A custom resource must not hide another resource by using its plural as a short name.
    if name.is_empty() || resources.iter().any(|resource| resource["resource"] == name) {
        return None;
    }

    let resource = resources.iter().find(|resource| {
        resource["singularResource"] == name || items(&resource["shortNames"]).any(|short| *short == name)
    })?;
    resource["resource"].as_str().map(str::to_owned)
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use api_json::json;

    use super::*;

    #[test]
    fn finds_the_plural_of_a_singular_or_a_short_name() {
        let resources = json!([
            { "resource": "widgets", "singularResource": "", "shortNames": ["ingresses"] },
            { "resource": "ingresses", "singularResource": "ingress", "shortNames": ["ing"] },
        ]);
        let documents = [json!({ "items": [{ "versions": [{ "resources": resources }] }] })];

        let cases = [("ingress", Some("ingresses")), ("ing", Some("ingresses")), ("ingresses", None), ("", None)];
        for (name, plural) in cases {
            assert_eq!(find(&documents, name).as_deref(), plural, "{name}");
        }
    }
}
