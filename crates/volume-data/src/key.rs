//! The recovery key, and the key of each repository. **Stable format.**
//!
//! A repository's restic master key is derived from the recovery key and the repository's name. A node gets only the
//! keys of its own volumes. Each repository also has a restic key file whose password is the recovery key.

use std::io;
use std::str::FromStr;

use aes256ctr_poly1305aes::Aes256CtrPoly1305Aes;
use aes256ctr_poly1305aes::aead::Aead;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ring::hmac;
use serde::{Deserialize, Serialize};
use serde_json::json;
use volume_types::key_text::KeyText;
pub use volume_types::key_text::ParseKeyError;

/// The scrypt parameters of a key file. They are low, because a random 256-bit password cannot be guessed anyway.
const SCRYPT_LOG_N: u8 = 10;
const SCRYPT_R: u32 = 8;
const SCRYPT_P: u32 = 1;

/// The length of an AES-256 key.
const AES_KEY_BYTES: usize = 32;

/// The secret that decrypts the backups of one cluster. Its text form is `mesh-recovery-<cluster ID>-<64 hex digits>`.
#[derive(Clone, PartialEq, Eq)]
pub struct RecoveryKey {
    cluster: String,
    secret: [u8; 32],
}

impl std::fmt::Debug for RecoveryKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveryKey").field("cluster", &self.cluster).finish_non_exhaustive()
    }
}

impl FromStr for RecoveryKey {
    type Err = ParseKeyError;

    fn from_str(text: &str) -> Result<Self, ParseKeyError> {
        match Self::find_all(text.as_bytes()).as_slice() {
            [] => Err(ParseKeyError::NoKey),
            [key] => Ok(key.clone()),
            keys => Err(ParseKeyError::Several(keys.len())),
        }
    }
}

impl RecoveryKey {
    /// Returns the different keys in a file. Notes, quotes and the file's encoding are ignored.
    #[must_use]
    pub fn find_all(content: &[u8]) -> Vec<Self> {
        KeyText::find_all(content).into_iter().map(|KeyText { cluster, secret }| Self { cluster, secret }).collect()
    }

    /// Returns the secret text, which is also the password for restic.
    #[must_use]
    pub fn expose(&self) -> String {
        KeyText { cluster: self.cluster.clone(), secret: self.secret }.expose()
    }

    /// Generates a key.
    #[must_use]
    pub fn random(cluster: &str) -> Self {
        Self { cluster: cluster.to_owned(), secret: rand::random() }
    }

    /// Returns the cluster's ID, which is also the directory of its backups.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Returns a public value that identifies the key.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        STANDARD.encode(&self.derive("fingerprint")[..12])
    }

    /// Returns the key that encrypts the recovery keys of earlier generations.
    #[must_use]
    pub fn for_earlier_keys(&self) -> [u8; 32] {
        let bytes = self.derive("earlier-keys");
        std::array::from_fn(|index| bytes[index])
    }

    /// Returns the key of the repository with this name.
    ///
    /// # Errors
    /// Fails only if the cryptographic libraries reject their fixed parameters.
    pub fn for_repository(&self, name: &str) -> io::Result<RepositoryKey> {
        let bytes = self.derive(&format!("repository/{name}"));

        // restic's master key is an AES-256 key and the two halves of a Poly1305-AES key.
        let (aes_key, mac_key) = bytes.split_at(AES_KEY_BYTES);
        let (mac_k, mac_r) = mac_key.split_at(mac_key.len() / 2);
        let encrypt = STANDARD.encode(aes_key);
        let k = STANDARD.encode(mac_k);
        let r = STANDARD.encode(mac_r);
        let master = json!({ "mac": { "k": k, "r": r }, "encrypt": encrypt }).to_string();

        Ok(RepositoryKey { file: self.key_file(&master)?, master })
    }

    fn derive(&self, purpose: &str) -> Vec<u8> {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA512, &self.secret), purpose.as_bytes()).as_ref().to_vec()
    }

    /// Returns a restic key file that holds the master key, with the recovery key as its password.
    ///
    /// See <https://restic.readthedocs.io/en/stable/100_references.html#keys-encryption-and-mac>. rustic's own function
    /// needs the password on the node that creates the repository, and 128 MiB of memory.
    fn key_file(&self, master: &str) -> io::Result<String> {
        let salt: [u8; 64] = rand::random();
        let parameters = scrypt::Params::new(SCRYPT_LOG_N, SCRYPT_R, SCRYPT_P).map_err(key_file_error)?;
        let mut key = [0; 64];
        scrypt::scrypt(self.expose().as_bytes(), &salt, &parameters, &mut key).map_err(key_file_error)?;

        let nonce: [u8; 16] = rand::random();
        let cipher = Aes256CtrPoly1305Aes::new(key[..].into());
        let encrypted = cipher.encrypt(nonce[..].into(), master.as_bytes()).map_err(key_file_error)?;

        let file = json!({
            "kdf": "scrypt",
            "N": 1 << SCRYPT_LOG_N,
            "r": SCRYPT_R,
            "p": SCRYPT_P,
            "salt": STANDARD.encode(salt),
            "data": STANDARD.encode([&nonce[..], &encrypted].concat()),
        });
        Ok(file.to_string())
    }
}

