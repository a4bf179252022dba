//! `mesh kubeconfig`.

use std::collections::BTreeSet;
use std::net::IpAddr;

use admin_protocol::Request;
use anyhow::{Result, ensure};
use clap::Args;
use http::Uri;

use crate::args::ClusterArgs;
use crate::target::Target;

/// The identity that a kubeconfig authenticates as.
#[derive(Debug, Args)]
pub struct IdentityArgs {
    /// User name. The user has only the permissions that RBAC grants [default: the cluster administrator]
    #[arg(long, value_name = "NAME")]
    pub user: Option<String>,
    /// Add the user to this group. Can be repeated
    #[arg(long = "group", value_name = "GROUP", num_args = 1.., requires = "user")]
    pub groups: Vec<String>,
    /// How long the certificate is valid, such as 30m, 24h or 7d. The maximum is 365d [default: 365d]
    #[arg(long, value_parser = cli_common::text::seconds)]
    pub ttl: Option<i64>,
}

/// Prints a kubeconfig.
pub(crate) async fn run(server: Option<String>, holder: IdentityArgs, client_args: &ClusterArgs) -> Result<()> {
    check_server(server.as_deref())?;
    let host = server.as_deref().and_then(host_of);
    let target = Target::select(&client_args.at).await?;

    let IdentityArgs { user, groups, ttl: ttl_seconds } = holder;
    let request = match (&user, ttl_seconds) {
        (None, None) => Request::Kubeconfig { server },
        _ => Request::KubeconfigFor { server, user, groups, ttl_seconds },
    };
    let text: String = target.call(&request).await?;

    if let Some(host) = host {
        warn_unless_certified(&target, &host).await;
    }
    client_args.output.print_kubeconfig(&text)
}

async fn warn_unless_certified(target: &Target, host: &str) {
    match target.call::<BTreeSet<String>>(&Request::CertificateNames).await {
        Ok(names) if names.contains(host) => {}
        Ok(_) => eprintln!(
            "warning: the API's certificate is not valid for {host}, so clients will reject it: add the name to \
             tlsSans in the ConfigMap kube-system/mesh-api, or start a node with --tls-san {host}"
        ),
        Err(_) => eprintln!("warning: the node did not report whether the API's certificate is valid for {host}"),
    }
}

/// Returns the host of an HTTPS URL, spelled as in the list of the certificate's names.
fn host_of(url: &str) -> Option<String> {
    let uri = url.parse::<Uri>().ok().filter(|uri| uri.scheme_str() == Some("https"))?;
    let host = uri.host()?.trim_matches(['[', ']']).trim_end_matches('.');

    match host.parse::<IpAddr>() {
        Ok(address) => Some(address.to_string()),
        Err(_) => (!host.is_empty()).then(|| host.to_ascii_lowercase()),
    }
}

/// Rejects a server URL that does not use HTTPS.
pub(super) fn check_server(server: Option<&str>) -> Result<()> {
    let is_valid = server.is_none_or(|server| host_of(server).is_some());
    ensure!(is_valid, "invalid --server {:?}: expected https://HOST:PORT", server.unwrap_or_default());
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_spelled_as_in_the_certificate() {
        for (url, expected) in [
            ("https://API.Example.test.:6443/prefix", Some("api.example.test")),
            ("https://192.0.2.1", Some("192.0.2.1")),
            ("https://[2001:DB8:0::1]:6443", Some("2001:db8::1")),
            ("https://:6443", None),
            ("https://a b", None),
            ("http://api.example.test", None),
        ] {
            assert_eq!(host_of(url).as_deref(), expected, "{url}");
        }
    }
}
