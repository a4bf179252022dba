//! Validation of names, label keys and label values, and name generation for `generateName`.
//!
//! Each check returns one message per violated rule. [`crate::kinds`] defines which rule applies to which kind. See
//! <https://kubernetes.io/docs/concepts/overview/working-with-objects/names/>, RFC 1035 and RFC 1123.

/// Longest RFC 1123 or RFC 1035 label, in bytes.
pub const LABEL_MAX: usize = 63;

/// Longest RFC 1123 subdomain, in bytes.
pub const SUBDOMAIN_MAX: usize = 253;

/// The alphabet of generated suffixes. It has no vowels or digits that resemble them, so that suffixes cannot spell
/// words.
pub const SUFFIX_ALPHABET: &[u8; 27] = b"bcdfghjklmnpqrstvwxz2456789";

/// Length of a generated suffix.
pub const SUFFIX_LENGTH: usize = 5;

/// Maximum length of the prefix of a generated name, so that the whole name fits in a label.
pub const GENERATED_BASE_MAX: usize = LABEL_MAX - SUFFIX_LENGTH;

const LABEL_FORMAT: &str = "[a-z0-9]([-a-z0-9]*[a-z0-9])?";
const SUBDOMAIN_FORMAT: &str = r"[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*";
const KEY_FORMAT: &str = "([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]";
const LABEL_MESSAGE: &str = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character";
const SUBDOMAIN_MESSAGE: &str = "a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character";
const KEY_MESSAGE: &str =
    "must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";

/// Generates a name from a `generateName` prefix and random numbers. On a collision, call it again with new numbers.
#[must_use]
pub fn generate(base: &str, random: [u32; SUFFIX_LENGTH]) -> String {
    let mut end = base.len().min(GENERATED_BASE_MAX);
    while !base.is_char_boundary(end) {
        end -= 1;
    }

    let mut name = base[..end].to_owned();
    name.extend(random.map(|number| char::from(SUFFIX_ALPHABET[number as usize % SUFFIX_ALPHABET.len()])));
    name
}

/// Validates an RFC 1123 label, such as a namespace name.
#[must_use]
pub fn dns1123_label(name: &str) -> Vec<String> {
    let mut errors = too_long(name, LABEL_MAX, "characters");
    if !is_label(name) {
        let dots = is_subdomain(name);
        errors.push(if dots {
            "must not contain dots".to_owned()
        } else {
            regex(LABEL_MESSAGE, LABEL_FORMAT, &["my-name", "123-abc"])
        });
    }

    errors
}

/// Validates an RFC 1123 subdomain, the name format of most kinds.
#[must_use]
pub fn dns1123_subdomain(name: &str) -> Vec<String> {
    subdomain(name, "characters")
}

/// Validates a wildcard subdomain such as `*.example.com`, used for Ingress hosts.
#[must_use]
pub fn wildcard_dns1123_subdomain(name: &str) -> Vec<String> {
    const MESSAGE: &str = "a wildcard DNS-1123 subdomain must start with '*.', followed by a valid DNS subdomain, which must consist of lower case alphanumeric characters, '-' or '.' and end with an alphanumeric character";
    let mut errors = too_long(name, SUBDOMAIN_MAX, "characters");
    if !name.strip_prefix("*.").is_some_and(is_subdomain) {
        errors.push(regex(MESSAGE, &format!(r"\*\.{SUBDOMAIN_FORMAT}"), &["*.example.com"]));
    }

    errors
}

/// Validates a DNS subdomain. `unit` is the word for its length in the message.
fn subdomain(name: &str, unit: &str) -> Vec<String> {
    let mut errors = too_long(name, SUBDOMAIN_MAX, unit);
    if !is_subdomain(name) {
        errors.push(regex(SUBDOMAIN_MESSAGE, SUBDOMAIN_FORMAT, &["example.com"]));
    }

    errors
}

/// Validates an RFC 1035 label.
#[must_use]
pub fn dns1035_label(name: &str) -> Vec<String> {
    const FORMAT: &str = "[a-z]([-a-z0-9]*[a-z0-9])?";
    const MESSAGE: &str = "a DNS-1035 label must consist of lower case alphanumeric characters or '-', start with an alphabetic character, and end with an alphanumeric character";
    let mut errors = too_long(name, LABEL_MAX, "characters");
    if !is_label(name) || !name.starts_with(|c: char| c.is_ascii_lowercase()) {
        errors.push(regex(MESSAGE, FORMAT, &["my-name", "abc-123"]));
    }

    errors
}