fn key_file_error(cause: impl std::fmt::Display) -> io::Error {
    io::Error::other(format!("cannot create a key file: {cause}"))
}

/// The key of one repository.
#[derive(Clone, Serialize, Deserialize)]
pub struct RepositoryKey {
    /// The restic master key, as JSON.
    pub(crate) master: String,
    /// The restic key file for a new repository.
    pub(crate) file: String,
}

impl std::fmt::Debug for RepositoryKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("RepositoryKey")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_whole_keys() {
        let key = RecoveryKey::random("a-1");
        let text = key.expose();
        assert_eq!(format!(" {text}\r\n").parse::<RecoveryKey>().unwrap(), key);
        for length in 0..text.len() {
            assert!(text[..length].parse::<RecoveryKey>().is_err(), "{length}");
        }
        assert!(text.replace("a-1", "../x").parse::<RecoveryKey>().is_err());
    }

    #[test]
    fn finds_keys_in_files_as_people_save_them() {
        let key = RecoveryKey::random("a-1");
        let text = key.expose();
        let files = [
            format!("\u{feff}# Zoë's cluster\r\n{text}\r\n"),
            format!("$ mesh backup key\n{text}\nThis key decrypts backups"),
            format!("KEY=\"{text}\""),
            format!("“{text}”"),
            format!("{}\r\n  {}", &text[..60], &text[60..]),
            format!("{text}\n{text}\n"),
        ];

        for file in files {
            let little_endian = file.encode_utf16().flat_map(u16::to_le_bytes).collect();
            let big_endian = file.encode_utf16().flat_map(u16::to_be_bytes).collect();
            for content in [file.clone().into_bytes(), little_endian, big_endian] {
                assert_eq!(RecoveryKey::find_all(&content), std::slice::from_ref(&key), "{file}");
            }
        }

        let two = format!("{text}\n{}", RecoveryKey::random("a-1").expose());
        assert_eq!(two.parse::<RecoveryKey>(), Err(ParseKeyError::Several(2)));
        assert_eq!(format!("{text}0").parse::<RecoveryKey>(), Err(ParseKeyError::NoKey));
    }

    #[test]
    fn derived_keys_never_change() {
        let key: RecoveryKey = format!("mesh-recovery-c-{}", "01".repeat(32)).parse().unwrap();
        assert_eq!(key.fingerprint(), "BbtYBj74WFJByaVu");
        assert_eq!(hex::encode(&key.for_earlier_keys()[..8]), "b375dfc9d603f763");
        let master = key.for_repository("cluster").unwrap().master;
        assert!(master.contains("FkPzGHHorHkH2w4WLr4fH/YevtWvVS7sKkAjM63x4oA="), "{master}");
        assert_ne!(master, key.for_repository("volumes/a").unwrap().master);
    }
}
