//! Records a signed client certificate as issued by its requester, who holds its key.

use api::kinds::certificate_signing_request::CERTIFICATE_SIGNING_REQUEST;
use api_views::CertificateSigningRequest;
use apiserver::credentials::issued::{self, Credential, Issuer};
use apiserver::object;
use auth::User;
use auth::certificate::Certificate;
use node_base::handles::Store;
use node_base::secrets::Secrets;
use pki::issuance;
use pki::rotation::unchanged_at;
use store::View;
use supervisor::Error;

/// Records the certificate, unless it identifies no user.
pub(super) async fn record(
    store: &Store,
    view: &View,
    secrets: &Secrets,
    csr: &CertificateSigningRequest,
    der: &[u8],
) -> Result<(), Error> {
    let Ok(certificate) = Certificate::read(der) else { return Ok(()) };

    // A retry replaces the record of the failed attempt, but never that of a published certificate.
    let id = csr.metadata().uid().to_owned();
    let unsigned = unchanged_at(view, &object::key(&CERTIFICATE_SIGNING_REQUEST, "", csr.metadata().name()));

    let credential = Credential { id, ..Credential::of_certificate(&certificate, issuer(csr)) };
    store.write(vec![unsigned], issuance::record(view, &secrets.authority_ids(), &credential)?).await
}

/// Returns whether the request was made with a recorded credential that is now revoked.
pub(super) fn is_revoked(view: &View, csr: &CertificateSigningRequest) -> bool {
    let presented = issuer(csr).hashes;
    let was_presented = |credential: &Credential| credential.hashes.iter().any(|hash| presented.contains(hash));
    issued::all(view).iter().any(|credential| was_presented(credential) && credential.is_revoked(view))
}

fn issuer(csr: &CertificateSigningRequest) -> Issuer {
    let extra = api_json::from_value(csr.as_value()["spec"]["extra"].clone()).unwrap_or_default();
    Issuer::of(&User { extra, ..User::new(csr.spec().username(), &[]) })
}
