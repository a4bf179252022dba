//! One HTTP/1 exchange.

use std::io::{self, Read, Write};

use super::{Response, Stream, UNDECLARED_HEADER};
use crate::ingress::backend::ID_HEADER;
use crate::ingress::case::{Protocol, Request};
use crate::ingress::head::Head;

pub(super) fn exchange(stream: &mut Stream, request: &Request, id: &str) -> io::Result<Response> {
    let is_old = request.protocol == Protocol::Http10;
    let version = if is_old { "1.0" } else { "1.1" };

    let mut lines = vec![format!("{} {} HTTP/{version}", request.method, request.target)];
    lines.extend(request.host.iter().map(|host| format!("host: {host}")));
    lines.extend_from_slice(&request.headers);
    lines.push(format!("{ID_HEADER}: {id}\r\n\r\n"));
    stream.get_mut().write_all(lines.join("\r\n").as_bytes())?;

    let head = Head::read(stream)?;
    let status = head.first_line.split(' ').nth(1).and_then(|status| status.parse().ok());
    let status = status.ok_or_else(|| io::Error::other(format!("invalid status line {:?}", head.first_line)))?;

    // Bodies are not compared. If one cannot be skipped easily, the connection is dropped.
    let length: Option<u64> = head.get("content-length").and_then(|length| length.parse().ok());
    let is_reusable = length.is_some() && !is_old && head.get("connection").as_deref() != Some("close");
    if is_reusable && request.method != "HEAD" {
        io::copy(&mut stream.take(length.unwrap_or_default()), &mut io::sink())?;
    }

    Ok(Response {
        status,
        location: head.get("location"),
        is_undeclared: head.get(UNDECLARED_HEADER).is_some(),
        is_reusable,
    })
}
