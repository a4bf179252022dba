//! `mesh image load`, and `list` and `remove` with `--cluster`. They use the API, so they work on any machine.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::{Value, json};
use bytes::Bytes;
use cli_common::text::table;
use futures::stream;
use go_compat::url::escape;
use http::{Method, StatusCode};
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::Frame;
use image_format::archive::{ArchiveImages, PlatformImage};
use image_format::pushed::{Blob, Digest, PushedName, is_pushed};
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use kubeconfig_client::Server;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::source::{Source, with_tag};
use super::{SHORT_DIGEST, spinner};
use crate::command::image::args::{LoadArgs, PushArgs, ScopeArgs};
use crate::command::logs::server;

/// The chunk size of an upload.
const CHUNK_BYTES: u64 = 256 << 10;

/// Maximum size of a response.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// An image for one architecture, as the API describes it.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PushedImage {
    reference: String,
    architecture: String,
    digest: String,
    size_bytes: u64,
    pushed_by: String,
    pushed_at: String,
}

#[derive(Deserialize)]
struct ImageList {
    items: Vec<PushedImage>,
}

/// The response to setting a name. Release 0.4.0 and earlier update no nodes.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LoadResponse {
    items: Vec<PushedImage>,
    #[serde(default)]
    updated_nodes: Vec<String>,
    #[serde(default)]
    failed_nodes: Vec<FailedNode>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct FailedNode {
    name: String,
    error: String,
}

#[derive(Deserialize)]
struct BlobList {
    blobs: Vec<Blob>,
}

/// The result of a load.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    images: Vec<PushedImage>,
    uploaded_layers: usize,
    uploaded_bytes: u64,
    existing_layers: usize,
    updated_nodes: BTreeSet<String>,
    failed_nodes: BTreeSet<FailedNode>,
}

impl Summary {
    /// Describes the nodes that were not updated, if there are any.
    fn failure(&self) -> Option<String> {
        let nodes: String = self.failed_nodes.iter().map(|node| format!("\n  {}: {}", node.name, node.error)).collect();
        let advice = "these nodes may still run an older image of the same name; repeat the command when they work";
        (!nodes.is_empty()).then(|| format!("{advice}:{nodes}"))
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let uploaded = self.uploaded_layers;
        let total = uploaded + self.existing_layers;
        let bytes = HumanBytes(self.uploaded_bytes);
        write!(f, "{}\n\nuploaded {uploaded} of {total} layers ({bytes})", render(&self.images).trim_end())?;

        match self.updated_nodes.len() {
            0 => Ok(()),
            1 => write!(f, ", updated 1 node"),
            count => write!(f, ", updated {count} nodes"),
        }
    }
}

/// An image's name in the cluster.
#[derive(Debug, PartialEq, Eq)]
enum ClusterName {
    /// A name in the cluster's registry.
    Pushed(PushedName),
    /// Any other name.
    Own(String),
}

impl fmt::Display for ClusterName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pushed(name) => write!(f, "{name}"),
            Self::Own(name) => f.write_str(name),
        }
    }
}

/// The flags that name images in the cluster.
#[derive(Clone, Copy, Default)]
struct Naming<'a> {
    /// The name that replaces those in the source.
    chosen: Option<&'a str>,
    /// The namespace in which every name must be.
    namespace: Option<&'a str>,
    /// The namespace for names that have none. If neither is set, such names stay as they are.
    default_namespace: Option<&'a str>,
}

impl Naming<'_> {
    fn name_of(&self, local: &str) -> Result<ClusterName> {
        let namespace = self.namespace.or(self.default_namespace);
        // This also validates a name that stays as it is.
        let pushed = pushed_name(local, self.namespace, namespace.unwrap_or("default"))?;

        if namespace.is_some() || is_pushed(local) {
            return Ok(ClusterName::Pushed(pushed));
        }
        Ok(ClusterName::Own(local.to_owned()))
    }
}

/// Where a blob's bytes are.
enum Content<'a> {
    Json(&'a [u8]),
    Layer { offset: u64 },
}

