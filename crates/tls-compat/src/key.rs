//! Pairs a certificate chain with its private key.

use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use rustls::{CertificateError, Error, InconsistentKeys};

use crate::direct::parse;

/// Like [`CertifiedKey::from_der`], but also accepts X.509 v1 certificates, which `openssl x509 -req` writes before
/// OpenSSL 3.2. The peer decides whether it trusts the certificate.
///
/// # Errors
/// Fails if the chain is empty or malformed, or if the key is unsupported or does not match the first certificate.
pub fn certified_key(chain: Vec<CertificateDer<'static>>, key: PrivateKeyDer<'_>) -> Result<CertifiedKey, Error> {
    let key = crate::provider().key_provider.load_private_key(key.clone_key())?;
    let leaf = parse(chain.first().ok_or(Error::NoCertificatesPresented)?).ok_or(CertificateError::BadEncoding)?;
    if key.public_key().is_none_or(|public| public.as_ref() != leaf.public_key().raw) {
        return Err(InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

/// Returns the end of the first certificate's validity, in Unix seconds.
#[must_use]
pub fn expiry(key: &CertifiedKey) -> Option<i64> {
    Some(parse(key.cert.first()?)?.validity().not_after.timestamp())
}

#[cfg(test)]
mod tests {
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn accepts_v1_certificates_only_with_their_own_key() {
        let files: [&[u8]; 2] = [include_bytes!("../testdata/v1-sec1.pem"), include_bytes!("../testdata/v1-pkcs1.pem")];
        let key = |file| PrivateKeyDer::from_pem_slice(file).unwrap();
        for certificate in files {
            for other in files {
                let error = certified_key(vec![CertificateDer::from_pem_slice(certificate).unwrap()], key(other)).err();
                assert_eq!(error, (certificate != other).then(|| InconsistentKeys::KeyMismatch.into()));
            }
        }
        assert!(certified_key(Vec::new(), key(files[0])).is_err());
        assert!(certified_key(vec![vec![0].into()], key(files[0])).is_err());
    }
}
