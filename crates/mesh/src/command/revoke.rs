//! `mesh revoke`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::admin::Request;
use crate::admin::target::Target;
use crate::cli::ClusterArgs;

/// Maximum number of bytes read from the file. A kubeconfig has a few thousand per user.
const FILE_LIMIT: u64 = 1 << 20;

/// Revokes a user's certificates, or those in a file.
pub(crate) async fn run(user: Option<String>, file: Option<&Path>, client_args: &ClusterArgs) -> Result<()> {
    let target = Target::select(&client_args.at).await?;

    if let Some(user) = user {
        let () = target.call(&Request::RevokeUser { user: user.clone() }).await?;
        let message = format!("all certificates issued to {user} so far are revoked");
        return client_args.output.print(&json!({ "users": [user], "all": true }), message);
    }
    let Some(file) = file else { return Ok(()) };
    let mut users = Vec::new();
    for certificate in read(file).with_context(|| file.display().to_string())? {
        let user: String = target.call(&Request::RevokeCertificate { certificate }).await?;
        users.push(user);
    }
    let message: Vec<_> = users.iter().map(|user| format!("a certificate of {user} is revoked")).collect();
    client_args.output.print(&json!({ "users": users, "all": false }), message.join("\n"))
}

fn read(file: &Path) -> Result<Vec<Vec<u8>>> {
    use std::io::Read;
    let mut text = String::new();
    std::fs::File::open(file)?.take(FILE_LIMIT).read_to_string(&mut text)?;
    let found = certificates(&text);
    ensure!(!found.is_empty(), "no client certificate found; expected a kubeconfig or a PEM file");
    Ok(found)
}

/// Returns the DER-encoded client certificates in a kubeconfig or PEM file.
pub(crate) fn certificates(text: &str) -> Vec<Vec<u8>> {
    let config: Value = serde_saphyr::from_str(text).unwrap_or_default();
    let users = config["users"].as_array().into_iter().flatten();
    let data = users.filter_map(|user| user["user"]["client-certificate-data"].as_str());
    let mut pems: Vec<Vec<u8>> = data.filter_map(|data| STANDARD.decode(data).ok()).collect();
    if pems.is_empty() {
        pems.push(text.as_bytes().to_vec());
    }
    let found = pems.iter().filter_map(|pem| CertificateDer::from_pem_slice(pem).ok());
    found.map(|certificate| certificate.to_vec()).collect()
}
