//! Observes what a pod sees of its network, and whether the changes that VPN clients make to it work.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};

use super::lab::Client;
use super::{Observations, Subject};

/// Runs `routes.sh`, which prints `NAME: VALUE` lines, in the client's network namespace.
pub(super) fn observe(data: &Path, client: &Client) -> Result<Observations> {
    let mut command = Command::new("bash");
    command.arg(data.join("routes.sh")).arg(Client::pod("backend-1")?.address).arg(Client::pod("backend-2")?.address);

    let output = client.run(|| Ok(command.output()?))?;
    ensure!(output.status.success(), "routes.sh failed: {}", String::from_utf8_lossy(&output.stderr));

    let printed = String::from_utf8(output.stdout)?;
    let subject = |name: &str| Subject { case: name.into(), client: client.name.into(), ..Subject::default() };
    let lines = printed.lines().filter_map(|line| line.split_once(": "));
    Ok(lines.map(|(name, value)| (subject(name), value.trim().to_owned())).collect())
}
