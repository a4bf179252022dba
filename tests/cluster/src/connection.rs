//! A keep-alive HTTP/1.1 (RFC 9112) connection to the API server over TLS, with streaming. Trailers, redirects and
//! compression are not supported.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustls::{ClientConnection, StreamOwned};
use serde_json::Value;

use crate::access::Access;

/// The maximum size of a response's headers, in bytes.
const HEAD_LIMIT: usize = 64 << 10;

/// The maximum size of a response body or chunk, in bytes.
const BODY_LIMIT: usize = 64 << 20;

/// The TCP connect timeout. A live machine responds at once, and a dead one never does.
const CONNECT_LIMIT: Duration = Duration::from_millis(800);

/// An HTTP response.
#[derive(Clone, Debug)]
pub struct HttpResponse {
    /// The status code.
    pub code: u16,
    /// The headers, with lower-case names.
    pub headers: Vec<(String, String)>,
    /// The body. Empty for a stream.
    pub body: Vec<u8>,
}

impl HttpResponse {
    /// Returns a header's value.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|(one, _)| one == name).map(|(_, value)| value.as_str())
    }

    /// Parses the body as JSON, or returns null.
    pub fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_default()
    }
}

/// An HTTPS connection. It cannot be used after an error.
#[derive(Debug)]
pub struct Connection {
    stream: BufReader<StreamOwned<ClientConnection, TcpStream>>,
    server: SocketAddr,
    /// The value of the `Accept` header.
    accept: String,
    /// Further header lines, each with its line break.
    headers: String,
    /// Stream data that has been read but not yet returned.
    pending: Vec<u8>,
}

impl Connection {
    /// Connects to a server. `limit` is the timeout for each later read and write.
    ///
    /// # Errors
    /// Fails if the server does not respond or does not belong to the cluster.
    pub fn open(access: &Access, server: SocketAddr, limit: Duration) -> Result<Self> {
        let stream = TcpStream::connect_timeout(&server, CONNECT_LIMIT)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(limit))?;
        stream.set_write_timeout(Some(limit))?;
        let stream = BufReader::new(StreamOwned::new(access.session(server.ip())?, stream));
        Ok(Self { stream, server, accept: "application/json".to_owned(), headers: String::new(), pending: Vec::new() })
    }

    /// Returns another handle to the socket, with which a second thread can end a stream.
    pub(crate) fn socket(&self) -> std::io::Result<TcpStream> {
        self.stream.get_ref().sock.try_clone()
    }

    /// Sets the media type that later requests accept. The default is JSON.
    pub fn accept(&mut self, media: &str) {
        media.clone_into(&mut self.accept);
    }

    /// Sets further headers for later requests, each as `Name: value`.
    pub fn set_headers(&mut self, headers: &[String]) {
        self.headers = headers.iter().flat_map(|header| [header, "\r\n"]).collect();
    }

    /// Sends a request and reads the whole response.
    ///
    /// # Errors
    /// Fails if the connection closes or stalls. The request's outcome is then unknown.
    pub fn request(&mut self, method: &str, path: &str, media: &str, body: &[u8]) -> Result<HttpResponse> {
        self.send(method, path, media, body)?;
        let mut response = self.read_head()?;
        let length = response.header("content-length").map(str::parse::<usize>).transpose()?;
        match length {
            Some(length) => {
                ensure!(length <= BODY_LIMIT, "the body is too large: {length} bytes");
                response.body.resize(length, 0);
                self.stream.read_exact(&mut response.body)?;
            }
            None if response.header("transfer-encoding") == Some("chunked") => {
                while let Some(chunk) = self.chunk()? {
                    response.body.extend(chunk);
                    ensure!(response.body.len() <= BODY_LIMIT, "the body exceeds {BODY_LIMIT} bytes");
                }
            }
            None => bail!("the response has no known length"),
        }
        Ok(response)
    }

    /// Starts a stream to be read with [`Connection::line`]. An error response is returned with its body.
    ///
    /// # Errors
    /// See [`Connection::request`].
    pub fn follow(&mut self, path: &str) -> Result<HttpResponse> {
        self.send("GET", path, "application/json", b"")?;
        let mut response = self.read_head()?;
        if response.code != 200 {
            let length = response.header("content-length").and_then(|length| length.parse().ok()).unwrap_or(0);
            self.stream.by_ref().take(length).read_to_end(&mut response.body)?;
        }
        Ok(response)
    }

    /// Returns the stream's next line, or `None` at its end.
    ///
    /// # Errors
    /// Fails if the connection closes or the read times out.
    pub fn line(&mut self) -> Result<Option<Vec<u8>>> {
        loop {
            if let Some(end) = self.pending.iter().position(|byte| *byte == b'\n') {
                let rest = self.pending.split_off(end + 1);
                return Ok(Some(std::mem::replace(&mut self.pending, rest)));
            }
            match self.chunk()? {
                Some(chunk) => self.pending.extend(chunk),
                None => return Ok(None),
            }
            ensure!(self.pending.len() <= BODY_LIMIT, "a line exceeds {BODY_LIMIT} bytes");
        }
    }

    fn send(&mut self, method: &str, path: &str, media: &str, body: &[u8]) -> Result<()> {
        let server = self.server;
        let accept = &self.accept;
        let headers = &self.headers;
        let length = body.len();
        let mut request = format!(
            "{method} {path} HTTP/1.1\r\nHost: {server}\r\nAccept: {accept}\r\n{headers}\
             Content-Type: {media}\r\nContent-Length: {length}\r\n\r\n"
        )
        .into_bytes();
        request.extend(body);
        let stream = self.stream.get_mut();
        stream.write_all(&request)?;
        Ok(stream.flush()?)
    }

    fn read_head(&mut self) -> Result<HttpResponse> {
        let first = self.head_line()?;
        let code = first.split(' ').nth(1).and_then(|code| code.parse().ok());
        let code = code.with_context(|| format!("no status line: {first:?}"))?;
        let mut head = Vec::new();
        let mut bytes = 0;
        loop {
            let line = self.head_line()?;
            bytes += line.len();
            ensure!(bytes <= HEAD_LIMIT, "the headers exceed {HEAD_LIMIT} bytes");
            match line.split_once(':') {
                Some((name, value)) => head.push((name.to_ascii_lowercase(), value.trim().to_owned())),
                None => return Ok(HttpResponse { code, headers: head, body: Vec::new() }),
            }
        }
    }

    fn head_line(&mut self) -> Result<String> {
        let mut line = String::new();
        self.stream.by_ref().take(HEAD_LIMIT as u64).read_line(&mut line)?;
        ensure!(line.ends_with('\n'), "the connection was closed");
        Ok(line.trim_end().to_owned())
    }

    fn chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let line = self.head_line()?;
        let length = usize::from_str_radix(line.split(';').next().unwrap_or_default().trim(), 16);
        let length = length.with_context(|| format!("invalid chunk length: {line:?}"))?;
        ensure!(length <= BODY_LIMIT, "a chunk is too large: {length} bytes");
        let mut chunk = vec![0; length];
        self.stream.read_exact(&mut chunk)?;
        ensure!(self.head_line()?.is_empty(), "a chunk does not match its declared length");
        Ok((length > 0).then_some(chunk))
    }
}
