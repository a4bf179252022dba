//! Generates a pod's private key, and the empty PKCS #10 request (RFC 2986) that proves possession of it.

use api::kinds::pod_certificate_request::key::KeyType;
use api::pem;
use kubelet_core::volume::pod_certificate::RequestKey;
use p521::elliptic_curve::Generate;
use p521::pkcs8::EncodePrivateKey;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_ASN1_SIGNING, ECDSA_P384_SHA384_ASN1_SIGNING, EcdsaKeyPair};
use rustls::SignatureScheme;
use rustls::pki_types::{AlgorithmIdentifier, PrivateKeyDer, alg_id};
use yasna::{DERWriter, Tag};

/// A failure of a cryptographic library.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("no random numbers are available")]
    Random,
    #[error(transparent)]
    Encoding(#[from] p521::pkcs8::Error),
    #[error(transparent)]
    Rsa(#[from] rsa::Error),
    #[error(transparent)]
    Signing(#[from] rustls::Error),
    #[error("the key cannot sign with {0:?}")]
    Scheme(SignatureScheme),
}

/// Generates a key. For RSA, this takes seconds.
pub(super) fn generate(key_type: KeyType) -> Result<RequestKey, KeyError> {
    let pkcs8 = generate_pkcs8(key_type)?;
    Ok(RequestKey { pem: pem::encode("PRIVATE KEY", &pkcs8), stub_request: stub_request(key_type, pkcs8)? })
}

fn generate_pkcs8(key_type: KeyType) -> Result<Vec<u8>, KeyError> {
    let with_ring = |curve| match EcdsaKeyPair::generate_pkcs8(curve, &SystemRandom::new()) {
        Ok(document) => Ok(document.as_ref().to_vec()),
        Err(_) => Err(KeyError::Random),
    };

    match key_type {
        KeyType::Rsa3072 => generate_rsa(3072),
        KeyType::Rsa4096 => generate_rsa(4096),
        KeyType::EcdsaP256 => with_ring(&ECDSA_P256_SHA256_ASN1_SIGNING),
        KeyType::EcdsaP384 => with_ring(&ECDSA_P384_SHA384_ASN1_SIGNING),
        KeyType::EcdsaP521 => {
            Ok(p521::SecretKey::generate_from_rng(&mut rand::rng()).to_pkcs8_der()?.as_bytes().to_vec())
        }
        // `ring` would write version 2 of PKCS #8, which OpenSSL rejects.
        KeyType::Ed25519 => {
            let seed: [u8; 32] = rand::random();
            Ok(wrap_in_pkcs8(alg_id::ED25519, &yasna::construct_der(|writer| writer.write_bytes(&seed))))
        }
    }
}

fn generate_rsa(bits: usize) -> Result<Vec<u8>, KeyError> {
    Ok(rsa::PrivateKey::new(&mut rand::rng(), bits)?.to_pkcs8_der()?.as_bytes().to_vec())
}

/// Writes a `PrivateKeyInfo` (RFC 5208).
fn wrap_in_pkcs8(algorithm: AlgorithmIdentifier, key: &[u8]) -> Vec<u8> {
    yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(0);
            write_algorithm(fields.next(), algorithm);
            fields.next().write_bytes(key);
        });
    })
}

fn write_algorithm(writer: DERWriter<'_>, algorithm: AlgorithmIdentifier) {
    writer.write_sequence(|fields| fields.next().write_der(algorithm.as_ref()));
}

/// Returns a request without a subject or attributes, with the signature algorithm that Go chooses for the key.
fn stub_request(key_type: KeyType, pkcs8: Vec<u8>) -> Result<Vec<u8>, KeyError> {
    let (scheme, algorithm) = match key_type {
        KeyType::Rsa3072 | KeyType::Rsa4096 => (SignatureScheme::RSA_PKCS1_SHA256, alg_id::RSA_PKCS1_SHA256),
        KeyType::EcdsaP256 => (SignatureScheme::ECDSA_NISTP256_SHA256, alg_id::ECDSA_SHA256),
        KeyType::EcdsaP384 => (SignatureScheme::ECDSA_NISTP384_SHA384, alg_id::ECDSA_SHA384),
        KeyType::EcdsaP521 => (SignatureScheme::ECDSA_NISTP521_SHA512, alg_id::ECDSA_SHA512),
        KeyType::Ed25519 => (SignatureScheme::ED25519, alg_id::ED25519),
    };

    let key = tls_compat::provider().key_provider.load_private_key(PrivateKeyDer::Pkcs8(pkcs8.into()))?;
    let signer = key.choose_scheme(&[scheme]).ok_or(KeyError::Scheme(scheme))?;
    let public_key = key.public_key().ok_or(KeyError::Scheme(scheme))?;

    let request_info = yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_u8(0);
            fields.next().write_sequence(|_subject| {});
            fields.next().write_der(public_key.as_ref());
            fields.next().write_tagged_implicit(Tag::context(0), |attributes| attributes.write_set_of(|_| {}));
        });
    });
    let signature = signer.sign(&request_info)?;

    Ok(yasna::construct_der(|writer| {
        writer.write_sequence(|fields| {
            fields.next().write_der(&request_info);
            write_algorithm(fields.next(), algorithm);
            fields.next().write_bitvec_bytes(&signature, signature.len() * 8);
        });
    }))
}
