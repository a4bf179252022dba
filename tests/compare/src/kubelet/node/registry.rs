//! A registry in memory whose repositories can be private, redirect, or go down independently.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;

use anyhow::{Context, Result, ensure};
use compare::{MAIN, PAUSE};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};

use super::layer;
use crate::json::text;
use crate::kubelet::case::{Image, REGISTRY, SHARED_IMAGE};

const NATIVE_PLATFORM: &str = if cfg!(target_arch = "aarch64") { "linux/arm64" } else { "linux/amd64" };

/// The prefix of all media types.
const OCI: &str = "application/vnd.oci.image";

#[derive(Clone)]
struct Blob {
    media_type: String,
    content: Arc<[u8]>,
}

struct Repository {
    image: Image,
    /// The manifest or index for every tag.
    digest: String,
    is_down: bool,
}

#[derive(Default)]
pub(super) struct Registry {
    layer: Value,
    blobs: Mutex<BTreeMap<String, Blob>>,
    repositories: Mutex<BTreeMap<String, Repository>>,
}

impl Registry {
    pub(super) fn start() -> Result<Arc<Self>> {
        let mut registry = Self::default();
        registry.layer = registry.add_blob("layer.v1.tar", &layer::build()?);
        registry.add(SHARED_IMAGE, &Image::default());
        registry
            .add("pause", &Image { config: json!({"Entrypoint": [PAUSE], "User": "65535:65535"}), ..Image::default() });

        let registry = Arc::new(registry);
        let server = registry.clone();
        let listener = TcpListener::bind(REGISTRY)?;
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let server = server.clone();
                thread::spawn(move || server.serve(&stream));
            }
        });

        Ok(registry)
    }

    pub(super) fn add(&self, name: &str, image: &Image) {
        let descriptor = if image.platforms.is_empty() {
            self.add_manifest(name, image, NATIVE_PLATFORM)
        } else {
            let manifests: Value =
                image.platforms.iter().map(|platform| self.add_manifest(name, image, platform)).collect();
            self.add_document("index.v1+json", json!({"manifests": manifests}))
        };

        let repository =
            Repository { image: image.clone(), digest: text(&descriptor["digest"]).into(), is_down: false };
        self.repositories.lock().insert(name.to_owned(), repository);
    }

    /// Makes the repositories of a case fail with 503.
    pub(super) fn take_down(&self, case: &str) {
        for (name, repository) in self.repositories.lock().iter_mut() {
            repository.is_down |= name.split('/').next() == Some(case);
        }
    }

    fn add_manifest(&self, name: &str, image: &Image, platform: &str) -> Value {
        let fields: Value = ["os", "architecture", "variant"].into_iter().zip(platform.split('/')).collect();
        let mut config = fields.clone();
        config["rootfs"] = json!({"type": "layers", "diff_ids": [self.layer["digest"]]});
        // Gives each repository its own image ID, so that cases do not affect each other.
        config["author"] = json!(name);
        config["config"] = match &image.config {
            Value::Null => json!({"Entrypoint": [MAIN], "Env": ["PATH=/usr/bin", format!("PLATFORM={platform}")]}),
            config => config.clone(),
        };

        let config = self.add_blob("config.v1+json", config.to_string().as_bytes());
        let mut descriptor = self.add_document("manifest.v1+json", json!({"config": config, "layers": [self.layer]}));
        descriptor["platform"] = fields;
        descriptor
    }

    fn add_document(&self, kind: &str, mut document: Value) -> Value {
        document["schemaVersion"] = json!(2);
        document["mediaType"] = json!(format!("{OCI}.{kind}"));
        self.add_blob(kind, document.to_string().as_bytes())
    }

    /// Stores a blob, and returns its descriptor.
    fn add_blob(&self, kind: &str, content: &[u8]) -> Value {
        let hash: String = Sha256::digest(content).iter().map(|byte| format!("{byte:02x}")).collect();
        let digest = format!("sha256:{hash}");
        let media_type = format!("{OCI}.{kind}");
        let descriptor = json!({"mediaType": media_type, "digest": digest, "size": content.len()});

        self.blobs.lock().insert(digest, Blob { media_type, content: content.into() });
        descriptor
    }

    fn serve(&self, mut stream: &TcpStream) -> Result<()> {
        let mut reader = BufReader::new(stream);
        if !reader.fill_buf()?.first().is_some_and(u8::is_ascii_uppercase) {
            // A client that tries TLS first falls back to HTTP when it gets an HTTP response.
            return Ok(stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")?);
        }

        let lines: Vec<String> = reader.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        ensure!(!lines.is_empty(), "no request");
        let target = lines[0].split(' ').nth(1).context("no path")?;
        let has_credentials = lines.iter().any(|line| line.to_lowercase().starts_with("authorization:"));

        let (head, body) = self.respond(target, has_credentials).unwrap_or(("404 Not Found".into(), Arc::default()));
        let head = format!("HTTP/1.1 {head}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n", body.len());
        stream.write_all(head.as_bytes())?;
        if !lines[0].starts_with("HEAD") {
            stream.write_all(&body)?;
        }
        Ok(())
    }

    /// Returns the status and headers, and the body.
    fn respond(&self, target: &str, has_credentials: bool) -> Option<(String, Arc<[u8]>)> {
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let rest = path.strip_prefix("/v2/")?;
        let (name, reference) = rest.split_once("/manifests/").or_else(|| rest.split_once("/blobs/"))?;

        let repositories = self.repositories.lock();
        let repository = repositories.get(name)?;
        let empty = |head: &str| Some((head.to_owned(), Arc::default()));
        if repository.is_down {
            return empty("503 Service Unavailable");
        }
        if repository.image.private && !has_credentials {
            return empty("401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"compare\"");
        }
        if repository.image.redirects && query != "moved" {
            return empty(&format!("307 Temporary Redirect\r\nLocation: {path}?moved"));
        }

        let digest = if reference.starts_with("sha256:") { reference } else { &repository.digest };
        let blob = self.blobs.lock().get(digest)?.clone();
        Some((format!("200 OK\r\nContent-Type: {}\r\nDocker-Content-Digest: {digest}", blob.media_type), blob.content))
    }
}