/// Puts images on all nodes, and fails if a node could not be updated.
pub(super) async fn load(args: LoadArgs) -> Result<()> {
    ensure!(args.name.is_none() || args.sources.len() == 1, "--name needs exactly one image or archive");
    let server = server(&args.reader).await?;

    let mut summary = Summary::default();
    for argument in &args.sources {
        let source = Source::resolve(argument, args.from)?;
        // Podman saves `app:dev` as `localhost/app:dev`, but pods use the name that the user typed.
        let chosen = args.name.as_deref().or(source.image_name());
        let naming = Naming { chosen, namespace: args.namespace.as_deref(), default_namespace: None };
        load_source(&server, &source, naming, &mut summary).await?;
    }

    args.reader.output.print(&summary, &summary)?;
    summary.failure().map_or(Ok(()), |failure| Err(anyhow!(failure)))
}

/// Like [`load`] with a namespace. As in earlier releases, it succeeds while nodes are down.
pub(super) async fn push(args: PushArgs) -> Result<()> {
    let server = server(&args.reader).await?;
    let naming = Naming {
        chosen: args.name.as_deref(),
        namespace: args.namespace.as_deref(),
        default_namespace: Some(&server.namespace),
    };

    let mut summary = Summary::default();
    load_source(&server, &Source::Archive(args.file), naming, &mut summary).await?;

    if let Some(failure) = summary.failure() {
        eprintln!("warning: {failure}");
    }
    args.reader.output.print(&summary, &summary)
}

/// Loads every image of a source, and adds the results to `summary`.
async fn load_source(server: &Server, source: &Source, naming: Naming<'_>, summary: &mut Summary) -> Result<()> {
    let (archive, images) = source.read().with_context(|| source.to_string())?;
    let archive = Arc::new(archive);

    for (name, platforms) in rename(images, naming)? {
        let loaded = load_image(server, &archive, &name, &platforms, summary).await;
        loaded.with_context(|| format!("failed to load {name}"))?;

        if matches!(&name, ClusterName::Own(name) if with_tag(name).ends_with(":latest")) {
            eprintln!(
                "warning: pods pull {name} from its registry unless they set `imagePullPolicy: IfNotPresent`. \
                 Any other tag than `latest` avoids this"
            );
        }
    }
    Ok(())
}

/// Lists the pushed images of a namespace.
pub(super) async fn list(scope: &ScopeArgs) -> Result<()> {
    let server = server(&scope.reader).await?;
    let path = path(scope.namespace.as_deref().unwrap_or(&server.namespace), "");
    let ImageList { items } = decode(server.get(&path).await?).await?;
    scope.reader.output.print(&items, render(&items))
}

/// Removes pushed images, and returns the full name or the error for each.
pub(super) async fn remove(references: &[String], scope: &ScopeArgs) -> Result<Vec<Result<String>>> {
    let server = server(&scope.reader).await?;
    let name = |reference: &String| pushed_name(reference, scope.namespace.as_deref(), &server.namespace);
    let names = references.iter().map(name).collect::<Result<Vec<_>>>()?;

    let mut results = Vec::new();
    for name in names {
        let response = server.send(Method::DELETE, &name_path(&name), 0, Full::<Bytes>::default()).await;
        results.push(response.map(|_| name.to_string()).with_context(|| format!("failed to remove {name}")));
    }
    Ok(results)
}

fn pushed_name(local: &str, namespace: Option<&str>, default_namespace: &str) -> Result<PushedName> {
    let name = PushedName::of_local(local, namespace.unwrap_or(default_namespace))?;
    match namespace.filter(|namespace| *namespace != name.namespace) {
        Some(namespace) => bail!("{name} is not in namespace {namespace:?}"),
        None => Ok(name),
    }
}

/// Gives each image of an archive its name in the cluster.
fn rename(images: ArchiveImages, naming: Naming<'_>) -> Result<Vec<(ClusterName, Vec<PlatformImage>)>> {
    let mut renamed: Vec<(ClusterName, Vec<PlatformImage>)> = Vec::new();
    for (local, platforms) in images {
        let local = naming.chosen.or(local.as_deref());
        let name = naming.name_of(local.context("an image in the archive has no name; give one with --name")?)?;
        let platforms = platforms.into_values().collect();
        match renamed.iter().find(|(other, _)| *other == name) {
            Some((_, other)) => ensure!(*other == platforms, "several images in the archive would be named {name}"),
            None => renamed.push((name, platforms)),
        }
    }
    Ok(renamed)
}

