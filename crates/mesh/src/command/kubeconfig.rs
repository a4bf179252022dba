//! `mesh kubeconfig`.

use anyhow::{Result, ensure};

use crate::admin::{Request, client};
use crate::cli::{ClientArgs, IdentityArgs};
use crate::kubeconfig::parse;
use crate::text::Output;

/// Prints a kubeconfig.
pub(crate) async fn run(server: Option<String>, holder: IdentityArgs, client_args: &ClientArgs) -> Result<()> {
    check_server(server.as_deref())?;
    let IdentityArgs { user, groups, ttl: ttl_seconds } = holder;
    let request = match (&user, ttl_seconds) {
        (None, None) => Request::Kubeconfig { server },
        _ => Request::KubeconfigFor { server, user, groups, ttl_seconds },
    };
    let text: String = client::call(&client_args.at.data_dir, &request).await?;
    print(&text, client_args.output)
}

/// Prints a kubeconfig as YAML or as JSON. kubectl reads both.
pub(super) fn print(text: &str, output: Output) -> Result<()> {
    output.print(&parse(text)?, text.trim_end())
}

/// Rejects a server URL that does not use HTTPS.
pub(super) fn check_server(server: Option<&str>) -> Result<()> {
    let is_valid = server.is_none_or(|server| server.starts_with("https://"));
    ensure!(is_valid, "invalid --server {:?}: expected https://HOST:PORT", server.unwrap_or_default());
    Ok(())
}
