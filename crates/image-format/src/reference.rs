//! Parses image references such as `nginx` and `registry.example:5000/team/app:1.2@sha256:...`.
//!
//! `oci-spec` has a parser too, but its regular expression permanently uses 7 MiB of memory, and it
//! would slow down the build of `kubectl-mesh`.
//!
//! See <https://pkg.go.dev/github.com/distribution/reference>.

use std::fmt;
use std::net::Ipv6Addr;

/// The default registry, its legacy name, and its namespace for official images.
const HUB: &str = "docker.io";
const HUB_LEGACY: &str = "index.docker.io";
const HUB_OWNER: &str = "library";

/// Maximum length of a repository name.
const NAME_BYTES_MAX: usize = 255;

/// Maximum length of a tag.
const TAG_BYTES_MAX: usize = 128;

/// The supported digest algorithms, with their number of hex digits.
const DIGESTS: &[(&str, usize)] = &[("sha256", 64), ("sha384", 96), ("sha512", 128)];

/// Minimum hex digits of a digest of any algorithm.
const DIGITS_MIN: usize = 32;

/// Why a text is not a reference. The messages are those of Go's parser.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum ParseError {
    #[error("invalid checksum digest length")]
    DigestInvalidLength,
    #[error("unsupported digest algorithm")]
    DigestUnsupported,
    #[error("repository name must have at least one component")]
    NameEmpty,
    #[error("repository name must not be more than {NAME_BYTES_MAX} characters")]
    NameTooLong,
    #[error("invalid reference format")]
    ReferenceInvalidFormat,
}

/// A fully qualified reference. It has a tag, a digest or both.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<String>,
}

impl Reference {
    /// Returns the registry's host, with its port if it has one.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// Returns the path within the registry, such as `library/nginx`.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// Returns the tag, which is `latest` if the text had neither a tag nor a digest.
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// Returns the digest, as `ALGORITHM:HEX`.
    pub fn digest(&self) -> Option<&str> {
        self.digest.as_deref()
    }
}

impl fmt::Display for Reference {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}/{}", self.registry, self.repository)?;
        if let Some(tag) = &self.tag {
            write!(out, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(out, "@{digest}")?;
        }
        Ok(())
    }
}

/// Parses a reference and fills in the default registry, namespace and tag.
///
/// # Errors
/// Fails if the reference is invalid.
pub fn parse(text: &str) -> Result<Reference, ParseError> {
    if text.is_empty() {
        return Err(ParseError::NameEmpty);
    }

    let (rest, digest) = split_optional(text, '@');
    let (name, tag) = split_tag(rest);
    if !is_name(name) || !tag.is_none_or(is_tag) || !digest.is_none_or(is_digest) {
        return Err(ParseError::ReferenceInvalidFormat);
    }

    let (registry, repository) = split_name(name);
    if repository.len() > NAME_BYTES_MAX {
        return Err(ParseError::NameTooLong);
    }

    if let Some((algorithm, digits)) = digest.and_then(|digest| digest.split_once(':')) {
        let (_, length) = DIGESTS.iter().find(|(name, _)| *name == algorithm).ok_or(ParseError::DigestUnsupported)?;
        if digits.len() != *length {
            return Err(ParseError::DigestInvalidLength);
        }
    }

    let tag = tag.or(digest.is_none().then_some("latest"));
    Ok(Reference { registry, repository, tag: tag.map(str::to_owned), digest: digest.map(str::to_owned) })
}

/// Splits at the first `separator`, if there is one.
fn split_optional(text: &str, separator: char) -> (&str, Option<&str>) {
    match text.split_once(separator) {
        Some((before, after)) => (before, Some(after)),
        None => (text, None),
    }
}

fn split_tag(text: &str) -> (&str, Option<&str>) {
    // A colon before the last slash belongs to a port.
    let last_component = text.rfind('/').map_or(0, |slash| slash + 1);
    let (name, tag) = split_optional(&text[last_component..], ':');
    (&text[..last_component + name.len()], tag)
}

fn split_port(host: &str) -> (&str, Option<&str>) {
    // A colon before the bracket belongs to an IPv6 address.
    let bracket = host.rfind(']').unwrap_or(0);
    let (rest, port) = split_optional(&host[bracket..], ':');
    (&host[..bracket + rest.len()], port)
}

