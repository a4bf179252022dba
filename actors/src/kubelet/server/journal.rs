//! Serves `/logs/?query=...`: a system service's logs from the journal or from files in `/var/log`.
//! [`kubelet_core::node::log_query`] validates the query. Compressed responses are not supported.
//!
//! See <https://kubernetes.io/docs/concepts/cluster-administration/system-logs/#log-query>.

use std::io;
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use apiserver::ApiError;
use apiserver::http::body::ReplyBody;
use apiserver::http::query::Query;
use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderValue, Response, StatusCode, header};
use kubelet_core::node::log_query::{LogQuery, Options, QueryError, split};
use pki::secure_serving::text;
use tokio::fs::File;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::process::Command;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

use super::{KubeletServer, files};

/// A response is cut off after this time, as upstream does.
const DEADLINE: Duration = Duration::from_secs(30);

/// Bytes buffered for a slow reader.
const BUFFER_BYTES: usize = 64 << 10;

/// Maximum size of the list of unit names. A machine has hundreds of units.
const UNITS_BYTES_MAX: u64 = 1 << 20;

/// Maximum stderr output returned from `journalctl`.
const ERRORS_BYTES_MAX: u64 = 64 << 10;

/// Serves a log query, or returns `None` if the request has no query and addresses a file by path. Only the given
/// directories are visible.
pub(super) async fn serve(
    server: &KubeletServer,
    dirs: &[PathBuf],
    path: &str,
    query: &Query,
) -> Result<Option<Response<ReplyBody>>, ApiError> {
    let reject = |rejection: QueryError| {
        let code = StatusCode::from_u16(rejection.code).unwrap_or(StatusCode::BAD_REQUEST);
        Ok(Some(text(code, format!("{}\n", rejection.why))))
    };

    let log_query = match LogQuery::read(|name| query.all(name).map(str::to_owned).collect()) {
        Ok(None) => return Ok(None),
        Ok(Some(_)) if !path.is_empty() => {
            let code = StatusCode::NOT_ACCEPTABLE.as_u16();
            return reject(QueryError { code, why: "path not allowed in query mode".to_owned() });
        }
        Ok(Some(log_query)) => log_query,
        Err(rejection) => return reject(rejection),
    };

    match log_query {
        LogQuery::File(file) => Ok(Some(files::serve(dirs, file.trim_start_matches('/')).await)),
        LogQuery::Services { names, options } => {
            let permit =
                server.stream_permits.clone().try_acquire_owned().map_err(|_| ApiError::too_many_requests())?;
            Ok(Some(services(dirs.to_vec(), names, options, permit)))
        }
    }
}

/// Returns a response that streams the logs of the named services, and holds `permit` until it ends.
fn services(
    dirs: Vec<PathBuf>,
    names: Vec<String>,
    options: Options,
    permit: OwnedSemaphorePermit,
) -> Response<ReplyBody> {
    let (mut to, from) = duplex(BUFFER_BYTES);
    tokio::spawn(async move {
        let _permit = permit;
        // Ignore a client that disconnects. A slow client gets a truncated response.
        let _ = timeout(DEADLINE, write_logs(&mut to, &dirs, &names, &options)).await;
    });

    let bytes = ReaderStream::with_capacity(from, BUFFER_BYTES);
    let mut response = Response::new(ReplyBody::Relayed(bytes.map(|part: io::Result<Bytes>| part).boxed()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain;charset=UTF-8"));
    response
}

/// Writes each service's logs, from the journal if it has such a unit and otherwise from a file. The response has
/// already begun, so failures are written into it.
async fn write_logs(to: &mut DuplexStream, dirs: &[PathBuf], names: &[String], options: &Options) -> io::Result<()> {
    // Without a journal, look for all services among the files.
    let units = units().await.unwrap_or_default();
    let (in_journal, in_files) = split(names, &units);
    if !in_journal.is_empty()
        && let Err(error) = journal(to, &options.arguments(&in_journal)).await
    {
        to.write_all(format!("\nerror: journal output not available: {error}\n").as_bytes()).await?;
    }

    if !in_files.is_empty() && *options != Options::default() {
        let why = format!(
            "\noptions present and query resolved to log files for {in_files:?}\ntry without specifying options\n"
        );
        return to.write_all(why.as_bytes()).await;
    }

    for name in &in_files {
        file(to, dirs, name).await?;
    }
    Ok(())
}

fn journalctl(arguments: &[String]) -> Command {
    let mut command = Command::new("journalctl");
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

async fn units() -> io::Result<String> {
    let mut child = journalctl(&["--field=_SYSTEMD_UNIT".to_owned()]).stderr(Stdio::null()).spawn()?;
    let mut units = Vec::new();
    if let Some(output) = child.stdout.take() {
        output.take(UNITS_BYTES_MAX).read_to_end(&mut units).await?;
    }
    Ok(String::from_utf8_lossy(&units).into_owned())
}

/// Runs `journalctl`, and writes its output followed by its error messages.
async fn journal(to: &mut DuplexStream, arguments: &[String]) -> io::Result<()> {
    let mut child = journalctl(arguments).spawn()?;

    let read_errors = async {
        let mut errors = Vec::new();
        if let Some(stderr) = child.stderr.take() {
            stderr.take(ERRORS_BYTES_MAX).read_to_end(&mut errors).await?;
        }
        io::Result::Ok(errors)
    };
    let copy_output = async {
        match child.stdout.take() {
            Some(mut stdout) => tokio::io::copy(&mut stdout, to).await,
            None => Ok(0),
        }
    };

    let (_, errors) = tokio::try_join!(copy_output, read_errors)?;
    to.write_all(&errors).await
}

/// Copies the first of `NAME`, `NAME.log` and `NAME/NAME.log` that exists.
async fn file(to: &mut DuplexStream, dirs: &[PathBuf], name: &str) -> io::Result<()> {
    for path in [name.to_owned(), format!("{name}.log"), format!("{name}/{name}.log")] {
        if let Ok((file, metadata)) = files::find(dirs, &path).await
            && metadata.is_file()
        {
            tokio::io::copy(&mut File::open(file).await?.take(metadata.len()), to).await?;
            return Ok(());
        }
    }
    to.write_all(format!("\nlog not found for {name}\n").as_bytes()).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn falls_back_to_files_without_journal() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(dir.path().join("of-a-test")).unwrap();
        std::fs::write(dir.path().join("of-a-test/of-a-test.log"), "a line\n").unwrap();
        std::os::unix::fs::symlink("/etc/hostname", dir.path().join("out-of-a-test")).unwrap();
        let (mut to, mut from) = duplex(BUFFER_BYTES);
        let names = ["of-a-test", "out-of-a-test"].map(str::to_owned);
        write_logs(&mut to, &[dir.path().to_owned()], &names, &Options::default()).await.unwrap();
        drop(to);
        let mut text_read = String::new();
        from.read_to_string(&mut text_read).await.unwrap();
        assert_eq!(text_read, "a line\n\nlog not found for out-of-a-test\n");
    }
}
