//! Renews the administrator's certificate in root's kubeconfig, which the installer has written.
//!
//! Root can get a new kubeconfig from the node at any time, so this grants nothing. Only the certificates and the key
//! are replaced, in the text, so that other clusters, edits and comments stay.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use actors::Node;
use admin_protocol::Request;
use anyhow::{Context, Result, ensure};
use api_json::Value;
use auth::certificate::{Certificate, key_id};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use host_fs::atomic;
use nix::unistd::{Uid, User};
use node_base::handles::problems::Problem;
use node_base::secrets::{CERTIFICATE_VALIDITY, KubeconfigUser};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tracing::info;

const PERIOD: Duration = Duration::from_secs(3600);

/// The delay after a failure, such as when the node has just started and has no quorum yet.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// How long before its expiry the certificate is renewed, in seconds. That is long before kubectl starts to warn.
const RENEWAL_SECONDS: i64 = 120 * 86_400;

/// A larger file is not the installer's.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// The source under which a failure is kept as a problem.
const SOURCE: &str = "root kubeconfig";

/// The base64 fields of one user in a kubeconfig.
#[derive(Debug)]
struct Login {
    certificate: Certificate,
    certificate_data: String,
    key_data: String,
}

/// Runs until it is dropped.
pub(super) async fn keep_renewed(node: Arc<Node>) {
    // Not `$HOME`, which a service lacks.
    let Ok(Some(root)) = User::from_uid(Uid::from_raw(0)) else { return };
    let mut renewer = Renewer { path: root.dir.join(".kube/config"), foreign: BTreeSet::new() };
    let request = Request::Kubeconfig { server: None };

    let mut has_failed = false;
    loop {
        let failure = if clock::timeline().is_in_doubt() {
            None
        } else {
            renewer.renew(clock::unix_seconds(), admin_socket::call(&node.local.config.data_dir, &request)).await.err()
        };

        // The first attempt may precede the quorum.
        let problem = failure.as_ref().filter(|_| has_failed).map(|error| {
            let path = renewer.path.display();
            let fix = format!("fix that, or run `mesh kubeconfig > {path}` as root on {}", node.local.name);
            Problem::warn("certificates", format!("cannot renew the kubeconfig {path}: {error:#}"), fix)
        });
        node.problems.set(SOURCE, problem);

        let is_first_failure = failure.is_some() && !has_failed;
        has_failed = failure.is_some();

        let mut clock_steps = clock::steps();
        tokio::select! {
            () = tokio::time::sleep(if is_first_failure { RETRY_DELAY } else { PERIOD }) => {}
            _ = clock_steps.changed() => tokio::time::sleep(RETRY_DELAY).await,
        }
    }
}

struct Renewer {
    path: PathBuf,
    /// The certificates that have turned out to be from another cluster. Finding that out costs a new credential.
    foreign: BTreeSet<String>,
}

impl Renewer {
    /// Renews the file if it is due. Only then does it run `issue`, which yields a new kubeconfig for the administrator.
    async fn renew(&mut self, now: i64, issue: impl Future<Output = Result<String>>) -> Result<()> {
        let Some(text) = read_private(&self.path) else { return Ok(()) };
        let Ok(config) = kubeconfig_client::parse(&text) else { return Ok(()) };

        let mut due = logins(&config);
        due.retain(|login| is_due(&login.certificate, now) && !self.foreign.contains(&login.certificate.id));
        if due.is_empty() {
            return Ok(());
        }

        let issued = kubeconfig_client::parse(&issue.await?)?;
        let new = logins(&issued).pop().context("the new kubeconfig has no certificate")?;
        let new_bundle = bundles(&issued).next().context("the new kubeconfig has no CA")?;
        let trusted = authority_ids(new_bundle);

        // After a long downtime the CA is due too, and the leader may renew it a moment later.
        ensure!(outlasts(new_bundle, &new.certificate), "the cluster's CA has not been renewed yet");

        let mut renewed = text.clone();
        for old in due {
            if !trusted.contains(&old.certificate.authority_key_id) {
                self.foreign.insert(old.certificate.id);
                continue;
            }

            renewed =
                renewed.replace(&old.certificate_data, &new.certificate_data).replace(&old.key_data, &new.key_data);
            for bundle in bundles(&config) {
                // A bundle with other CAs, such as that of a proxy, is the user's own.
                let ids = authority_ids(bundle);
                if ids.contains(&old.certificate.authority_key_id) && ids.is_subset(&trusted) {
                    renewed = renewed.replace(bundle, new_bundle);
                }
            }
        }
        if renewed == text {
            return Ok(());
        }

        ensure!(read_private(&self.path) == Some(text), "it was changed meanwhile");
        atomic::write(&self.path, renewed.as_bytes(), 0o600)?;
        info!(path = %self.path.display(), "renewed the administrator's kubeconfig");
        Ok(())
    }
}

/// Returns a file that only this user can read. Anyone else who can read it may have been revoked since.
fn read_private(path: &Path) -> Option<String> {
    let file =
        File::options().read(true).custom_flags(nix::libc::O_NOFOLLOW | nix::libc::O_NONBLOCK).open(path).ok()?;
    let metadata = file.metadata().ok()?;
    let is_private = metadata.uid() == Uid::effective().as_raw() && metadata.mode() & 0o077 == 0;
    if !metadata.is_file() || !is_private || metadata.len() > FILE_BYTES_MAX {
        return None;
    }

    let mut text = String::new();
    (&file).read_to_string(&mut text).ok()?;
    Some(text)
}

/// Returns whether this is the administrator's certificate with the default lifetime, and near its end. A shorter
/// lifetime was chosen on purpose.
fn is_due(certificate: &Certificate, now: i64) -> bool {
    let lifetime = certificate.not_after - certificate.not_before;
    certificate.user.name == KubeconfigUser::administrator().user
        && lifetime >= CERTIFICATE_VALIDITY.as_secs().cast_signed()
        && certificate.not_after - now < RENEWAL_SECONDS
}

fn logins(config: &Value) -> Vec<Login> {
    let login = |user: &Value| {
        let certificate_data = user["client-certificate-data"].as_str()?.to_owned();
        let key_data = user["client-key-data"].as_str().filter(|data| !data.is_empty())?.to_owned();
        let certificate = Certificate::read(certificates(&certificate_data).first()?).ok()?;
        Some(Login { certificate, certificate_data, key_data })
    };
    config["users"].as_array().into_iter().flatten().filter_map(|entry| login(&entry["user"])).collect()
}

/// Returns the CA bundle of each cluster, in base64.
fn bundles(config: &Value) -> impl Iterator<Item = &str> {
    let clusters = config["clusters"].as_array().into_iter().flatten();
    clusters.filter_map(|entry| entry["cluster"]["certificate-authority-data"].as_str())
}

/// Returns whether the bundle has a CA for the certificate that is valid for at least as long.
fn outlasts(bundle: &str, certificate: &Certificate) -> bool {
    certificates(bundle).iter().filter(|authority| key_id(authority) == certificate.authority_key_id).any(|authority| {
        Certificate::read(authority).is_ok_and(|authority| authority.not_after >= certificate.not_after)
    })
}

fn authority_ids(bundle: &str) -> BTreeSet<Vec<u8>> {
    certificates(bundle).iter().map(|authority| key_id(authority)).collect()
}

fn certificates(data: &str) -> Vec<CertificateDer<'static>> {
    let pem = STANDARD.decode(data).unwrap_or_default();
    CertificateDer::pem_slice_iter(&pem).flatten().collect()
}

#[cfg(test)]
mod tests;
