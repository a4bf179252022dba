//! A `ring` crypto provider for `jsonwebtoken` that supports ES256 and JWKs. The library's own provider would add a
//! second crypto implementation, including RSA.

use jsonwebtoken::crypto::{CryptoProvider, JwtSigner, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{Error, ErrorKind};
use jsonwebtoken::jwk::{EllipticCurve, ThumbprintHash};
use jsonwebtoken::{Algorithm, DecodingKey, signature};
use ring::digest;
use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED, ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, KeyPair, UnparsedPublicKey,
};

/// Length of a P-256 coordinate in bytes.
const COORDINATE: usize = 32;

static RING: CryptoProvider = CryptoProvider {
    signer_factory: |algorithm, key| {
        expect_es256(*algorithm)?;
        Ok(Box::new(Es256Signer(key_pair(key.as_bytes())?)))
    },
    verifier_factory: |algorithm, key| {
        expect_es256(*algorithm)?;
        Ok(Box::new(Es256Verifier(key.clone())))
    },
    key_utils: KeyUtils {
        ec_pub_components_from_private_key: coordinates,
        compute_digest,
        // The rest is only for RSA and Ed25519 keys, which are not used.
        ..KeyUtils::new_unimplemented()
    },
};

/// Installs the provider. Call this before creating a key.
pub(super) fn install() {
    // Fails if a provider is already installed.
    let _ = RING.install_default();
}

struct Es256Signer(EcdsaKeyPair);

struct Es256Verifier(DecodingKey);

impl signature::Signer<Vec<u8>> for Es256Signer {
    fn try_sign(&self, message: &[u8]) -> Result<Vec<u8>, signature::Error> {
        let signed = self.0.sign(&SystemRandom::new(), message).map_err(|_| signature::Error::new())?;
        Ok(signed.as_ref().to_vec())
    }
}

impl JwtSigner for Es256Signer {
    fn algorithm(&self) -> Algorithm {
        Algorithm::ES256
    }
}

impl signature::Verifier<Vec<u8>> for Es256Verifier {
    fn verify(&self, message: &[u8], signature: &Vec<u8>) -> Result<(), signature::Error> {
        let key = self.0.try_get_as_bytes().map_err(signature::Error::from_source)?;
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_FIXED, key);
        key.verify(message, signature).map_err(|_| signature::Error::new())
    }
}

impl JwtVerifier for Es256Verifier {
    fn algorithm(&self) -> Algorithm {
        Algorithm::ES256
    }
}

fn expect_es256(algorithm: Algorithm) -> Result<(), Error> {
    if algorithm == Algorithm::ES256 { Ok(()) } else { Err(ErrorKind::UnsupportedAlgorithm.into()) }
}

fn key_pair(pkcs8: &[u8]) -> Result<EcdsaKeyPair, Error> {
    let pair = EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, pkcs8, &SystemRandom::new());
    pair.map_err(|_| ErrorKind::InvalidEcdsaKey.into())
}

fn coordinates(pkcs8: &[u8], algorithm: Algorithm) -> Result<(EllipticCurve, Vec<u8>, Vec<u8>), Error> {
    expect_es256(algorithm)?;
    let pair = key_pair(pkcs8)?;
    // An uncompressed point (SEC 1 §2.3.3): 4, x, y.
    let (x, y) = pair.public_key().as_ref()[1..].split_at(COORDINATE);
    Ok((EllipticCurve::P256, x.to_vec(), y.to_vec()))
}

fn compute_digest(data: &[u8], hash: ThumbprintHash) -> Result<Vec<u8>, Error> {
    match hash {
        ThumbprintHash::SHA256 => Ok(digest::digest(&digest::SHA256, data).as_ref().to_vec()),
        _ => Err(ErrorKind::UnsupportedAlgorithm.into()),
    }
}
