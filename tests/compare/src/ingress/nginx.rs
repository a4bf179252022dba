//! Runs nginx with the behaviour that ingress-nginx 1.15 would configure for a list of Ingresses.

mod render;
mod servers;

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use self::render::{Config, ESCAPE_MARK};
use crate::ingress::case::Ingress;
use crate::ingress::certificates::Certificates;
use crate::ingress::client::Ports;
use crate::ingress::fixtures::PASSWORD_FILE;
use crate::ingress::uri;
use crate::process::Process;

pub(crate) const PORTS: Ports = Ports { http: 8080, https: 8444 };

/// Private to the node's mount namespace.
const DIR: &str = "/run/nginx";

/// Writes the files that do not depend on the Ingresses.
pub(crate) fn prepare(data: &Path, certificates: &Certificates) -> Result<()> {
    let dir = Path::new(DIR);
    fs::create_dir(dir)?;

    fs::copy(data.join("nginx.conf"), dir.join("nginx.conf"))?;
    fs::write(dir.join("users"), PASSWORD_FILE)?;
    fs::write(dir.join("ca.pem"), &certificates.client_ca)?;

    let hosts = &certificates.hosts;
    Ok(fs::write(dir.join("tls.pem"), hosts.cert.pem() + &hosts.signing_key.serialize_pem())?)
}

pub(crate) fn start(ingresses: &[Ingress], logs: &Path) -> Result<Process> {
    let config = Config(&servers::build(ingresses)).to_string();
    fs::write(Path::new(DIR).join("servers.conf"), &config)?;
    fs::write(logs.join("servers.conf"), &config)?;

    Process::start(Command::new("nginx").args(["-p", DIR, "-c", "nginx.conf"]), &logs.join("nginx.log"))
}

/// Whether nginx would load the configuration, and each set would affect only its own hosts.
pub(crate) fn accepts(ingresses: &[Ingress]) -> bool {
    // The CA of a canary for an unknown host would apply to all other hosts, and so to other sets.
    if ingresses.iter().any(|ingress| ingress.is_enabled("canary") && ingress.annotation("auth-tls-secret").is_some()) {
        return false;
    }

    servers::build(ingresses).iter().all(servers::Server::is_valid)
}

/// Escapes the return address of a sign-in redirect. ingress-nginx does that with a module that nginx lacks.
pub(crate) fn finish_location(location: String) -> String {
    match location.split_once(ESCAPE_MARK) {
        Some((page, target)) => format!("{page}{}", uri::escape(target)),
        None => location,
    }
}