/// Splits a name into registry and repository.
fn split_name(name: &str) -> (String, String) {
    // A namespace cannot contain uppercase letters, so a component that does is a host.
    let is_registry = |first: &str| {
        first.contains(['.', ':']) || first == "localhost" || first.contains(|c: char| c.is_ascii_uppercase())
    };
    let (registry, repository) = name.split_once('/').filter(|(first, _)| is_registry(first)).unwrap_or((HUB, name));
    let registry = if registry == HUB_LEGACY { HUB } else { registry };

    let is_official = registry == HUB && !repository.contains('/');
    let repository = if is_official { format!("{HUB_OWNER}/{repository}") } else { repository.to_owned() };
    (registry.to_owned(), repository)
}

fn is_name(name: &str) -> bool {
    match name.split_once('/') {
        Some((first, rest)) => (is_part(first) || is_host(first)) && rest.split('/').all(is_part),
        None => is_part(name),
    }
}

/// Validates a path component: lowercase letters and digits, separated by a dot, one or two underscores, or dashes.
fn is_part(part: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');

    let mut separators = part.split(is_plain).filter(|text| !text.is_empty());
    part.starts_with(is_plain) && part.ends_with(is_plain) && separators.all(is_separator)
}

/// Validates a host: a DNS name in any case or a bracketed IPv6 address, with an optional port.
fn is_host(host: &str) -> bool {
    let (name, port) = split_port(host);
    if port.is_some_and(|port| port.is_empty() || !port.bytes().all(|byte| byte.is_ascii_digit())) {
        return false;
    }

    match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => name.split('.').all(is_label),
    }
}

fn is_label(label: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric();
    label.starts_with(is_plain) && label.ends_with(is_plain) && label.chars().all(|c| is_plain(c) || c == '-')
}

fn is_tag(tag: &str) -> bool {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    tag.starts_with(is_word) && tag.len() <= TAG_BYTES_MAX && tag.chars().all(|c| is_word(c) || ".-".contains(c))
}

/// Validates the syntax of a digest, whether or not its algorithm is supported.
pub fn is_digest(digest: &str) -> bool {
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic()) && word.bytes().all(|byte| byte.is_ascii_alphanumeric())
    };

    let Some((algorithm, digits)) = digest.split_once(':') else { return false };
    algorithm.split(['-', '_', '+', '.']).all(is_word)
        && digits.len() >= DIGITS_MIN
        && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn fills_in_defaults() {
        let digest = "a".repeat(64);
        let check = |text: &str, expect: &str| assert_eq!(parse(text).expect(text).to_string(), expect);

        check("busybox", "docker.io/library/busybox:latest");
        check("index.docker.io/team/app", "docker.io/team/app:latest");
        check("test:5000/repo", "test:5000/repo:latest");
        check("[::1]:5000/repo", "[::1]:5000/repo:latest");
        check("MyHost/repo", "MyHost/repo:latest");
        check("test.com:5000", "docker.io/library/test.com:5000");
        check(&format!("a.b/c:1@sha256:{digest}"), &format!("a.b/c:1@sha256:{digest}"));
        check(&format!("localhost/c@sha256:{digest}"), &format!("localhost/c@sha256:{digest}"));
    }

    /// Generates references from valid and invalid fragments.
    fn text() -> impl Strategy<Value = String> {
        let pieces = [
            "a",
            "b9",
            "A",
            "docker.io",
            "index.docker.io",
            "localhost",
            "x.y",
            "/",
            "/",
            ":",
            ":80",
            ":v1.2_x",
            "@",
            ".",
            "_",
            "__",
            "-",
            "--",
            " ",
            "@sha256:",
            "@sha512:",
            "@md-5:",
            "ffffffffffffffffffffffffffffffff",
            "ffffffffffffffffffffffffffffffff",
            "library",
        ];
        prop::collection::vec(prop::sample::select(pieces.to_vec()), 0..9).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(4096))]
        #[test]
        fn parser_matches_oci_spec(text in text()) {
            // The library treats an uppercase host as a namespace.
            let host = text.split_once('/').map_or("", |(host, _)| host);
            prop_assume!(!host.contains('A') || host.contains(['.', ':']));

            let ours = parse(&text).map(|ours| (ours.registry().to_owned(), ours.to_string()));
            let theirs = text.parse::<oci_spec::distribution::Reference>();
            let theirs = theirs.map(|theirs| (theirs.registry().to_owned(), theirs.whole()));
            prop_assert_eq!(ours.map_err(|error| error.to_string()), theirs.map_err(|error| error.to_string()));
        }
    }
}
