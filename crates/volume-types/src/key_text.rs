//! The text form of a recovery key. **Stable format**, because users keep it outside the cluster.

const PREFIX: &str = "mesh-recovery-";

/// A key is longer than 80 columns, so a terminal or an email can wrap it. It may span this many lines.
const MAX_PIECES: usize = 4;

/// The reason that a text does not yield one recovery key.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ParseKeyError {
    /// The text has no complete key.
    #[error("it has no recovery key, which starts with {PREFIX} and ends with 64 hexadecimal digits")]
    NoKey,
    /// The text has this many different keys.
    #[error("it has {0} different recovery keys; copy the one to use into a new file")]
    Several(usize),
}

/// The parts of a recovery key. It has no `Debug`, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub struct KeyText {
    /// The cluster's ID.
    pub cluster: String,
    /// The random part.
    pub secret: [u8; 32],
}

impl KeyText {
    /// Returns the different keys in a file. Notes, quotes and the file's encoding are ignored.
    #[must_use]
    pub fn find_all(content: &[u8]) -> Vec<Self> {
        // A key is ASCII, which UTF-16 only pads with zeros. This also reads a file that two shells have appended to.
        let text: String = content.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();

        let mut keys = Vec::new();
        for key in text.split(PREFIX).skip(1).filter_map(Self::parse_after_prefix) {
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        keys
    }

    /// Parses the cluster ID and the secret at the start of `text`, and joins them if they were wrapped.
    fn parse_after_prefix(text: &str) -> Option<Self> {
        let ends_key = |c: char| !(c.is_ascii_alphanumeric() || c.is_ascii_whitespace() || c == '-');
        let pieces = text.split(ends_key).next()?.split_ascii_whitespace();

        let mut joined = String::new();
        let mut secret = [0; 32];
        for piece in pieces.take(MAX_PIECES) {
            joined.push_str(piece);

            let Some((cluster, digits)) = joined.rsplit_once('-') else { continue };
            if !cluster.is_empty() && hex::decode_to_slice(digits, &mut secret).is_ok() {
                return Some(Self { cluster: cluster.to_owned(), secret });
            }
        }
        None
    }

    /// Returns the secret text, which is also the password for restic.
    #[must_use]
    pub fn expose(&self) -> String {
        format!("{PREFIX}{}-{}", self.cluster, hex::encode(self.secret))
    }
}
