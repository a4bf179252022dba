//! The kubeconfig files that describe authentication, authorization and audit webhooks.
//!
//! See <https://kubernetes.io/docs/reference/access-authn-authz/webhook/#configuration-file-format>.

pub mod authorization;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use x509_parser::pem::Pem;

use crate::config_file::{self, Section};

/// Returns a file that was supplied together with a configuration, by its name without a directory.
pub type Files<'a> = &'a dyn Fn(&str) -> Option<Vec<u8>>;

/// How to reach a webhook.
#[derive(Default)]
pub struct Connection {
    /// The `http` or `https` URL.
    pub url: String,
    /// The server's CAs in PEM. Empty means the system's roots.
    pub ca_bundle: Vec<u8>,
    /// Whether the server's certificate is not verified.
    pub skip_verify: bool,
    /// The client certificate in PEM, or empty.
    pub certificate: Vec<u8>,
    /// The client key in PEM, or empty.
    pub key: Vec<u8>,
    /// The `Authorization` header, or empty.
    pub authorization: String,
}

impl std::fmt::Debug for Connection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Connection").field(&self.url).finish()
    }
}

impl Connection {
    /// Parses a kubeconfig. The paths in it refer to `files`.
    ///
    /// # Errors
    /// A message that names each invalid field.
    pub fn parse(bytes: &[u8], files: Files<'_>) -> Result<Self, String> {
        config_file::parse(bytes, |file| {
            let context = entry(file, "context", &file.text("current-context"));
            let named = |field: &str| context.as_ref().map(|context| context.text(field));
            let Some(cluster) = entry(file, "cluster", &named("cluster").unwrap_or_default()) else {
                file.error("clusters", "must have one cluster, or current-context must select one");
                return Self::default();
            };

            let fields = ["certificate-authority", "certificate-authority-data", "insecure-skip-tls-verify"];
            cluster.allow_only(&[&["server", "extensions"], &fields[..]].concat());
            let mut connection = Self {
                url: cluster.required("server"),
                ca_bundle: data(&cluster, "certificate-authority", files),
                skip_verify: cluster.flag("insecure-skip-tls-verify").unwrap_or(false),
                ..Self::default()
            };
            if !["https://", "http://"].iter().any(|scheme| connection.url.starts_with(scheme)) {
                cluster.error("server", "must start with https:// or http://");
            }
            if !connection.ca_bundle.is_empty() && !has_certificate(&connection.ca_bundle) {
                cluster.error("certificate-authority", "must contain certificates in PEM");
            }

            // A context that names no user has no credentials.
            let user = match named("user") {
                Some(name) if name.is_empty() => None,
                name => Some(name.unwrap_or_default()),
            };
            if let Some(user) = user.and_then(|name| entry(file, "user", &name)) {
                connection.read_credentials(&user, files);
            }
            connection
        })
    }

    fn read_credentials(&mut self, user: &Section<'_>, files: Files<'_>) {
        let certificate = ["client-certificate", "client-certificate-data", "client-key", "client-key-data"];
        user.allow_only(&[&certificate[..], &["token", "username", "password", "extensions"]].concat());

        self.certificate = data(user, "client-certificate", files);
        self.key = data(user, "client-key", files);
        if self.certificate.is_empty() != self.key.is_empty() {
            user.error("client-key", "a client certificate and its key must be set together");
        }

        self.authorization = match (user.text("token").trim(), user.text("username").as_str()) {
            ("", "") => String::new(),
            ("", name) => format!("Basic {}", STANDARD.encode(format!("{name}:{}", user.text("password")))),
            (token, _) => format!("Bearer {token}"),
        };
    }
}

/// Returns the `kind` section of the named entry in the list `<kind>s`, or of its only entry if `name` is empty.
fn entry<'a>(file: &Section<'a>, kind: &str, name: &str) -> Option<Section<'a>> {
    let entries = file.children(&format!("{kind}s"));
    let entry = match (name, entries.as_slice()) {
        ("", [only]) => Some(only),
        ("", _) => None,
        _ => entries.iter().find(|entry| entry.text("name") == name),
    };
    if entry.is_none() && !name.is_empty() {
        file.error(&format!("{kind}s"), format_args!("has no entry named {name:?}"));
    }
    entry.map(|entry| entry.child(kind))
}

/// Returns the base64 data in `<field>-data`, or the file that `<field>` names.
fn data(section: &Section<'_>, field: &str, files: Files<'_>) -> Vec<u8> {
    let inline = format!("{field}-data");
    let encoded: String = section.text(&inline).split_whitespace().collect();
    if !encoded.is_empty() {
        return STANDARD.decode(encoded).map_err(|_| section.error(&inline, "must be base64")).unwrap_or_default();
    }

    section.has(field).then(|| referenced_file(section, field, files)).flatten().unwrap_or_default()
}

/// Returns the file whose path is in `field`.
fn referenced_file(section: &Section<'_>, field: &str, files: Files<'_>) -> Option<Vec<u8>> {
    let path = section.text(field);
    let name = path.rsplit('/').next().filter(|name| !name.is_empty())?;
    let contents = files(name);
    if contents.is_none() {
        section.error(field, format_args!("add the file to this Secret under the key {name:?}"));
    }
    contents
}

/// Returns whether PEM text contains a valid certificate.
pub(crate) fn has_certificate(pem: &[u8]) -> bool {
    Pem::iter_from_buffer(pem).map_while(Result::ok).any(|block| block.parse_x509().is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_server_and_credentials() {
        let ca = rcgen::generate_simple_self_signed(["a".to_owned()]).unwrap().cert.pem();
        let files = |name: &str| (name == "ca.pem").then(|| ca.clone().into_bytes());
        let parse = |text: &str| Connection::parse(text.as_bytes(), &files);
        let two = "clusters: [{name: a, cluster: {server: 'http://a'}}, {name: b, cluster: {server: 'https://b', \
                   certificate-authority: /etc/ca.pem}}]\nusers: [{name: u, user: {token: t}}]\n";
        let selected =
            parse(&format!("{two}contexts: [{{name: c, context: {{cluster: b, user: u}}}}]\ncurrent-context: c"))
                .unwrap();
        assert_eq!((selected.url.as_str(), selected.authorization.as_str()), ("https://b", "Bearer t"));
        assert_eq!(selected.ca_bundle, ca.as_bytes());
        let no_user = parse(&format!("{two}contexts: [{{name: c, context: {{cluster: a, user: ''}}}}]")).unwrap();
        assert_eq!((no_user.url.as_str(), no_user.authorization.as_str()), ("http://a", ""));
        let one = "clusters: [{cluster: {server: 'https://a'}}]\n";
        for (text, expect) in [
            (two.to_owned(), "current-context must select one"),
            (format!("{one}current-context: c"), "contexts: has no entry named \"c\""),
            (format!("{one}users: [{{user: {{exec: {{}}}}}}]"), "users[0].user.exec: unknown field"),
            (format!("{one}users: [{{user: {{client-key: /a/k.pem}}}}]"), "under the key \"k.pem\""),
            ("clusters: [{cluster: {server: a}}]".to_owned(), "clusters[0].cluster.server: must start with"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(expect), "{text}: {error}");
        }
    }
}
