//! A plain HTTP/1.1 (RFC 9112) client for sending requests through `kubectl proxy` that kubectl itself cannot.
//! Keep-alive and trailers are not supported.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result};

/// A raw HTTP response.
#[derive(Debug)]
pub struct Reply {
    /// The status code.
    pub code: u16,
    /// The headers and body as received, without decoding chunks.
    pub text: String,
}

/// Sends one request. `limit` is the timeout for each read and write.
///
/// # Errors
/// Fails if the connection fails or the response is not HTTP.
pub fn request(to: SocketAddr, method: &str, path: &str, body: &[u8], limit: Duration) -> Result<Reply> {
    let mut stream = TcpStream::connect_timeout(&to, limit)?;
    stream.set_read_timeout(Some(limit))?;
    stream.set_write_timeout(Some(limit))?;
    exchange(&mut stream, to, method, path, body)
}

/// Sends one request on a connection and reads the response until EOF.
pub(crate) fn exchange(
    stream: &mut (impl Read + Write),
    to: SocketAddr,
    method: &str,
    path: &str,
    body: &[u8],
) -> Result<Reply> {
    let length = body.len();
    let head = format!(
        "{method} {path} HTTP/1.1\r\nHost: {to}\r\nConnection: close\r\nContent-Type: application/json\r\n\
         Accept: application/json\r\nContent-Length: {length}\r\n\r\n"
    );
    stream.write_all(head.as_bytes())?;
    // The server may reject an oversized body before it has read all of it.
    let _ = stream.write_all(body);
    let mut response = Vec::new();
    let read = stream.read_to_end(&mut response);
    if response.is_empty() {
        read?;
    }
    let text = String::from_utf8_lossy(&response).into_owned();
    let code = text.split(' ').nth(1).and_then(|code| code.parse().ok()).context("no status line")?;
    Ok(Reply { code, text })
}