/// Validates a qualified name such as a label key: `[prefix/]name`.
#[must_use]
pub fn qualified_name(key: &str) -> Vec<String> {
    let explanation = || regex(KEY_MESSAGE, KEY_FORMAT, &["MyName", "my.name", "123-abc"]);
    let mut errors = Vec::new();

    let name = match key.split('/').collect::<Vec<_>>().as_slice() {
        [name] => *name,
        [prefix, name] => {
            if prefix.is_empty() {
                errors.push("prefix part must be non-empty".to_owned());
            } else {
                errors.extend(subdomain(prefix, "bytes").into_iter().map(|message| format!("prefix part {message}")));
            }
            *name
        }
        _ => {
            let optional = "with an optional DNS subdomain prefix and '/' (e.g. 'example.com/MyName')";
            return vec![format!("a valid label key {} {optional}", explanation())];
        }
    };

    if name.is_empty() {
        errors.push("name part must be non-empty".to_owned());
    } else if name.len() > LABEL_MAX {
        errors.push(format!("name part must be no more than {LABEL_MAX} bytes"));
    }
    if !is_key_name(name) {
        errors.push(format!("name part {}", explanation()));
    }

    errors
}

/// Validates a label value, which may be empty.
#[must_use]
pub fn label_value(value: &str) -> Vec<String> {
    const FORMAT: &str = "(([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9])?";
    const MESSAGE: &str = "a valid label must be an empty string or consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character";
    let mut errors = too_long(value, LABEL_MAX, "bytes");
    if !value.is_empty() && !is_key_name(value) {
        errors.push(regex(MESSAGE, FORMAT, &["MyValue", "my_value", "12345"]));
    }

    errors
}

/// Validates a name that only has to be a valid URL path segment, as for RBAC objects.
#[must_use]
pub fn path_segment(name: &str) -> Vec<String> {
    match name {
        "." | ".." => vec![format!("may not be '{name}'")],
        _ => path_segment_prefix(name),
    }
}

/// Validates a prefix of a [`path_segment`].
#[must_use]
pub fn path_segment_prefix(name: &str) -> Vec<String> {
    ["/", "%"].iter().filter(|part| name.contains(**part)).map(|part| format!("may not contain '{part}'")).collect()
}

/// Validates a C identifier.
#[must_use]
pub fn c_identifier(name: &str) -> Vec<String> {
    const MESSAGE: &str = "a valid C identifier must start with alphabetic character or '_', followed by a string of alphanumeric characters or '_'";
    let word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if !name.is_empty() && name.chars().all(word) && !name.starts_with(|c: char| c.is_ascii_digit()) {
        return Vec::new();
    }

    vec![regex(MESSAGE, "[A-Za-z_][A-Za-z0-9_]*", &["my_name", "MY_NAME", "MyName"])]
}

/// Validates an environment variable name, by the relaxed rule in force since 1.34.
#[must_use]
pub fn env_var(name: &str) -> Vec<String> {
    const MESSAGE: &str =
        "a valid environment variable name must consist only of printable ASCII characters other than '='";
    if name.is_empty() {
        return vec!["environment variable name must be non-empty".to_owned()];
    }

    let printable = name.chars().all(|c| (' '..='~').contains(&c) && c != '=');
    if printable { Vec::new() } else { vec![MESSAGE.to_owned()] }
}

/// Validates a key of a ConfigMap or Secret.
#[must_use]
pub fn config_map_key(key: &str) -> Vec<String> {
    const MESSAGE: &str = "a valid config key must consist of alphanumeric characters, '-', '_' or '.'";
    let mut errors = too_long(key, SUBDOMAIN_MAX, "characters");
    if key.is_empty() || !key.bytes().all(is_key_byte) {
        errors.push(regex(MESSAGE, "[-._a-zA-Z0-9]+", &["key.name", "KEY_NAME", "key-name"]));
    }

    match key {
        "." | ".." => errors.push(format!("must not be '{key}'")),
        _ if key.starts_with("..") => errors.push("must not start with '..'".to_owned()),
        _ => {}
    }

    errors
}

/// Masks a trailing dash in a `generateName` for validation, because a suffix will follow it.
///
/// Upstream also removes the character before the dash. This does the same, so that the same prefixes are accepted.
#[must_use]
pub fn mask_trailing_dash(base: &str) -> String {
    match base.strip_suffix('-').and_then(|rest| rest.char_indices().next_back()) {
        Some((last, _)) => format!("{}a", &base[..last]),
        None => base.to_owned(),
    }
}

fn is_label(name: &str) -> bool {
    let edge = |byte: Option<&u8>| byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    let bytes = name.as_bytes();
    let inner = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || *byte == b'-';
    edge(bytes.first()) && edge(bytes.last()) && bytes.iter().all(inner)
}

