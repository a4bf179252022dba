//! `mesh image push`, and `list` and `remove` with `--cluster`. They use the API, so they work on any machine.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail, ensure};
use api_json::{Value, json};
use bytes::Bytes;
use cli_common::text::table;
use container_runtime::pushed::{Blob, Digest, PushedName};
use container_runtime::{ArchiveImages, PlatformImage, read_archive};
use futures::stream;
use go_compat::url::escape;
use http::Method;
use http_body_util::{BodyExt, Full, Limited, StreamBody};
use hyper::body::Frame;
use indicatif::{HumanBytes, ProgressBar, ProgressStyle};
use kubeconfig_client::Server;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::{SHORT_DIGEST, spinner};
use crate::cli::image::{PushArgs, ScopeArgs};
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

#[derive(Deserialize)]
struct BlobList {
    blobs: Vec<Blob>,
}

/// The result of a push.
#[derive(Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    images: Vec<PushedImage>,
    uploaded_layers: usize,
    uploaded_bytes: u64,
    existing_layers: usize,
}

/// Where a blob's bytes are.
enum Content<'a> {
    Json(&'a [u8]),
    Layer { offset: u64 },
}

/// Pushes the images of an archive.
pub(super) async fn push(args: PushArgs) -> Result<()> {
    let server = server(&args.reader).await?;
    let source = if args.file == Path::new("-") { "standard input".into() } else { args.file.display().to_string() };
    let archive = open(&args.file).with_context(|| source.clone())?;
    let images = read_archive(&archive).with_context(|| source.clone())?;

    let archive = Arc::new(archive);
    let mut summary = Summary::default();
    for (name, platforms) in rename(images, args.name.as_deref(), args.namespace.as_deref(), &server.namespace)? {
        let pushed = push_image(&server, &archive, &name, &platforms, &mut summary).await;
        pushed.with_context(|| format!("failed to push {name}"))?;
    }

    let Summary { images, uploaded_layers, existing_layers, .. } = &summary;
    let total = uploaded_layers + existing_layers;
    let bytes = HumanBytes(summary.uploaded_bytes);
    let text = format!("{}\n\nuploaded {uploaded_layers} of {total} layers ({bytes})", render(images).trim_end());
    args.reader.output.print(&summary, text)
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

/// Opens an archive. A pipe is copied to a temporary file, because the list of layers comes last in most archives.
fn open(path: &Path) -> Result<File> {
    let mut pipe: Box<dyn io::Read> = if path == Path::new("-") {
        ensure!(!io::stdin().is_terminal(), "expected an archive, as in `docker save NAME | mesh image push`");
        Box::new(io::stdin())
    } else {
        let file = File::open(path)?;
        match file.metadata()?.file_type() {
            kind if kind.is_file() => return Ok(file),
            kind if kind.is_dir() => {
                bail!("expected a tar archive; for an OCI layout, run `tar -cC DIR . | mesh image push`")
            }
            _ => Box::new(file),
        }
    };

    let advice =
        || format!("cannot copy the archive to {}; set TMPDIR to another directory", std::env::temp_dir().display());
    let mut copy = tempfile::tempfile().with_context(advice)?;
    io::copy(&mut pipe, &mut copy).with_context(advice)?;
    Ok(copy)
}

fn pushed_name(local: &str, namespace: Option<&str>, default_namespace: &str) -> Result<PushedName> {
    let name = PushedName::of_local(local, namespace.unwrap_or(default_namespace))?;
    match namespace.filter(|namespace| *namespace != name.namespace) {
        Some(namespace) => bail!("{name} is not in namespace {namespace:?}"),
        None => Ok(name),
    }
}

/// Gives each image of an archive its name in the cluster.
fn rename(
    images: ArchiveImages,
    chosen: Option<&str>,
    namespace: Option<&str>,
    default_namespace: &str,
) -> Result<Vec<(PushedName, Vec<PlatformImage>)>> {
    let mut renamed: Vec<(PushedName, Vec<PlatformImage>)> = Vec::new();
    for (local, platforms) in images {
        let local = chosen.or(local.as_deref()).context("an image in the archive has no name; give one with --name")?;
        let name = pushed_name(local, namespace, default_namespace)?;
        let platforms = platforms.into_values().collect();
        match renamed.iter().find(|(other, _)| *other == name) {
            Some((_, other)) => ensure!(*other == platforms, "several images in the archive would be named {name}"),
            None => renamed.push((name, platforms)),
        }
    }
    Ok(renamed)
}

/// Uploads the blobs of one image that the cluster lacks, then stores its name. Adds the result to `summary`.
async fn push_image(
    server: &Server,
    archive: &Arc<File>,
    name: &PushedName,
    platforms: &[PlatformImage],
    summary: &mut Summary,
) -> Result<()> {
    let blob = |bytes: &[u8]| Blob { digest: Digest::of(bytes), size: bytes.len() as u64 };
    let mut contents = BTreeMap::new();
    for image in platforms {
        contents.extend([&image.manifest, &image.config].map(|json| (blob(json), Content::Json(json))));
        contents.extend(image.layers.iter().map(|(layer, offset)| (layer.clone(), Content::Layer { offset: *offset })));
    }

    let query = json!({ "blobs": contents.keys().collect::<Vec<_>>() });
    let missing: BlobList = call(server, Method::POST, &path(&name.namespace, "/missing"), &query).await?;

    let style = ProgressStyle::with_template("uploading {wide_bar} {bytes}/{total_bytes} {bytes_per_sec}")?;
    let progress = ProgressBar::new(missing.blobs.iter().map(|blob| blob.size).sum()).with_style(style);
    for (blob, content) in &contents {
        let path = path(&name.namespace, &format!("/blobs/{}", blob.digest));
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
    let progress = spinner(format!("copying {name} to the voters"));
    let manifests: Vec<Blob> = platforms.iter().map(|image| blob(&image.manifest)).collect();
    let pushed = call::<ImageList>(server, Method::PUT, &name_path(name), &json!({ "manifests": manifests })).await;
    progress.finish_and_clear();
    summary.images.extend(pushed?.items);
    Ok(())
}

/// Reads a range of the archive as it is sent. The reads block, but this process does nothing else.
fn chunks(
    archive: Arc<File>,
    offset: u64,
    size: u64,
    progress: ProgressBar,
) -> impl Iterator<Item = io::Result<Frame<Bytes>>> {
    (0..size).step_by(CHUNK_BYTES as usize).map(move |start| {
        let mut chunk = vec![0; CHUNK_BYTES.min(size - start) as usize];
        archive.read_exact_at(&mut chunk, offset + start)?;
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

async fn decode<T: DeserializeOwned>(response: http::Response<http_client::Body>) -> Result<T> {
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
    fn each_name_refers_to_one_image() {
        // Each image is a name, which may be empty, and a manifest.
        let check = |images: &[(&str, &str)], chosen: Option<&str>, namespace: Option<&str>, expect: &str| {
            let entry = |(name, manifest): &(&str, &str)| {
                let digest = Digest::of(manifest.as_bytes());
                let manifest = manifest.as_bytes().to_vec();
                let image = PlatformImage { digest, manifest, config: Vec::new(), layers: Vec::new() };
                ((!name.is_empty()).then(|| (*name).to_owned()), [("amd64".to_owned(), image)].into())
            };
            let got = match rename(images.iter().map(entry).collect(), chosen, namespace, "dev") {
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
