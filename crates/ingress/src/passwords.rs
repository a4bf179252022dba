//! Verifies passwords against the hashes of `htpasswd` files. See
//! <https://httpd.apache.org/docs/2.4/misc/password_encryptions.html>.

mod queue;

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ingress_core::Name;
use md5::{Digest, Md5};
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, SHA256, digest};

use self::queue::Queue;

/// Maximum number of remembered passwords. When it is reached, all are forgotten.
const CACHE_MAX: usize = 4096;

/// Longer passwords are wrong without being hashed. `htpasswd` accepts 255 bytes.
const PASSWORD_BYTES: usize = 256;

/// Hashes one password at a time, so that guessing cannot take more than one CPU, and remembers the correct ones.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    correct: Mutex<HashSet<Vec<u8>>>,
    queue: Arc<Queue>,
}

impl Verifier {
    /// Returns whether the password is correct, or `None` if this site or client has too many waiting.
    pub(crate) async fn verify(&self, site: &Name, client: IpAddr, hash: &str, password: &[u8]) -> Option<bool> {
        if password.len() > PASSWORD_BYTES {
            return Some(false);
        }

        let key = digest(&SHA256, &[hash.as_bytes(), b":", password].concat()).as_ref().to_vec();
        if self.correct.lock().contains(&key) {
            return Some(true);
        }

        let turn = self.queue.join(site, client, hash).await.ok()?;
        // A browser sends many requests at once.
        if self.correct.lock().contains(&key) {
            return Some(true);
        }

        let hash = hash.to_owned();
        let password = password.to_vec();
        // The task keeps the turn even if the client disconnects.
        let (is_correct, _turn) = tokio::task::spawn_blocking(move || (matches(&hash, &password), turn)).await.ok()?;

        if is_correct {
            let mut correct = self.correct.lock();
            if correct.len() >= CACHE_MAX {
                correct.clear();
            }
            correct.insert(key);
        }
        Some(is_correct)
    }
}

fn matches(hash: &str, password: &[u8]) -> bool {
    // The formats are `$apr1$SALT$SUM` or `$1$SALT$SUM`, `{SHA}SUM`, and otherwise bcrypt.
    let computed = match hash.split('$').collect::<Vec<_>>()[..] {
        ["", variant @ ("apr1" | "1"), salt, _] => md5_crypt(&format!("${variant}$"), salt, password),
        [_] => format!("{{SHA}}{}", STANDARD.encode(digest(&SHA1_FOR_LEGACY_USE_ONLY, password))),
        _ => return bcrypt::verify(password, hash).unwrap_or(false),
    };

    // Comparing digests keeps the time independent of how much of the hash is right.
    digest(&SHA256, computed.as_bytes()).as_ref() == digest(&SHA256, hash.as_bytes()).as_ref()
}

/// MD5-crypt, which is the default of `htpasswd`.
fn md5_crypt(prefix: &str, salt: &str, password: &[u8]) -> String {
    const SALT_BYTES: usize = 8;
    const ROUNDS: usize = 1000;

    let salt_bytes = &salt.as_bytes()[..salt.len().min(SALT_BYTES)];
    let alternate = Md5::digest([password, salt_bytes, password].concat());
    let mut input = [password, prefix.as_bytes(), salt_bytes].concat();
    input.extend(alternate.iter().cycle().take(password.len()));

    // The algorithm adds one byte for each bit of the password's length.
    let mut length = password.len();
    while length > 0 {
        input.push(if length & 1 == 1 { 0 } else { password[0] });
        length >>= 1;
    }

    let mut sum = Md5::digest(input);
    for round in 0..ROUNDS {
        let is_odd = round % 2 == 1;
        let mut next = Md5::new();
        next.update(if is_odd { password } else { &sum[..] });
        if round % 3 != 0 {
            next.update(salt_bytes);
        }
        if round % 7 != 0 {
            next.update(password);
        }
        next.update(if is_odd { &sum[..] } else { password });
        sum = next.finalize();
    }

    format!("{prefix}{salt}${}", crypt_base64(&sum))
}

/// Encodes an MD5 sum as crypt(3) does: in shuffled groups of bytes, each with its lowest six bits first.
fn crypt_base64(sum: &[u8]) -> String {
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const GROUPS: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];

    let mut text = String::new();
    for group in GROUPS {
        let mut bits = group.iter().fold(0, |bits, index| (bits << 8) | usize::from(sum[*index]));
        for _ in 0..=group.len() {
            text.push(char::from(ALPHABET[bits % ALPHABET.len()]));
            bits /= ALPHABET.len();
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn verifies_the_formats_of_htpasswd() {
        let verifier = Verifier::default();
        for hash in [
            "$apr1$G1Da6wql$/Yvpeueo9CZ8F/mCebf.k/",
            "$2y$05$l6XQUK1szLXZuGCgx9m28uCc0CLkKYVZLtzCqd0jDzPxsZJPtjrB2",
            "{SHA}NFzkZeZGIe26R2gTtM5ySJ7v6o0=",
            "$1$b.Fvkgm7$QkOF/.bv.ngfmlGxSHlHa.",
        ] {
            for (password, expect) in [("a pass phrase of 27 letters", true), ("other", false), ("", false)].repeat(2) {
                let verified =
                    verifier.verify(&Name::default(), [192, 0, 2, 1].into(), hash, password.as_bytes()).await;
                assert_eq!(verified, Some(expect), "{hash} {password}");
            }
        }
    }
}
