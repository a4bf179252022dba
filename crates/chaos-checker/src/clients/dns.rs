//! Resolves a name with a pod's name server.

use std::io;
use std::net::Ipv4Addr;

use tokio::net::UdpSocket;

use crate::observations::Attempt;
use crate::pods::{Pod, in_namespace};

/// The header of a recursive query with one question.
const HEADER: [u8; 12] = [0, 1, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0];

/// The root label, the type A and the class IN.
const QUESTION_END: [u8; 5] = [0, 0, 1, 0, 1];

/// Returns the first value of a keyword in the pod's `resolv.conf`.
pub(super) fn resolver_setting(pod: &Pod, keyword: &str) -> io::Result<String> {
    let text = pod.read("etc/resolv.conf")?;
    let value = text.split_whitespace().skip_while(|word| *word != keyword).nth(1);
    value.map(str::to_owned).ok_or_else(|| io::Error::other(format!("resolv.conf has no {keyword}")))
}

/// Queries the pod's name server for the A record of `name`. The attempt succeeds if it is `expected`.
pub(super) async fn resolve(pod: &Pod, name: &str, expected: Ipv4Addr) -> io::Result<Attempt> {
    let mut query = HEADER.to_vec();
    for label in name.split_terminator('.') {
        query.push(label.len().try_into().map_err(io::Error::other)?);
        query.extend(label.as_bytes());
    }
    query.extend(QUESTION_END);

    let server: Ipv4Addr = resolver_setting(pod, "nameserver")?.parse().map_err(io::Error::other)?;
    let socket = in_namespace(&pod.namespace(), || std::net::UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    socket.set_nonblocking(true)?;

    let socket = UdpSocket::from_std(socket)?;
    socket.connect((server, 53)).await?;
    socket.send(&query).await?;

    // The only record comes last, and ends with the address.
    let mut response = [0; 512];
    let length = socket.recv(&mut response).await?;
    if !response[..length].ends_with(&expected.octets()) {
        // The response code is in the low four bits of the header's fourth byte.
        return Ok(Attempt::Failed(format!("no address, response code {}", response[3] & 0xf)));
    }
    Ok(Attempt::Succeeded)
}