fn is_subdomain(name: &str) -> bool {
    name.split('.').all(is_label)
}

const fn is_key_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.')
}

fn is_key_name(name: &str) -> bool {
    let edge = |byte: Option<&u8>| byte.is_some_and(u8::is_ascii_alphanumeric);
    let bytes = name.as_bytes();
    edge(bytes.first()) && edge(bytes.last()) && bytes.iter().copied().all(is_key_byte)
}

fn too_long(text: &str, max: usize, unit: &str) -> Vec<String> {
    if text.len() > max { vec![format!("must be no more than {max} {unit}")] } else { Vec::new() }
}

fn regex(explanation: &str, format: &str, examples: &[&str]) -> String {
    // The comma after each example doubles the space before "or", as in upstream's message.
    let examples: Vec<String> = examples.iter().map(|example| format!("'{example}', ")).collect();
    format!("{explanation} (e.g. {}regex used for validation is '{format}')", examples.join(" or "))
}

#[cfg(test)]
mod tests {
    use super::*;

    type Rule = fn(&str) -> Vec<String>;

    #[test]
    fn rules_accept_valid_and_reject_invalid_names() {
        let rules: [(Rule, &[&str], &[&str]); 8] = [
            (dns1123_label, &["a", "0-a", "a--b"], &["", "-a", "a-", "A", "a.b", "a_b", "é"]),
            (dns1123_subdomain, &["a", "a.b-c.0"], &["", ".a", "a.", "a..b", "A.b", "a.-b"]),
            (dns1035_label, &["a", "a0", "a-b"], &["", "0a", "a-", "a.b"]),
            (qualified_name, &["a", "A_b.c", "x.io/A", "0"], &["", "/a", "x/", "a/b/c", "-a", "X.io/a", "a "]),
            (label_value, &["", "a", "A_b.c-d"], &["-", "a/b", "a b", "_a"]),
            (path_segment, &["a", "system:node", "", "a b"], &[".", "..", "a/b", "100%"]),
            (config_map_key, &["a", ".a", "A_b"], &["", ".", "..", "..a", "a b", "a/b"]),
            (env_var, &["A", "a b", "1"], &["", "A=", "é", "\n"]),
        ];
        for (number, (rule, good, bad)) in rules.into_iter().enumerate() {
            good.iter().for_each(|name| assert_eq!(rule(name), Vec::<String>::new(), "rule {number}: {name:?}"));
            bad.iter().for_each(|name| assert!(!rule(name).is_empty(), "rule {number}: {name:?}"));
        }
    }

    #[test]
    fn messages_match_upstream() {
        let label = "a lowercase RFC 1123 label must consist of lower case alphanumeric characters or '-', and must start and end with an alphanumeric character (e.g. 'my-name',  or '123-abc', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?')";
        assert_eq!(dns1123_label("A"), [label]);
        assert_eq!(dns1123_label("a.b"), ["must not contain dots"]);
        assert_eq!(dns1123_label(&"a".repeat(64)), ["must be no more than 63 characters"]);
        assert_eq!(label_value(&"a".repeat(64)), ["must be no more than 63 bytes"]);

        let subdomain = r"a lowercase RFC 1123 subdomain must consist of lower case alphanumeric characters, '-' or '.', and must start and end with an alphanumeric character (e.g. 'example.com', regex used for validation is '[a-z0-9]([-a-z0-9]*[a-z0-9])?(\.[a-z0-9]([-a-z0-9]*[a-z0-9])?)*')";
        assert_eq!(dns1123_subdomain("a_b"), [subdomain]);

        let key = "name part must consist of alphanumeric characters, '-', '_' or '.', and must start and end with an alphanumeric character (e.g. 'MyName',  or 'my.name',  or '123-abc', regex used for validation is '([A-Za-z0-9][-A-Za-z0-9_.]*)?[A-Za-z0-9]')";
        assert_eq!(qualified_name("a b"), [key]);
        assert_eq!(qualified_name("/a"), ["prefix part must be non-empty"]);
    }

    #[test]
    fn generated_name_fits_a_label() {
        assert_eq!(generate("web-", [0, 1, 26, 27, 54]), "web-bc9bb");
        assert_eq!(generate(&"x".repeat(100), [0; 5]).len(), LABEL_MAX);
        assert_eq!(generate(&"é".repeat(50), [0; 5]), "é".repeat(29) + "bbbbb");
    }

    #[test]
    fn prefix_may_end_with_a_dash() {
        for (base, expect) in [("web-", "wea"), ("a-", "a"), ("-", "-"), ("", ""), ("web", "web"), ("aé-", "aa")] {
            assert_eq!(mask_trailing_dash(base), expect);
        }
    }
}