/// Uploads the blobs of one image that the cluster lacks, then sets its name. Adds the result to `summary`.
async fn load_image(
    server: &Server,
    archive: &Arc<File>,
    name: &ClusterName,
    platforms: &[PlatformImage],
    summary: &mut Summary,
) -> Result<()> {
    // Blobs belong to no namespace, but an upload is authorized in one.
    let (namespace, target) = match name {
        ClusterName::Pushed(name) => (name.namespace.as_str(), name_path(name)),
        ClusterName::Own(name) => ("default", format!("/mesh/v1/nodeimages/{}", escape(name))),
    };

    let blob = |bytes: &[u8]| Blob { digest: Digest::of(bytes), size: bytes.len() as u64 };
    let mut contents = BTreeMap::new();
    for image in platforms {
        contents.extend([&image.manifest, &image.config].map(|json| (blob(json), Content::Json(json))));
        contents.extend(image.layers.iter().map(|(layer, offset)| (layer.clone(), Content::Layer { offset: *offset })));
    }

    let query = json!({ "blobs": contents.keys().collect::<Vec<_>>() });
    let missing: BlobList = call(server, Method::POST, &path(namespace, "/missing"), &query).await?;

    let style = ProgressStyle::with_template("uploading {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}")?;
    let progress = ProgressBar::new(missing.blobs.iter().map(|blob| blob.size).sum()).with_style(style);
    for (blob, content) in &contents {
        let path = path(namespace, &format!("/blobs/{}", blob.digest));
        match (content, missing.blobs.contains(blob)) {
            (Content::Json(_), false) => {}
            (Content::Layer { .. }, false) => summary.existing_layers += 1,
            (Content::Json(json), true) => {
                server.send(Method::PUT, &path, blob.size, Full::new(Bytes::copy_from_slice(json))).await?;
            }
            (Content::Layer { offset }, true) => {
                let chunks = chunks(archive.clone(), *offset, blob.size, progress.clone());
                server.send(Method::PUT, &path, blob.size, StreamBody::new(stream::iter(chunks))).await?;
                summary.uploaded_layers += 1;
                summary.uploaded_bytes += blob.size;
            }
        }
    }

    progress.finish_and_clear();
    let progress = spinner(format!("copying {name} to the nodes"));
    let manifests: Vec<Blob> = platforms.iter().map(|image| blob(&image.manifest)).collect();
    let response = call::<LoadResponse>(server, Method::PUT, &target, &json!({ "manifests": manifests })).await;
    progress.finish_and_clear();

    if let (ClusterName::Own(_), Err(error)) = (name, &response)
        && let Some(kubeconfig_client::Error::Status { code: StatusCode::NOT_FOUND, .. }) = error.downcast_ref()
    {
        bail!("the cluster runs a release before 0.5.0: upgrade it, or pass --namespace");
    }

    let response = response?;
    summary.images.extend(response.items);
    summary.updated_nodes.extend(response.updated_nodes);
    summary.failed_nodes.extend(response.failed_nodes);
    Ok(())
}

/// Reads a range of the archive as it is sent. The reads block, but this process does nothing else. For
/// the same reason, nothing can move the file's position between the seek and the read.
fn chunks(
    archive: Arc<File>,
    offset: u64,
    size: u64,
    progress: ProgressBar,
) -> impl Iterator<Item = io::Result<Frame<Bytes>>> {
    (0..size).step_by(CHUNK_BYTES as usize).map(move |start| {
        let mut chunk = vec![0; CHUNK_BYTES.min(size - start) as usize];
        let mut file = &*archive;
        file.seek(SeekFrom::Start(offset + start))?;
        file.read_exact(&mut chunk)?;

        progress.inc(chunk.len() as u64);
        Ok(Frame::data(chunk.into()))
    })
}

