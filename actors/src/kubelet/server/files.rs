//! Serves the machine's log files under `/logs/`, like Go's file server but without range requests.
//!
//! A container that can write to the log directory could plant a symlink, so only files whose canonical path is inside
//! a log directory are served.
//!
//! See `enableSystemLogHandler` in <https://kubernetes.io/docs/reference/config-api/kubelet-config.v1beta1/>.

use std::fs::Metadata;
use std::io;
use std::path::{Path, PathBuf};

use apiserver::http::body::ReplyBody;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderValue, Response, StatusCode, header};
use pki::secure_serving::{response_with, text};
use tokio::fs::{self, File};
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

/// Read buffer size.
const READ_BYTES: usize = 64 << 10;

/// Maximum entries in a directory listing.
const NAMES_MAX: usize = 10_000;

/// Serves a file or a directory listing. Only paths within the given directories are visible, and `path` is relative to
/// the first.
pub(super) async fn serve(dirs: &[PathBuf], path: &str) -> Response<ReplyBody> {
    let (file, metadata) = match find(dirs, path).await {
        Ok(entry) => entry,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return text(StatusCode::FORBIDDEN, "403 Forbidden\n".to_owned());
        }
        Err(_) => return text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    };

    // Without the trailing slash, the listing's relative links would be wrong.
    if metadata.is_dir() && !path.is_empty() && !path.ends_with('/') {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        return redirect(&format!("{name}/"));
    }

    let served = if metadata.is_dir() { list_dir(&file).await } else { serve_file(&file, &metadata).await };
    served.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))
}

/// Resolves `path` below the first of `dirs`. Fails with `PermissionDenied` if its canonical path is outside all of
/// them.
pub(super) async fn find(dirs: &[PathBuf], path: &str) -> io::Result<(PathBuf, Metadata)> {
    let first = dirs.first().ok_or(io::ErrorKind::NotFound)?;
    let canonical = fs::canonicalize(first.join(path.trim_matches('/'))).await?;

    for dir in dirs {
        if fs::canonicalize(dir).await.is_ok_and(|dir| canonical.starts_with(dir)) {
            let metadata = fs::metadata(&canonical).await?;
            return Ok((canonical, metadata));
        }
    }
    Err(io::ErrorKind::PermissionDenied.into())
}

fn redirect(to: &str) -> Response<ReplyBody> {
    let mut response = text(StatusCode::MOVED_PERMANENTLY, String::new());
    if let Ok(to) = HeaderValue::from_bytes(to.as_bytes()) {
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}

async fn list_dir(dir: &Path) -> io::Result<Response<ReplyBody>> {
    let mut entries = fs::read_dir(dir).await?;
    let mut listing = Vec::new();
    while let Some(entry) = entries.next_entry().await?
        && listing.len() < NAMES_MAX
    {
        let suffix = if entry.file_type().await?.is_dir() { "/" } else { "" };
        listing.push(format!("{}{suffix}", entry.file_name().to_string_lossy()));
    }
    listing.sort();

    let escape =
        |name: &str| name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
    let lines: String = listing.iter().map(|name| format!("<a href=\"{0}\">{0}</a>\n", escape(name))).collect();
    Ok(response_with(StatusCode::OK, "text/html; charset=utf-8", format!("<!doctype html>\n<pre>\n{lines}</pre>\n")))
}

/// Serves a file up to its current length, ignoring later appends.
async fn serve_file(file: &Path, metadata: &Metadata) -> io::Result<Response<ReplyBody>> {
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }

    let bytes = ReaderStream::with_capacity(File::open(file).await?.take(metadata.len()), READ_BYTES);
    let mut response = Response::new(ReplyBody::Relayed(bytes.map(|part: io::Result<Bytes>| part).boxed()));

    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, metadata.len().into());
    let is_gzip = file.extension().is_some_and(|extension| extension == "gz");
    let media = if is_gzip { "application/gzip" } else { "text/plain; charset=utf-8" };
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(media));
    Ok(response)
}

#[cfg(test)]
mod tests {
    use http_body_util::BodyExt;

    use super::*;

    #[tokio::test]
    async fn serves_only_files_inside_log_directories() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        for dir in ["log/sub", "pods"] {
            std::fs::create_dir_all(at(dir)).unwrap();
        }
        for (name, text) in [("log/a.log", "first\n"), ("pods/0.log", "of a pod\n"), ("secret", "x")] {
            std::fs::write(at(name), text).unwrap();
        }
        std::os::unix::fs::symlink(at("pods/0.log"), at("log/pod.log")).unwrap();
        std::os::unix::fs::symlink(at("secret"), at("log/out")).unwrap();
        for (path, code, part) in [
            ("a.log", 200, "first\n"),
            ("pod.log", 200, "of a pod\n"),
            ("", 200, "<a href=\"a.log\">a.log</a>\n"),
            ("sub", 301, ""),
            ("sub/", 200, "<pre>\n</pre>"),
            ("out", 403, ""),
            ("../secret", 403, ""),
            ("none", 404, ""),
        ] {
            let serve = serve(&[at("log"), at("pods")], path).await;
            assert_eq!(serve.status(), code, "{path}");
            let text = serve.into_body().collect().await.unwrap().to_bytes();
            assert!(String::from_utf8_lossy(&text).contains(part), "{path}: {text:?}");
        }
    }
}
