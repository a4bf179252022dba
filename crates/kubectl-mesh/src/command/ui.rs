//! `mesh ui`.

use admin_protocol::Request;
use anyhow::Result;
use api_json::json;
use cli_common::legacy_json::{self as fields, with_both_names};
use cli_common::text::age;

use super::kubeconfig::check_server;
use crate::args::ClusterArgs;
use crate::target::Target;

/// Prints only the URL to standard output. The explanation goes to standard error.
pub(crate) async fn run(server: Option<String>, ttl_seconds: i64, client_args: &ClusterArgs) -> Result<()> {
    check_server(server.as_deref())?;
    let target = Target::select(&client_args.at).await?;

    // The browser runs on this machine, where the kubeconfig's address is known to work.
    let server = match &target {
        Target::Remote(remote) => server.or_else(|| Some(remote.server.url())),
        Target::Local(_) => server,
    };

    let address: String = target.call(&Request::Ui { server, ttl_seconds }).await?;
    let json = json!({ "address": address, "ttlSeconds": ttl_seconds });
    client_args.output.print(&with_both_names(&json, fields::UI)?, &address)?;

    let access = match &target {
        Target::Remote(_) => "the permissions of your kubeconfig's user",
        Target::Local(_) => "full access",
    };
    eprintln!(
        "\nOpen this URL in a browser. It grants {access} for up to {}, so protect it like a password. \
         It ends earlier if your credential expires or `mesh revoke` revokes it.\n\
         The browser will warn about the certificate, because it does not trust the cluster's CA.",
        age(ttl_seconds)
    );
    Ok(())
}
