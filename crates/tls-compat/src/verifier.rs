//! Verifies a server's certificate against a CA bundle, as Go does.

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::direct;

/// WebPKI path validation that also accepts a certificate that is in the bundle or is signed directly by a CA in it.
#[derive(Debug)]
pub struct BundleVerifier {
    bundle: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl BundleVerifier {
    /// Creates a verifier that trusts these certificates. Malformed ones are ignored.
    #[must_use]
    pub fn new(bundle: Vec<CertificateDer<'static>>) -> Self {
        Self { bundle, algorithms: crate::provider().signature_verification_algorithms }
    }

    /// Verifies everything about a server's certificate except its name.
    ///
    /// # Errors
    /// Fails if the certificate is invalid or not trusted.
    pub fn verify_chain(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(leaf)?;
        let seconds = now.as_secs().cast_signed();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(self.bundle.iter().filter(|root| direct::is_current(root, seconds)).cloned());

        if let Err(error) =
            verify_server_cert_signed_by_trust_anchor(&parsed, &roots, intermediates, now, self.algorithms.all)
        {
            // If the fallback does not apply to this certificate, WebPKI's error stands.
            direct::verify(leaf, &self.bundle, seconds).ok_or(error)??;
        }
        Ok(())
    }
}

impl ServerCertVerifier for BundleVerifier {
    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_chain(leaf, intermediates, now)?;
        verify_server_name(&ParsedCertificate::try_from(leaf)?, name)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, leaf, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        leaf: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, leaf, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair};
    use rustls::pki_types::pem::PemObject;

    use super::*;

    type Certificate = (CertificateDer<'static>, Issuer<'static, KeyPair>);

    /// A certificate for `own.default.svc` that is marked as a CA. Self-signed if there is no issuer.
    fn certificate(issuer: Option<&Certificate>, change: fn(&mut CertificateParams)) -> Certificate {
        let mut params = CertificateParams::new(["own.default.svc".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, if issuer.is_some() { "leaf" } else { "root" });
        change(&mut params);
        let key = KeyPair::generate().unwrap();
        let signed = issuer.map_or_else(|| params.self_signed(&key), |(_, issuer)| params.signed_by(&key, issuer));
        (signed.unwrap().der().clone(), Issuer::new(params, key))
    }

    fn accepts(leaf: &Certificate, trusted: &Certificate, name: &'static str) -> bool {
        accepts_der(&leaf.0, trusted.0.clone(), name)
    }

    fn accepts_der(leaf: &CertificateDer<'_>, trusted: CertificateDer<'static>, name: &'static str) -> bool {
        let now = UnixTime::since_unix_epoch(Duration::from_secs(1_800_000_000));
        BundleVerifier::new(vec![trusted]).verify_server_cert(leaf, &[], &name.try_into().unwrap(), &[], now).is_ok()
    }

    #[test]
    fn accepts_a_v1_root_but_not_sha1() {
        let read = |pem: &[u8]| CertificateDer::from_pem_slice(pem).unwrap();
        let root = read(include_bytes!("../testdata/v1-pkcs1.pem"));
        assert!(accepts_der(&read(include_bytes!("../testdata/leaf-sha256.pem")), root.clone(), "own.default.svc"));
        assert!(!accepts_der(&read(include_bytes!("../testdata/leaf-sha1.pem")), root, "own.default.svc"));
    }

    #[test]
    fn verifies_certificates_like_go() {
        const NAME: &str = "own.default.svc";
        let expire = |params: &mut CertificateParams| params.not_after = rcgen::date_time_ymd(2020, 1, 1);
        let plain = |params: &mut CertificateParams| params.is_ca = IsCa::NoCa;
        let root = certificate(None, |_| {});
        let impostor = certificate(None, |_| {});
        assert!(accepts(&root, &root, NAME));
        assert!(!accepts(&root, &root, "other.default.svc"));
        assert!(!accepts(&impostor, &root, NAME));
        let broken: [fn(&mut CertificateParams); 4] = [
            expire,
            |params| params.not_before = rcgen::date_time_ymd(2090, 1, 1),
            |params| params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth],
            |params| params.subject_alt_names.clear(),
        ];
        for change in broken {
            let own = certificate(None, change);
            assert!(!accepts(&own, &own, NAME) && !accepts(&certificate(Some(&root), change), &root, NAME));
        }
        let expired = certificate(None, expire);
        let any_usage = |params: &mut CertificateParams| {
            (params.is_ca, params.extended_key_usages) = (IsCa::NoCa, vec![ExtendedKeyUsagePurpose::Any]);
        };
        for change in [plain as fn(&mut CertificateParams), any_usage, |_| {}] {
            let leaf = certificate(Some(&root), change);
            assert!(accepts(&leaf, &root, NAME) && accepts(&leaf, &leaf, NAME));
            assert!(!accepts(&leaf, &impostor, NAME) && !accepts(&leaf, &root, "other.default.svc"));
            assert!(!accepts(&certificate(Some(&expired), change), &expired, NAME));
        }
    }
}
