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
use tokio::fs::{self, File};
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

use super::answers::{said, text};

/// Read buffer size.
const READ_BYTES: usize = 64 << 10;

/// Maximum entries in a directory listing.
const NAMES_MAX: usize = 10_000;

/// Serves a file or a directory listing. Only paths within the given directories are visible, and `path` is relative to
/// the first.
pub(super) async fn answer(folders: &[PathBuf], path: &str) -> Response<ReplyBody> {
    let found = match find(folders, path).await {
        Ok(found) => found,
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            return text(StatusCode::FORBIDDEN, "403 Forbidden\n".to_owned());
        }
        Err(_) => return text(StatusCode::NOT_FOUND, "404 page not found\n".to_owned()),
    };
    let given = match &found {
        (folder, known) if known.is_dir() && !path.is_empty() && !path.ends_with('/') => {
            // Without the trailing slash, the listing's relative links would be wrong.
            let name = folder.file_name().unwrap_or_default().to_string_lossy().into_owned();
            return moved(&format!("{name}/"));
        }
        (folder, known) if known.is_dir() => names(folder).await,
        (file, known) => whole(file, known).await,
    };
    given.unwrap_or_else(|error| text(StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")))
}

pub(super) async fn find(folders: &[PathBuf], path: &str) -> io::Result<(PathBuf, Metadata)> {
    let first = folders.first().ok_or(io::ErrorKind::NotFound)?;
    let found = fs::canonicalize(first.join(path.trim_matches('/'))).await?;
    for folder in folders {
        if fs::canonicalize(folder).await.is_ok_and(|folder| found.starts_with(folder)) {
            let known = fs::metadata(&found).await?;
            return Ok((found, known));
        }
    }
    Err(io::ErrorKind::PermissionDenied.into())
}

fn moved(to: &str) -> Response<ReplyBody> {
    let mut response = text(StatusCode::MOVED_PERMANENTLY, String::new());
    if let Ok(to) = HeaderValue::from_str(to) {
        response.headers_mut().insert(header::LOCATION, to);
    }
    response
}

async fn names(folder: &Path) -> io::Result<Response<ReplyBody>> {
    let mut entries = fs::read_dir(folder).await?;
    let mut names = Vec::new();
    while let Some(entry) = entries.next_entry().await?.filter(|_| names.len() < NAMES_MAX) {
        let end = if entry.file_type().await?.is_dir() { "/" } else { "" };
        names.push(format!("{}{end}", entry.file_name().to_string_lossy()));
    }
    names.sort();
    let escape =
        |name: &str| name.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&#34;");
    let lines: String = names.iter().map(|name| format!("<a href=\"{0}\">{0}</a>\n", escape(name))).collect();
    Ok(said(StatusCode::OK, "text/html; charset=utf-8", format!("<!doctype html>\n<pre>\n{lines}</pre>\n")))
}

/// Serves a file up to its current length, ignoring later appends.
async fn whole(file: &Path, known: &Metadata) -> io::Result<Response<ReplyBody>> {
    if !known.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let bytes = ReaderStream::with_capacity(File::open(file).await?.take(known.len()), READ_BYTES);
    let mut response = Response::new(ReplyBody::Relayed(bytes.map(|part: io::Result<Bytes>| part).boxed()));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_LENGTH, known.len().into());
    let media =
        if file.extension().is_some_and(|end| end == "gz") { "application/gzip" } else { "text/plain; charset=utf-8" };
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
        for folder in ["log/sub", "pods"] {
            std::fs::create_dir_all(at(folder)).unwrap();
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
            let answer = answer(&[at("log"), at("pods")], path).await;
            assert_eq!(answer.status(), code, "{path}");
            let text = answer.into_body().collect().await.unwrap().to_bytes();
            assert!(String::from_utf8_lossy(&text).contains(part), "{path}: {text:?}");
        }
    }
}
