//! Generates requests for paths near those of a set of Ingresses.

use std::net::Ipv4Addr;

use serde::Deserialize;

use super::Generator;
use crate::ingress::case::ClientCertificate::{Trusted, Untrusted};
use crate::ingress::case::Protocol::{Http, Http2, Http10, Https};
use crate::ingress::case::{Ingress, Request, Rule};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct RequestParts {
    methods: Vec<String>,
    clients: Vec<Ipv4Addr>,
    hosts: Vec<String>,
    odd_hosts: Vec<String>,
    suffixes: Vec<String>,
    oddities: Vec<String>,
    queries: Vec<String>,
    headers: Vec<HeaderGroup>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct HeaderGroup {
    percent: u64,
    choices: Vec<String>,
}

/// Returns the text that a path starts with, also if it is a regular expression.
fn sample_path(path: &str) -> String {
    let literal = path.split(['[', '$', '|', '?', '*', '+']).next().unwrap_or_default().replace('(', "");
    format!("/{}", literal.trim_end_matches("/.").trim_start_matches('/'))
}

impl Generator<'_> {
    pub(super) fn request(&mut self, ingresses: &[Ingress]) -> Request {
        let vocabulary = self.vocabulary;
        let parts = &vocabulary.requests;
        let mut host = self.pick_text(&parts.hosts);
        let mut path = self.pick_text(&vocabulary.paths);

        // Without aiming at a rule, most requests would get 404.
        let rules: Vec<&Rule> = ingresses.iter().flat_map(|ingress| &ingress.rules).collect();
        if !rules.is_empty() {
            let rule = self.rng.pick(&rules);
            if self.chance(60) {
                host = rule.host.replace('*', "alias");
            }
            if self.chance(75) {
                path = sample_path(&rule.path);
            }
        }

        let mut request = Request {
            client: *self.rng.pick(&parts.clients),
            protocol: if self.chance(3) { Http10 } else { *self.rng.pick(&[Http, Http, Http, Https, Https, Http2]) },
            server_name: host.clone(),
            certificate: None,
            method: if self.chance(15) { self.pick_text(&parts.methods) } else { "GET".to_owned() },
            host: Some(host),
            target: self.target(path),
            headers: Vec::new(),
        };
        self.vary_host(&mut request);

        if ingresses.iter().any(|ingress| ingress.annotation("auth-tls-secret").is_some()) {
            request.certificate = *self.rng.pick(&[None, Some(Trusted), Some(Trusted), Some(Untrusted)]);
        }

        for group in &parts.headers {
            if self.chance(group.percent) {
                request.headers.push(self.pick_text(&group.choices));
            }
        }

        request
    }

    /// Sometimes makes the host odd, or different from the one in the handshake or the request line.
    fn vary_host(&mut self, request: &mut Request) {
        let parts = &self.vocabulary.requests;

        match self.rng.below(200) {
            0..20 => request.host = Some(self.pick_text(&parts.odd_hosts)),
            20..24 => request.server_name = self.pick_text(&parts.hosts),
            24..28 if request.protocol != Http2 => {
                request.target = format!("http://{}{}", self.pick_text(&parts.hosts), request.target);
            }
            28 => request.host = None,
            _ => {}
        }
    }

    fn target(&mut self, mut path: String) -> String {
        let parts = &self.vocabulary.requests;

        if self.chance(55) {
            let suffix = self.pick_text(&parts.suffixes);
            if suffix.starts_with('/') && path.ends_with('/') {
                path.pop();
            }
            path += &suffix;
        }

        for _ in 0..*self.rng.pick(&[0, 0, 0, 1, 1, 2]) {
            if self.chance(65) {
                self.insert_oddity(&mut path);
            } else {
                self.respell_character(&mut path);
            }
        }

        if !path.starts_with('/') && self.chance(95) {
            path.insert(0, '/');
        }
        if self.chance(15) {
            path += &self.pick_text(&parts.queries);
        }

        path
    }

    fn insert_oddity(&mut self, path: &mut String) {
        let around_slashes = path.match_indices('/').flat_map(|(index, _)| [index, index + 1]);
        let boundaries: Vec<usize> = around_slashes.chain([path.len(); 2]).collect();

        let oddity = self.rng.pick(&self.vocabulary.requests.oddities);
        path.insert_str(*self.rng.pick(&boundaries), oddity);
    }

    /// Percent-encodes one character, or puts it in upper case.
    fn respell_character(&mut self, path: &mut String) {
        let ascii: Vec<(usize, u8)> = path.bytes().enumerate().filter(|(_, byte)| byte.is_ascii()).collect();
        let &(index, byte) = self.rng.pick(&ascii);

        let spellings = [format!("%{byte:02x}"), char::from(byte.to_ascii_uppercase()).to_string()];
        path.replace_range(index..=index, self.rng.pick(&spellings).as_str());
    }
}
