//! Observes what one client gets from one frontend, in words that do not depend on the cluster.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Result, bail};
use serde_json::Value;

use super::Subject;
use super::flow::{DROP_TIMEOUT, Flow, Protocol, RESPONSE_TIMEOUT, describe_failure};
use super::lab::Client;

/// This many flows miss one of two endpoints once in 30,000 times, and a result must occur twice to count.
const SAMPLES: usize = 16;

/// How often an observation is made at most until it repeats.
const ATTEMPTS_MAX: usize = 8;

pub(super) struct Probe<'a> {
    pub(super) subject: Subject,
    pub(super) client: &'a Client,
    pub(super) protocol: Protocol,
    pub(super) address: SocketAddr,
    /// Whether the choice between two endpoints is random, and then stays.
    pub(super) is_sticky: bool,
}

impl Probe<'_> {
    /// Describes the results of new flows to a frontend with at most this many endpoints.
    pub(super) fn sample(&self, endpoints: usize) -> String {
        let mut results = BTreeSet::new();
        for _ in 0..SAMPLES {
            match Flow::open(self.protocol, self.address).and_then(|flow| flow.query()) {
                Ok(response) => results.insert(self.describe(&response)),
                Err(error) if results.is_empty() => return describe_failure(&error),
                Err(error) => return format!("sometimes {}", describe_failure(&error)),
            };

            if results.len() >= endpoints {
                break;
            }
        }

        if self.is_sticky && results.len() == 1 {
            return "always the same endpoint".into();
        }
        Vec::from_iter(results).join(", ")
    }

    /// Describes the result of another request on an open flow.
    pub(super) fn resume(&self, flow: &Flow) -> String {
        flow.query().map_or_else(|error| describe_failure(&error), |response| self.describe(&response))
    }

    fn describe(&self, response: &str) -> String {
        let (server, source) = response.split_once(' ').unwrap_or((response, ""));

        // A node's choice among its own addresses depends on the tunnel between the nodes.
        let source = match source {
            "10.250.0.1" | "10.42.0.1" => "node-1",
            "10.250.0.2" | "10.42.1.1" => "node-2",
            _ if source == self.client.address => "the client",
            _ => source,
        };
        format!("{server} sees {source}")
    }
}

/// Repeats an observation until it has the same result twice in a row, because a busy machine delays responses.
pub(super) fn stable(subject: &Subject, observe: impl Fn() -> String) -> Result<String> {
    let mut results = Vec::new();
    for _ in 0..ATTEMPTS_MAX {
        let result = observe();
        if results.last() == Some(&result) {
            return Ok(result);
        }
        results.push(result);
    }

    bail!("{subject:?} keeps changing: {results:?}")
}

/// Describes the response of a health check port.
pub(super) fn health(address: SocketAddr) -> String {
    let response = match get_health(address) {
        Ok(response) => response,
        Err(error) => return describe_failure(&error),
    };

    let (head, body) = response.split_once("\r\n\r\n").unwrap_or((&response, ""));
    let status = head.split(' ').nth(1).unwrap_or_default();
    let weight = head.lines().map(str::to_lowercase).find(|line| line.starts_with("x-load-balancing"));
    let body: Value = serde_json::from_str(body).unwrap_or_default();
    format!("{status} {} {body}", weight.unwrap_or_default())
}

fn get_health(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, DROP_TIMEOUT)?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    stream.write_all(b"GET /healthz HTTP/1.0\r\n\r\n")?;

    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    Ok(response)
}
