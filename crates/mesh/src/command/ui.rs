//! `mesh ui`.

use anyhow::Result;
use serde_json::json;

use super::kubeconfig::check_server;
use crate::admin::{Request, client};
use crate::cli::Ask;
use crate::legacy::json::{self as fields, with_both_names};
use crate::text::age;

/// Prints the address alone; what is to be known of it goes to standard error.
pub(crate) async fn run(server: Option<String>, ttl_seconds: i64, ask: &Ask) -> Result<()> {
    check_server(server.as_deref())?;
    let address: String = client::ask(&ask.at.data_dir, &Request::Ui { server, ttl_seconds }).await?;
    ask.output
        .tell(&with_both_names(&json!({ "address": address, "ttlSeconds": ttl_seconds }), fields::UI)?, &address)?;
    eprintln!(
        "\nOpen it in a browser. For {} it may do everything: keep it like a root password. To end it before, delete the \
         ServiceAccount kube-system/mesh-ui.\nThe browser does not know the cluster's authority and warns of its certificate.",
        age(ttl_seconds)
    );
    Ok(())
}
