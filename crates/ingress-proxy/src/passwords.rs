//! Verifies passwords against the hashes of `htpasswd` files. See
//! <https://httpd.apache.org/docs/2.4/misc/password_encryptions.html>.

mod queue;

use std::collections::HashSet;
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ingress_routes::Name;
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
    const ALPHABET: &[u8] = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz";
    const ORDER: [&[usize]; 6] = [&[0, 6, 12], &[1, 7, 13], &[2, 8, 14], &[3, 9, 15], &[4, 10, 5], &[11]];
    let seasoning = &salt.as_bytes()[..salt.len().min(8)];
    let mut input = [password, prefix.as_bytes(), seasoning].concat();
    input.extend(Md5::digest([password, seasoning, password].concat()).iter().cycle().take(password.len()));
    let bits = std::iter::successors(Some(password.len()), |length| Some(length >> 1)).take_while(|length| *length > 0);
    input.extend(bits.map(|length| if length & 1 == 1 { 0 } else { password[0] }));
    let mut sum = Md5::digest(input);
    for round in 0..1000 {
        let (first, last) = if round % 2 == 1 { (password, &sum[..]) } else { (&sum[..], password) };
        let middle =
            [(3, seasoning), (7, password)].map(|(period, part)| if round % period == 0 { &[][..] } else { part });
        sum = Md5::digest([first, middle[0], middle[1], last].concat());
    }
    let text = ORDER.iter().flat_map(|group| {
        let bits = group.iter().fold(0, |bits, at| bits << 8 | usize::from(sum[*at]));
        (0..=group.len()).map(move |digit| char::from(ALPHABET[bits >> (6 * digit) & 63]))
    });
    format!("{prefix}{salt}${}", text.collect::<String>())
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
