//! `mesh revoke`.

use std::path::Path;

use admin_protocol::{IssuedAction, Request};
use anyhow::{Context, Result, ensure};
use api_json::{Value, json};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use cli_common::text::{age, printable, table};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::args::ClusterArgs;
use crate::target::Target;
use admin_protocol::responses::{IssuedCredential, RevocationReport};

/// Maximum number of bytes read from the file. A kubeconfig has a few thousand per user.
const FILE_LIMIT: u64 = 1 << 20;

/// How many characters of an ID the table shows. A join token's ID is never longer.
const ID_WIDTH: usize = 16;

/// Revokes a user's certificates, or those in a file. With `revokes_issued`, also revokes what they have issued.
pub(crate) async fn run(
    user: Option<String>,
    file: Option<&Path>,
    revokes_issued: bool,
    client_args: &ClusterArgs,
) -> Result<()> {
    let target = Target::select(&client_args.at).await?;
    let action = if revokes_issued { IssuedAction::Revoke } else { IssuedAction::List };

    let mut reports = Vec::new();
    let mut lines = Vec::new();
    if let Some(user) = &user {
        let report: RevocationReport =
            target.call(&Request::RevokeUser { user: user.clone(), issued: Some(action) }).await?;
        lines.push(user_outcome(&report));
        reports.push(report);
    }
    if let Some(file) = file {
        for certificate in read(file).with_context(|| file.display().to_string())? {
            let report: RevocationReport =
                target.call(&Request::RevokeCertificate { certificate, issued: Some(action) }).await?;
            lines.push(certificate_outcome(&report));
            reports.push(report);
        }
    }

    let users: Vec<_> = reports.iter().map(|report| &report.user).collect();
    let issued: Vec<_> = reports.iter().flat_map(|report| &report.issued).collect();
    let warnings: Vec<_> = reports.iter().flat_map(|report| &report.warnings).collect();
    if !issued.is_empty() {
        lines.push(render(&issued, action));
    }

    let json = json!({
        "users": users,
        "all": user.is_some(),
        "issued": issued,
        "issuedRevoked": revokes_issued,
        "warnings": warnings,
    });

    // The warnings come first, because they qualify the result.
    for warning in warnings {
        eprintln!("warning: {}", printable(warning));
    }
    client_args.output.print(&json, printable(&lines.join("\n")))?;

    // A kubeconfig may also hold the certificates of other clusters.
    ensure!(reports.iter().any(|report| !report.is_unknown), "no known credential was revoked");
    Ok(())
}

/// Describes the revocation of a user. It goes by date, so it also covers certificates that are not on record.
fn user_outcome(report: &RevocationReport) -> String {
    let user = &report.user;
    if report.is_unknown {
        format!("no known certificate was revoked; if {user} has unrecorded ones, they are now rejected")
    } else {
        format!("all certificates issued to {user} so far are revoked")
    }
}

fn certificate_outcome(report: &RevocationReport) -> String {
    let outcome = if report.is_unknown { "does not give access to this cluster" } else { "is revoked" };
    format!("a certificate of {} {outcome}", report.user)
}

fn render(issued: &[&IssuedCredential], action: IssuedAction) -> String {
    let now = clock::unix_seconds();
    let rows = issued.iter().map(|credential| {
        vec![
            credential.kind.clone(),
            credential.id.chars().take(ID_WIDTH).collect(),
            credential.user.clone(),
            credential.issued_by.clone(),
            age(credential.expires - now),
        ]
    });
    let table = table(&["KIND", "ID", "USER", "ISSUED BY", "EXPIRES IN"], rows);

    let outcome = match action {
        IssuedAction::List => "are still valid (repeat with --issued to revoke them)",
        IssuedAction::Revoke => "are revoked too",
    };
    format!(
        "the credentials that the user issued, directly or indirectly, {outcome}:\n{}\nServiceAccount tokens and \
         nodes that have already joined are not listed: see docs/security/users.md",
        table.trim_end()
    )
}

fn read(file: &Path) -> Result<Vec<Vec<u8>>> {
    use std::io::Read;
    let mut text = String::new();
    std::fs::File::open(file)?.take(FILE_LIMIT + 1).read_to_string(&mut text)?;
    ensure!(text.len() as u64 <= FILE_LIMIT, "the file is larger than {FILE_LIMIT} bytes");

    let found = certificates(&text);
    ensure!(!found.is_empty(), "no client certificate found; expected a kubeconfig or a PEM file");
    Ok(found)
}

/// Returns the DER-encoded client certificates in a kubeconfig or PEM file.
pub fn certificates(text: &str) -> Vec<Vec<u8>> {
    let config: Value = kubeconfig_client::parse(text).unwrap_or_default();
    let users = config["users"].as_array().into_iter().flatten();
    let data = users.filter_map(|user| user["user"]["client-certificate-data"].as_str());
    let mut pems: Vec<Vec<u8>> = data.filter_map(|data| STANDARD.decode(data).ok()).collect();
    if pems.is_empty() {
        pems.push(text.as_bytes().to_vec());
    }
    let found = pems.iter().filter_map(|pem| CertificateDer::from_pem_slice(pem).ok());
    found.map(|certificate| certificate.to_vec()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mistyped_name_is_not_reported_as_revoked() {
        let outcome = |response| user_outcome(&api_json::from_value(response).unwrap());

        let mut response = json!({ "user": "anne", "issued": [], "warnings": [] });
        assert_eq!(outcome(response.clone()), "all certificates issued to anne so far are revoked");

        response["isUnknownUser"] = true.into();
        assert!(outcome(response).starts_with("no known certificate was revoked"));
    }
}
