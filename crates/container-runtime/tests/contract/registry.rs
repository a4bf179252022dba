//! A private test registry: Debian's `docker-registry` on loopback, with a minimal HTTP client for pushing.

use std::fs;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::json;

use crate::fixture::{START_POLL, START_TIMEOUT, find};
use crate::image::{self, Codec, Content, MANIFEST, architecture, content, descriptor, digest};

/// The credentials of the private registry, and the password's hash.
const USER: &str = "mesh";
const PASSWORD: &str = "secret";
const PASSWORD_HASH: &str = "$2y$05$abcdefghijklmnopqrstuuOQiyCxlgf/oeuTqixKmWdcYUh4Hjl0a";
/// The same credentials as an `Authorization` header value.
const BASIC: &str = "Basic bWVzaDpzZWNyZXQ=";

/// A running registry.
pub(crate) struct Registry {
    process: Child,
    address: String,
    private: bool,
}

impl Registry {
    /// Starts a registry that stores its files under the given directory.
    pub(crate) async fn start(dir: &Path, private: bool) -> Self {
        assert!(find("docker-registry").is_some(), "this test needs docker-registry");

        let dir = dir.join(format!("registry-{private}"));
        fs::create_dir_all(&dir).expect("a directory");

        // The port is free now. If another process takes it first, the test fails.
        let address = TcpListener::bind("127.0.0.1:0").and_then(|free| free.local_addr()).expect("a port").to_string();
        let mut config = format!(
            "version: 0.1\nlog: {{level: error}}\nstorage: {{filesystem: {{rootdirectory: {0}/data}}}}\nhttp: {{addr: {address}}}\n",
            dir.display()
        );
        if private {
            fs::write(dir.join("users"), format!("{USER}:{PASSWORD_HASH}\n")).expect("writes");
            config += &format!("auth: {{htpasswd: {{realm: test, path: {}/users}}}}\n", dir.display());
        }
        fs::write(dir.join("config.yml"), config).expect("writes");

        let log = fs::File::create(dir.join("log")).expect("a log");
        let mut program = Command::new("docker-registry");
        let process = program
            .arg("serve")
            .arg(dir.join("config.yml"))
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("the registry starts");
        let registry = Self { process, address, private };

        let listening = async {
            while TcpStream::connect(&registry.address).is_err() {
                // awaited: the registry's port, for which there is no readiness notification.
                tokio::time::sleep(START_POLL).await;
            }
        };
        tokio::time::timeout(START_TIMEOUT, listening).await.expect("the registry listens");
        registry
    }

    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// Pushes the busybox image and returns its manifest digest.
    pub(crate) fn push(&self, repository: &str, tag: &str, codec: &Codec) -> String {
        let Content { layer, config, manifest } = content(codec);
        for blob in [&layer, &config] {
            let started = self.request("POST", &format!("/v2/{repository}/blobs/uploads/"), "", &[]);
            let location =
                started.lines().find_map(|line| line.strip_prefix("Location: ")).expect("a Location header").trim();
            let path = location.split_once(&self.address).map_or(location, |(_, path)| path);
            let stored =
                self.request("PUT", &format!("{path}&digest={}", digest(blob)), "application/octet-stream", blob);
            assert!(stored.starts_with("HTTP/1.1 201"), "{stored}");
        }

        self.put_manifest(repository, tag, MANIFEST, &manifest);
        digest(&manifest)
    }

    /// Pushes an index that assigns platforms to a manifest in the same repository.
    pub(crate) fn push_index(&self, repository: &str, tag: &str, includes_this_platform: bool) {
        let Content { manifest, .. } = image::content(&Codec::Gzip);
        let mut ours = descriptor(MANIFEST, &manifest);
        ours["platform"] = json!({ "os": "linux", "architecture": architecture() });
        let mut other = descriptor(MANIFEST, &manifest);
        other["platform"] = json!({ "os": "linux", "architecture": "s390x" });

        let manifests = if includes_this_platform { vec![other, ours] } else { vec![other] };
        let media_type = "application/vnd.oci.image.index.v1+json";
        let index = json!({ "schemaVersion": 2, "mediaType": media_type, "manifests": manifests });
        self.put_manifest(repository, tag, media_type, index.to_string().as_bytes());
    }

    fn put_manifest(&self, repository: &str, tag: &str, media_type: &str, manifest: &[u8]) {
        let stored = self.request("PUT", &format!("/v2/{repository}/manifests/{tag}"), media_type, manifest);
        assert!(stored.starts_with("HTTP/1.1 201"), "{stored}");
    }

    fn request(&self, method: &str, path: &str, media_type: &str, body: &[u8]) -> String {
        let mut stream = TcpStream::connect(&self.address).expect("connects");
        let authorization = if self.private { format!("Authorization: {BASIC}\r\n") } else { String::new() };
        let address = &self.address;
        let length = body.len();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{authorization}\
             Content-Type: {media_type}\r\nContent-Length: {length}\r\n\r\n"
        );

        stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(body)).expect("sends");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("answers");
        response
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the credentials of the private registry.
pub(crate) fn credentials() -> container_runtime::Credentials {
    container_runtime::Credentials { username: USER.into(), password: PASSWORD.into(), identity_token: None }
}