fn path(namespace: &str, rest: &str) -> String {
    format!("/mesh/v1/images/{}{rest}", escape(namespace))
}

fn name_path(name: &PushedName) -> String {
    path(&name.namespace, &format!("/names/{}", escape(&name.name())))
}

async fn call<T: DeserializeOwned>(server: &Server, method: Method, path: &str, request: &Value) -> Result<T> {
    let body = Bytes::from(request.to_string());
    decode(server.send(method, path, body.len() as u64, Full::new(body)).await?).await
}

async fn decode<T: DeserializeOwned>(response: http::Response<kubeconfig_client::Body>) -> Result<T> {
    let body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX).collect().await;
    serde_json::from_slice(&body.map_err(|error| anyhow!(error))?.to_bytes()).context("invalid response")
}

fn render(images: &[PushedImage]) -> String {
    let rows = images.iter().map(|image| {
        let digest = image.digest.chars().take(SHORT_DIGEST).collect();
        let size = HumanBytes(image.size_bytes);
        vec![image.reference.clone(), image.architecture.clone(), digest, size.to_string(), image.pushed_by.clone()]
    });
    table(&["IMAGE", "ARCH", "DIGEST", "SIZE", "PUSHED BY"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_keeps_its_name_unless_a_namespace_is_given() {
        let own = |name: &str| Some(ClusterName::Own(name.to_owned()));
        let pushed = |namespace, name| Some(ClusterName::Pushed(PushedName::new(namespace, name).unwrap()));
        let with_digest = format!("app@sha256:{}", "0".repeat(64));

        for (local, namespace, expected) in [
            ("app:dev", None, own("app:dev")),
            ("localhost:5000/team/app:1", None, own("localhost:5000/team/app:1")),
            ("quay.io/team/app:1", Some("a"), pushed("a", "team/app:1")),
            ("mesh.internal/a/app:1", None, pushed("a", "app:1")),
            ("mesh.internal/a/app:1", Some("b"), None),
            ("mesh.internal/app:1", None, None),
            ("App:dev", None, None),
            (with_digest.as_str(), None, None),
        ] {
            assert_eq!(Naming { namespace, ..Naming::default() }.name_of(local).ok(), expected, "{local}");
        }
    }

    #[test]
    fn each_name_refers_to_one_image() {
        // Each image is a name, which may be empty, and a manifest.
        let check = |images: &[(&str, &str)], chosen: Option<&str>, namespace: Option<&str>, expect: &str| {
            let entry = |(name, manifest): &(&str, &str)| {
                let digest = Digest::of(manifest.as_bytes());
                let manifest = manifest.as_bytes().to_vec();
                let image = PlatformImage { digest, manifest, config: Vec::new(), layers: Vec::new() };
                ((!name.is_empty()).then(|| (*name).to_owned()), [("amd64".to_owned(), image)].into())
            };
            let naming = Naming { chosen, namespace, default_namespace: Some("dev") };
            let got = match rename(images.iter().map(entry).collect(), naming) {
                Ok(renamed) => renamed.iter().map(|(name, _)| name.to_string()).collect::<Vec<_>>().join(" "),
                Err(error) => error.to_string(),
            };
            assert_eq!(got, expect);
        };
        check(&[("a:1", "x"), ("b:1", "y")], None, None, "mesh.internal/dev/a:1 mesh.internal/dev/b:1");
        check(&[("a:1", "x"), ("a:2", "x")], Some("c"), Some("prod"), "mesh.internal/prod/c:latest");
        check(&[("", "x")], Some("c:1"), None, "mesh.internal/dev/c:1");
        check(&[("", "x")], None, None, "an image in the archive has no name; give one with --name");
        let clash = "several images in the archive would be named mesh.internal/dev/a:1";
        check(&[("one.test/a:1", "x"), ("two.test/a:1", "y")], None, None, clash);
        check(
            &[("mesh.internal/prod/a:1", "x")],
            None,
            Some("dev"),
            "mesh.internal/prod/a:1 is not in namespace \"dev\"",
        );
    }
}
