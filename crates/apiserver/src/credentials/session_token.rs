//! The bearer token of a dashboard session. The store has only its hash.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

/// Distinguishes these tokens from those of other authenticators.
pub const PREFIX: &str = "mesh-session.";

/// A session's random secret.
#[derive(Clone)]
pub struct SessionToken([u8; 32]);

impl std::fmt::Debug for SessionToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SessionToken")
    }
}

impl SessionToken {
    /// Creates a new secret.
    #[must_use]
    pub fn random() -> Self {
        Self(rand::random())
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let bytes = URL_SAFE_NO_PAD.decode(text.strip_prefix(PREFIX)?).ok()?;
        bytes.try_into().ok().map(Self)
    }

    /// Returns the text that a client presents.
    #[must_use]
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(self.0))
    }

    /// Returns the ID of the session's record.
    #[must_use]
    pub fn id(&self) -> String {
        auth::certificate::id(&self.0)
    }

    /// Encrypts the owner's bearer token, so that a backup does not reveal it.
    pub(super) fn seal(&self, token: &str) -> Option<String> {
        let (key, nonce) = self.cipher()?;
        let mut bytes = token.as_bytes().to_vec();
        key.seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes).ok()?;
        Some(URL_SAFE_NO_PAD.encode(bytes))
    }

    /// Decrypts the result of [`Self::seal`]. Returns `None` if it is malformed or was sealed with another secret.
    pub(crate) fn open(&self, sealed: &str) -> Option<String> {
        let (key, nonce) = self.cipher()?;
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).ok()?;
        String::from_utf8(key.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?.to_vec()).ok()
    }

    /// Returns the key and nonce for this secret. The nonce can be constant, because each secret encrypts one message.
    fn cipher(&self) -> Option<(LessSafeKey, Nonce)> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &self.0).ok()?;
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_exact_text_opens_the_owners_token() {
        let token = SessionToken::random();
        let text = token.expose();
        let sealed = token.seal("a.b.c").unwrap();
        let open = |text: &str| SessionToken::parse(text)?.open(&sealed);

        assert_eq!(open(&text).as_deref(), Some("a.b.c"));
        for index in 0..text.len() {
            assert_eq!(open(&text[..index]), None);

            for character in (0..=u8::MAX).map(char::from) {
                let changed = format!("{}{character}{}", &text[..index], &text[index + 1..]);
                assert_eq!(open(&changed).is_some(), changed == text, "{changed}");
            }
        }
    }
}
